//! A machine's root file system on a loop device, which can fill up, stall and lose unsynced data.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::supervisor::Supervisor;
use crate::hosts::RigError;
use crate::hosts::program::{MKFS_EXT4, UNSHARE};

/// An ext4 image in memory. Dropping it discards it.
#[derive(Debug)]
pub(super) struct Disk {
    script: Supervisor,
    dir: PathBuf,
    has_ballast: bool,
}

impl Disk {
    /// `dir` must be absolute.
    pub(super) fn create(dir: &Path) -> Result<Disk, RigError> {
        MKFS_EXT4.find()?;
        let mut command = Command::new(UNSHARE.find()?);
        command.args(["--mount", "--propagation", "slave", "/bin/sh", "-c", include_str!("disk.sh"), "disk"]);
        let script = Supervisor::start(command.arg(dir))?;

        let mut disk = Disk { script, dir: dir.to_owned(), has_ballast: false };
        disk.format()?;
        Ok(disk)
    }

    /// Where other mount namespaces find its files.
    pub(super) fn root(&self) -> PathBuf {
        format!("/proc/{}/root{}/root", self.script.pid(), self.dir.display()).into()
    }

    /// The loop device. It changes with [`Disk::format`] and [`Disk::drop_unsynced`].
    pub(super) fn device(&mut self) -> Result<String, RigError> {
        self.script.request("device")
    }

    pub(super) fn format(&mut self) -> Result<(), RigError> {
        self.has_ballast = false;
        self.script.request("format_disk").map(drop)
    }

    pub(super) fn sync(&mut self) -> Result<(), RigError> {
        self.script.request("sync_disk").map(drop)
    }

    /// Continues on a copy of what has reached the device, and ends a stall. Running processes keep the original.
    pub(super) fn drop_unsynced(&mut self) -> Result<(), RigError> {
        self.script.request("drop_unsynced")?;
        // The copy may or may not have the last change of the ballast.
        self.has_ballast = false;
        self.script.request("free_disk").map(drop)
    }

    /// A change ends a stall.
    pub(super) fn set_full(&mut self, is_full: bool) -> Result<(), RigError> {
        if is_full != self.has_ballast {
            self.set_stalled(false)?;
            self.script.request(if is_full { "fill_disk" } else { "free_disk" })?;
            self.has_ballast = is_full;
        }
        Ok(())
    }

    pub(super) fn set_stalled(&mut self, is_stalled: bool) -> Result<(), RigError> {
        self.script.request(if is_stalled { "stall_disk" } else { "resume_disk" }).map(drop)
    }
}
