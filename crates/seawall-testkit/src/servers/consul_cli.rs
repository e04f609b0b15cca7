//! Consul's command-line client, unmodified.
//!
//! Debian does not have it. `cargo xtask test` installs it from conda-forge and sets `SEAWALL_CONSUL_CLI`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::program::Program;

const CONSUL: Program = Program { name: "consul", package: "consul" };

/// The `consul` binary.
#[derive(Debug, Clone)]
pub struct ConsulCli(PathBuf);

impl ConsulCli {
    /// Finds it, or records that the calling test is skipped if it is not installed.
    #[must_use]
    pub fn find() -> Option<ConsulCli> {
        let binary = std::env::var_os("SEAWALL_CONSUL_CLI").map(PathBuf::from).or_else(|| CONSUL.find().ok());
        if binary.is_none() {
            crate::hosts::record_skip("Consul is not installed");
        }
        binary.map(ConsulCli)
    }

    /// A command that talks to `address`. It inherits no `CONSUL_*` variable and does not check for updates.
    #[must_use]
    pub fn command(&self, address: SocketAddr) -> Command {
        let mut command = Command::new(&self.0);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).stdin(Stdio::null());
        command.env("CONSUL_HTTP_ADDR", address.to_string()).env("CHECKPOINT_DISABLE", "1");
        command
    }
}
