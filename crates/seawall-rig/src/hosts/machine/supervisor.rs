//! A shell script that owns kernel resources, and releases them even if this process is killed.
//!
//! The script cleans up when its standard input ends. It has its own process group, so Ctrl-C does not reach it.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use crate::hosts::RigError;

/// Dropping it waits for the clean-up.
#[derive(Debug)]
pub(super) struct Supervisor(Child);

impl Supervisor {
    pub(super) fn start(command: &mut Command) -> Result<Supervisor, RigError> {
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        command.spawn().map(Supervisor).map_err(RigError::io("start a shell"))
    }

    pub(super) fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Sends one line. The script responds with one line: `ok` and a result, or an error message.
    pub(super) fn request(&mut self, request: &str) -> Result<String, RigError> {
        let mut response = String::new();
        if let (Some(input), Some(output)) = (&mut self.0.stdin, &mut self.0.stdout) {
            writeln!(input, "{request}")
                .and_then(|()| BufReader::new(output).read_line(&mut response))
                .map_err(RigError::io(format!("run {request}")))?;
        }
        match response.strip_prefix("ok") {
            Some(result) => Ok(result.trim().to_owned()),
            None => Err(RigError::Invalid(format!("{request} failed: {}", response.trim()))),
        }
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // `wait` closes the standard input first.
        drop(self.0.wait());
    }
}
