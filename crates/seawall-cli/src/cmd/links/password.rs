//! Reads a link's password. No option takes one, because arguments show in the process list and the shell's history.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use console::Term;
use seawall_input::lines::Lines;
use seawall_input::{Error, LINE_MAX};

use crate::exit::Failure;
use crate::input::{EncodingArg, InputFile};

#[derive(Args)]
pub(super) struct PasswordArgs {
    /// Require the password in the first line of this file; - reads standard input
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Require a password, and prompt for it
    #[arg(long, conflicts_with = "password_file")]
    ask_password: bool,
}

impl PasswordArgs {
    /// `is_stdin_taken` says that the command reads its links from standard input.
    pub(super) fn read(&self, is_stdin_taken: bool) -> Result<Option<String>, Failure> {
        let password = match self.password_file.as_deref() {
            None if self.ask_password => prompt()?,
            None => return Ok(None),
            Some(file) if file == Path::new("-") && is_stdin_taken => {
                return Err(Failure::Usage(
                    "standard input cannot hold both the links and the password".to_owned(),
                ));
            }
            Some(file) if file == Path::new("-") && io::stdin().is_terminal() => prompt()?,
            Some(file) => first_line(file)?,
        };
        match password.is_empty() {
            true => Err(Failure::Failed("the password is empty".to_owned())),
            false => Ok(Some(password)),
        }
    }
}

/// Spaces are part of the password.
fn first_line(file: &Path) -> Result<String, Failure> {
    let input = InputFile::open(file, &EncodingArg::default())?;
    input.begin_last_pass();
    let read = || -> Result<String, Error> {
        Ok(Lines::new(&input, LINE_MAX)?.next()?.map_or(Ok(""), |line| line.text())?.to_owned())
    };
    read().map_err(|error| input.failure(&error))
}

fn prompt() -> Result<String, Failure> {
    let terminal = Term::stderr();
    if !terminal.is_term() {
        return Err(Failure::Usage("there is no terminal to prompt on; use --password-file FILE".to_owned()));
    }
    let ask = |label| {
        let line = terminal.write_str(label).and_then(|()| terminal.read_secure_line());
        line.map_err(|e| Failure::Failed(format!("cannot read the password: {e}")))
    };
    let password = ask("Password: ")?;
    match ask("Repeat it: ")? == password {
        true => Ok(password),
        false => Err(Failure::Failed("the passwords differ".to_owned())),
    }
}
