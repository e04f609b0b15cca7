//! What only root may do. Root in a container often may not either, so each privilege is tried.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Privilege {
    /// Creating and configuring network namespaces.
    Namespaces,
    /// Mounting a file as a disk.
    LoopDevices,
}

/// The bit of `CAP_NET_ADMIN` in a capability set.
const NET_ADMIN: u64 = 1 << 12;

impl Privilege {
    pub(crate) fn is_held(self) -> bool {
        let unshare = Command::new("unshare").args(["--net", "--mount", "true"]).output();
        if !unshare.is_ok_and(|output| output.status.success()) {
            return false;
        }
        match self {
            Privilege::Namespaces => capabilities().is_some_and(|set| set & NET_ADMIN != 0),
            Privilege::LoopDevices => OpenOptions::new().write(true).open("/dev/loop-control").is_ok(),
        }
    }
}

#[must_use]
pub fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

fn capabilities() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let set = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    u64::from_str_radix(set.trim(), 16).ok()
}
