//! Starts servers for tests and benchmarks, each with its own temporary directory and ports.
//!
//! Starting fails if the program is not installed or does not become ready. The error includes its output.

pub mod cassandra;
pub mod consul;
pub mod consul_cli;
pub mod etcd;
pub mod gdnsd;
pub mod memory;
pub mod nats;
pub mod nchan;
pub mod nginx;
pub mod pebble;
pub mod pgbouncer;
pub mod postgres;
pub mod postgres_tls;
pub mod program;
pub mod proxies;
pub mod redis;
pub mod seawall;
pub mod seaweedfs;
pub mod varnish;

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_rig::fault::process::{Process, Spec, free_port};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::ServerError;

/// Only catches a hang. nginx sorts a million map entries for 13 s before it listens; everything else starts
/// within a second.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a graceful stop may take before the server is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running server. Dropping it kills the process and removes its directory.
#[derive(Debug)]
pub struct Server {
    // Field order matters: the process must exit before its directory is removed.
    process: Process,
    address: SocketAddr,
    _dir: TempDir,
    stop: StopMode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopMode {
    /// Kill it; it leaves only its directory behind.
    Kill,
    /// Signal it first, because a killed database leaks shared memory.
    Graceful,
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.stop == StopMode::Graceful {
            stop(&mut self.process);
        }
    }
}

/// Signals a process to quit and waits for it. If it keeps running, it is killed on drop.
fn stop(process: &mut Process) {
    // An error means that it has already exited.
    let signalled = process.quit();
    let polls = STOP_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis();
    for _ in 0..polls {
        if signalled.is_err() || process.check_alive().is_err() {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Server {
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Starts the command in `dir` and waits until `GET /-/ready` returns 200 at every `ready` address.
    async fn start(
        name: &str,
        command: CommandLine,
        dir: TempDir,
        address: SocketAddr,
        ready: &[SocketAddr],
    ) -> Result<Server, ServerError> {
        let mut process = Process::start(&spec(name, command, dir.path()))?;
        for ready in ready {
            process.wait_ready(*ready, READY_TIMEOUT).await?;
        }
        Ok(Server { process, address, _dir: dir, stop: StopMode::Kill })
    }

    /// Like [`Server::start`], for a program without a readiness endpoint: waits until it accepts
    /// connections.
    async fn start_listening(
        name: &str,
        command: CommandLine,
        dir: TempDir,
        address: SocketAddr,
        accepting: &[SocketAddr],
    ) -> Result<Server, ServerError> {
        let mut process = Process::start(&spec(name, command, dir.path()))?;
        for address in accepting {
            let is_listening = || async { TcpStream::connect(address).await.is_ok() };
            wait_until(&mut process, &format!("connect to {name} at {address}"), is_listening).await?;
        }
        Ok(Server { process, address, _dir: dir, stop: StopMode::Kill })
    }
}

/// A binary and its arguments.
type CommandLine = (PathBuf, Vec<OsString>);

/// The process's output goes to files in `dir`.
fn spec(name: &str, (binary, args): CommandLine, dir: &Path) -> Spec {
    Spec { name: name.to_owned(), binary, args, env: Vec::new(), dir: dir.to_owned() }
}

/// Polls until `is_ready`. Fails if the process exits, or after [`READY_TIMEOUT`] with "cannot `operation`".
async fn wait_until<F: Future<Output = bool>>(
    process: &mut Process,
    operation: &str,
    is_ready: impl Fn() -> F,
) -> Result<(), ServerError> {
    let polling = async {
        while !is_ready().await {
            process.check_alive()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    tokio::time::timeout(READY_TIMEOUT, polling).await.map_err(|_| ServerError::timed_out(operation))?
}

pub(crate) fn temp_dir() -> Result<TempDir, ServerError> {
    tempfile::Builder::new()
        .prefix("seawall-test-")
        .tempdir()
        .map_err(ServerError::io("create a temporary directory"))
}

fn write(path: &Path, text: &str) -> Result<(), ServerError> {
    fs::write(path, text).map_err(ServerError::io(format!("write {}", path.display())))
}

/// A loopback address with a port from [`free_port`]: nothing listens there, and no concurrent test will.
pub fn free_address() -> Result<SocketAddr, ServerError> {
    let port = free_port().map_err(ServerError::io("find a free port"))?;
    Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
}
