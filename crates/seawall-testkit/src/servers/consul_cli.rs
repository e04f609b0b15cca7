//! Consul's command-line client, unmodified.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::program::CONSUL;

/// The `consul` binary.
#[derive(Debug, Clone)]
pub struct ConsulCli(PathBuf);

impl ConsulCli {
    /// # Panics
    /// If the test has not declared `needs!(CONSUL)`.
    #[must_use]
    pub fn find() -> ConsulCli {
        ConsulCli(CONSUL.find().expect("Consul is installed"))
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
