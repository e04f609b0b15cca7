//! The command line of the `seawall` binary.
//!
//! `seawall up` starts servers (see `up`); most other subcommands are HTTP clients of those servers (see
//! `cmd`). `config` loads the shared configuration file; `input` reads the data files that users pass
//! to commands.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a CLI prints to the terminal")]
#![cfg_attr(
    not(feature = "default"),
    allow(dead_code, unused_imports, reason = "helpers of left-out commands")
)]

mod cli;
mod cmd;
mod config;
mod exit;
mod input;
mod left_out;
mod private;
#[cfg(test)]
mod reference;
mod up;

use std::io::Write;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use seawall_net::auth::redact;

/// Runs the command that the process's arguments name.
#[must_use]
pub fn run() -> ExitCode {
    let cli = match cli::Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            if let Err(error) = left_out::require(system_of_command().as_slice()) {
                eprintln!("seawall: {error}");
                return exit::Failure::from(error).code();
            }

            let (text, redacted) = (error.to_string(), redact(&error.to_string()));
            if !error.use_stderr() || redacted == text {
                error.exit();
            }
            eprint!("{redacted}");
            return exit::Failure::Usage(redacted).code();
        }
    };
    match cli.run() {
        Ok(code) => code,
        Err(failure) => {
            // The terminal may be gone.
            drop(writeln!(std::io::stderr(), "seawall: {}", redact(&failure.to_string())));
            failure.code()
        }
    }
}

/// The system that the first argument names.
fn system_of_command() -> Option<up::System> {
    let command = std::env::args_os().nth(1)?;
    up::System::from_str(command.to_str()?, false).ok()
}
