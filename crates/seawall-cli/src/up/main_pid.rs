//! Tells scripts and systemd which process is the current one, since an upgrade changes it.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io, process};

use seawall_net::file::{self, Durability};

const PID_FILE: &str = "seawall.pid";
/// Sending blocks while the service manager's queue is full.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// `seawall.pid` in the data directory. Dropping it removes the file, unless a successor has replaced it.
pub(super) struct PidFile(PathBuf);

impl PidFile {
    pub(super) fn new(data: &Path) -> PidFile {
        PidFile(data.join(PID_FILE))
    }

    /// Replaces the file atomically, so that a script never reads an empty one.
    pub(super) fn write(&self) {
        let temp_path = self.0.with_extension(format!("pid.{}", process::id()));
        let text = format!("{}\n", process::id());
        if let Err(error) = file::replace(&self.0, temp_path, text, Durability::Unsynced) {
            tracing::warn!(file = %self.0.display(), %error, "cannot write the pid file");
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if fs::read_to_string(&self.0).is_ok_and(|text| text.trim().parse() == Ok(process::id())) {
            drop(fs::remove_file(&self.0));
        }
    }
}

/// Reports `pid` as the service's ready main process, as `sd_notify` does. systemd accepts that only from the
/// current main process.
pub(super) fn notify(pid: u32) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(&socket, &format!("MAINPID={pid}\nREADY=1\n")) {
        tracing::warn!(?socket, %error, "cannot notify the service manager");
    }
}

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let addr = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &addr).map(drop)
}
