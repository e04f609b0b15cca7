//! Asks before a command destroys data.

use std::io::{IsTerminal, stdin};

use clap::Args;

use crate::exit::Failure;

#[derive(Args)]
pub(super) struct Confirm {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Confirm {
    /// `effect` completes the sentence "This will …".
    pub(super) fn ask(&self, effect: &str) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        if !stdin().is_terminal() {
            return Err(Failure::Usage(format!("this will {effect}; pass --yes to confirm")));
        }
        eprint!("This will {effect}. It cannot be undone. Continue? [y/N] ");
        let mut reply = String::new();
        stdin()
            .read_line(&mut reply)
            .map_err(|e| Failure::Failed(format!("cannot read standard input: {e}")))?;
        let is_confirmed = matches!(reply.trim().to_lowercase().as_str(), "y" | "yes");
        if is_confirmed { Ok(()) } else { Err(Failure::Failed("cancelled".to_owned())) }
    }
}
