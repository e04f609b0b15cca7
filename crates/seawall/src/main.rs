//! One binary that keeps online services up.
//!
//! `seawall up` starts servers (read [`up`]); every other noun is a client that speaks HTTP to them
//! (read [`cmd`]). [`config`] is the one file all of them read; [`input`] reads the files that users pass to them.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command line speaks to a person")]

mod cli;
mod cmd;
mod config;
mod exit;
mod input;
mod private;
mod up;

use std::process::ExitCode;

use clap::Parser;
use seawall_net::auth::redact;

fn main() -> ExitCode {
    let cli = match cli::Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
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
            eprintln!("seawall: {}", redact(&failure.to_string()));
            failure.code()
        }
    }
}
