//! Proves that a process on this machine has ended.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;

use serde::{Deserialize, Serialize};

/// Identifies a process, also after its pid was reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The boot, the pid namespace and the user. With any other, `/proc` may not show a process that runs.
    scope: String,
    pid: u32,
    /// Clock ticks since the boot.
    started: u64,
}

impl Process {
    /// This process, unless `/proc` is unavailable or that of another pid namespace.
    #[must_use]
    pub fn current() -> Option<Process> {
        Process::of(std::process::id())
    }

    pub(super) fn of(pid: u32) -> Option<Process> {
        Some(Process { scope: scope()?, pid, started: start_time(pid).ok()?? })
    }

    /// False also if that cannot be known from here.
    pub(super) fn is_alive(&self) -> bool {
        Process::of(self.pid).as_ref() == Some(self)
    }

    /// False if it runs, and also if that cannot be known from here.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        scope().as_ref() == Some(&self.scope)
            && start_time(self.pid).is_ok_and(|time| time != Some(self.started))
    }
}

/// The random id that the kernel chose when it booted.
#[must_use]
pub fn boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

fn scope() -> Option<String> {
    if fs::read_link("/proc/self").ok()?.to_str()? != std::process::id().to_string() {
        return None;
    }
    let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
    let user = fs::metadata("/proc/self").ok()?.uid();
    Some(format!("{} {} {user}", boot_id()?, namespace.display()))
}

/// `None` if no such process runs.
fn start_time(pid: u32) -> io::Result<Option<u64>> {
    let stat = match fs::read_to_string(format!("/proc/{pid}/stat")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        stat => stat?,
    };
    // Field 2 is the name in parentheses, field 3 the state, and field 22 the start time.
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    if fields.next() == Some("Z") {
        return Ok(None);
    }
    fields.nth(18).unwrap_or_default().parse().map(Some).map_err(io::Error::other)
}
