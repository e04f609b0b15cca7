//! Binary upgrade: passes the listening sockets to a new process, and waits until it serves them.
//!
//! ```text
//! predecessor                                   successor
//! starts the binary with the same arguments ──► finds SEAWALL_UPGRADE in its environment
//! sends its sockets over the child's stdin  ──► starts its systems on them, writes the pid file
//! stops accepting and drains                ◄── sends one byte
//! ```
//! The predecessor changes nothing before that byte arrives, so a failed upgrade needs no rollback. Different
//! releases run the two sides: the variable and the byte must never change.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, path};

use seawall_net::listeners::Listeners;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use super::System;

/// Set for a process whose standard input is a socket to its predecessor.
const VARIABLE: &str = "SEAWALL_UPGRADE";
const READY: u8 = b'R';

/// The path by which this process was started. Call it at start-up, while the file there is still this binary.
///
/// `/proc/self/exe` follows the old file when it is renamed, and resolves a symbolic link that a deployment may
/// point at the next release.
pub(super) fn binary_path() -> io::Result<PathBuf> {
    let running = env::current_exe()?;
    let name = PathBuf::from(env::args_os().next().unwrap_or_default());
    let candidates = if name.components().count() > 1 {
        vec![name]
    } else {
        env::split_paths(&env::var_os("PATH").unwrap_or_default()).map(|dir| dir.join(&name)).collect()
    };
    let found = candidates.iter().find(|path| path.canonicalize().is_ok_and(|real| real == running));
    found.map_or(Ok(running.clone()), path::absolute)
}

/// Checks that a successor can run beside this process, and outlive it.
pub(super) fn check_possible(systems: &[System]) -> Result<(), String> {
    let stateful: Vec<&str> = systems.iter().filter(|s| s.stores_data()).map(|s| s.name()).collect();
    if !stateful.is_empty() {
        return Err(format!(
            "this process runs systems that store data ({}); restart it instead, or run the balancer in its \
             own process with `seawall up balancer`",
            stateful.join(", ")
        ));
    }
    if std::process::id() == 1 {
        return Err("this is process 1, whose exit would end the container; replace the container".into());
    }
    Ok(())
}

/// A successor that is not ready yet. Dropping it kills the process.
struct Starting(Option<Child>);

impl Drop for Starting {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            drop(child.start_kill());
        }
    }
}

/// Starts `binary` and returns its process id once it serves the sockets. If that fails, or the future is
/// dropped, the new process is killed.
pub(super) async fn start_successor(
    binary: PathBuf,
    listeners: Listeners,
    timeout: Duration,
) -> Result<u32, String> {
    let cannot_start = |error| format!("cannot start {}: {error}", binary.display());
    let (ours, theirs) = UnixStream::pair().map_err(cannot_start)?;
    let spawned = Command::new(&binary)
        .args(env::args_os().skip(1))
        .env(VARIABLE, "1")
        .stdin(OwnedFd::from(theirs))
        .spawn();
    let mut starting = Starting(None);
    let child = starting.0.insert(spawned.map_err(cannot_start)?);
    let pid = child.id().unwrap_or_default();
    tracing::info!(binary = %binary.display(), successor = pid, "upgrade started");
    let outcome = async {
        match hand_over(ours, &listeners).await {
            Ok(()) => Ok(()),
            // The exit status says more than the closed socket.
            Err(error) if is_closed(&error) => Err(match child.wait().await {
                Ok(status) => format!("the new process ended before it was ready ({status})"),
                Err(error) => format!("cannot wait for the new process: {error}"),
            }),
            Err(error) => Err(format!("cannot pass the sockets to the new process: {error}")),
        }
    };
    tokio::time::timeout(timeout, outcome).await.map_err(|_| {
        format!("the new process was not ready within up.upgrade_timeout ({timeout:?}) and was killed")
    })??;
    starting.0 = None;
    Ok(pid)
}

async fn hand_over(stream: UnixStream, listeners: &Listeners) -> io::Result<()> {
    // Blocks only if the socket's buffer is full, and then delays only this thread's signal handling.
    listeners.send_to(&stream)?;
    stream.set_nonblocking(true)?;
    match tokio::net::UnixStream::from_std(stream)?.read_u8().await? {
        READY => Ok(()),
        other => Err(io::Error::other(format!("unexpected reply {other:#04x}"))),
    }
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// The process that started this one in an upgrade.
pub(super) struct Predecessor(UnixStream);

impl Predecessor {
    /// Receives the predecessor's sockets, if there is one.
    pub(super) fn inherit(listeners: &Listeners) -> Result<Option<Predecessor>, String> {
        if env::var_os(VARIABLE).is_none() {
            return Ok(None);
        }
        let receive = || -> io::Result<Predecessor> {
            let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
            listeners.inherit_from(&stream)?;
            Ok(Predecessor(stream))
        };
        receive().map(Some).map_err(|error| {
            format!("{VARIABLE} is set, but the sockets of a previous process cannot be received: {error}")
        })
    }

    /// Tells the predecessor to stop accepting.
    pub(super) fn take_over(mut self) {
        match self.0.write_all(&[READY]) {
            Ok(()) => tracing::info!(pid = std::process::id(), "took over from the previous process"),
            Err(error) => tracing::warn!(pid = std::process::id(), %error, "the previous process is gone"),
        }
    }
}
