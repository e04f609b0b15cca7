//! The command line of the `seawall` binary.
//!
//! `seawall up` starts servers (see `up`); most other subcommands are HTTP clients of those servers (see
//! `cmd`). `config` loads the shared configuration file; `input` reads the data files that users pass
//! to commands.

#![cfg_attr(
    not(feature = "default"),
    allow(dead_code, unused_imports, unused_mut, reason = "helpers of left-out commands")
)]

// First, because a macro is visible only to the modules after it.
#[macro_use]
mod output;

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

use std::process::ExitCode;

use clap::Parser;
use seawall_net::auth::redact;

/// Runs the command that the process's arguments name.
pub fn run() -> ExitCode {
    let cli = match cli::Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let command = std::env::args_os().skip(1).find(|arg| arg != "help").unwrap_or_default();
            if let Err(error) = left_out::require_command(&command.to_string_lossy()) {
                eprintln!("seawall: {error}");
                return exit::Failure::from(error).code();
            }

            if let Some(advice) = advice_for_unknown_command() {
                eprintln!("seawall: there is no such command; {advice}");
                return exit::Failure::Usage(advice.to_owned()).code();
            }

            let (text, redacted) = (error.to_string(), redact(&error.to_string()));
            if !error.use_stderr() || redacted == text {
                error.exit();
            }
            eprint!("{redacted}");
            return exit::Failure::Usage(redacted).code();
        }
    };
    match cli.run().and_then(|code| output::check().map(|()| code)) {
        Ok(code) => code,
        Err(failure) => {
            eprintln!("seawall: {}", redact(&failure.to_string()));
            failure.code()
        }
    }
}

/// What to use if the first argument is a command of other process managers.
fn advice_for_unknown_command() -> Option<&'static str> {
    let command = std::env::args_os().nth(1)?;
    Some(match command.to_str()? {
        "start" => "use `seawall run NAME -- COMMAND`, or `seawall up` with a configuration file",
        "restart" => "`seawall deploy NAME` replaces an application's instances without downtime",
        "reload" => "send SIGHUP to `seawall up`, or roll out new code with `seawall deploy NAME`",
        "stop" | "down" => {
            "press Ctrl-C in Seawall's terminal, or remove [app.NAME] and send SIGHUP; \
             `seawall apps stop` stops the instances that a stopped Seawall has left"
        }
        "ps" | "list" => "`seawall apps` lists the applications",
        _ => return None,
    })
}
