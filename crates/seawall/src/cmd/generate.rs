//! `seawall completions` and `seawall man`: files generated from the definition of the command line.

use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_complete::Shell;

use crate::exit::Failure;

pub(crate) fn completions(mut cli: Command, shell: Shell) -> Result<ExitCode, Failure> {
    // Buffered, because the generator panics when a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut cli, "seawall", &mut script);
    match std::io::stdout().write_all(&script) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::Failed(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(ExitCode::SUCCESS),
    }
}

pub(crate) fn man_pages(cli: Command, dir: &Path) -> Result<ExitCode, Failure> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(cli, dir))
        .map_err(|error| Failure::Failed(format!("cannot write man pages to {}: {error}", dir.display())))?;
    Ok(ExitCode::SUCCESS)
}
