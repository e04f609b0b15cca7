//! The temporary directory of a test run. On tmpfs, the tests' many fsync calls cost nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::run::{self, Failure};

const TMPFS: &str = "/dev/shm";
/// Several times what a run uses at its peak. A container's tmpfs often has only 64 MiB.
const FREE_BYTES_MIN: u64 = 4 << 30;
/// Short, because the path of a Unix socket has at most 107 bytes. The process id follows.
const PREFIX: &str = "seawall-t";

/// Removed on drop, with all that killed tests have left in it.
pub(super) struct Scratch(PathBuf);

impl Scratch {
    /// Creates it in `TMPDIR` if that is set, and otherwise on tmpfs if possible.
    pub(super) fn create() -> Result<Scratch, Failure> {
        let use_tmpfs = std::env::var_os("TMPDIR").is_none() && is_tmpfs_usable();
        let parent = if use_tmpfs { TMPFS.into() } else { std::env::temp_dir() };
        Scratch::create_in(&parent)
    }

    fn create_in(parent: &Path) -> Result<Scratch, Failure> {
        remove_abandoned(parent);
        let dir = parent.join(format!("{PREFIX}{}", std::process::id()));
        fs::create_dir(&dir).map_err(Failure::io("create", &dir))?;
        // Like /tmp, since under root some servers run as their own users.
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o1777)).map_err(Failure::io("share", &dir))?;
        Ok(Scratch(dir))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, the next run tries again.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// An interrupted run leaves its directory behind, which on tmpfs holds memory.
fn remove_abandoned(parent: &Path) {
    for entry in parent.read_dir().into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse::<u32>().ok());
        if pid.is_some_and(|pid| pid == std::process::id() || !Path::new(&format!("/proc/{pid}")).exists()) {
            // It may be another user's.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// Some tests run programs from their directory, which `noexec` forbids.
fn is_tmpfs_usable() -> bool {
    let columns = ["--noheadings", "--bytes", "--output", "AVAIL,OPTIONS", TMPFS];
    let mounts = run::capture(run::command("findmnt").args(columns)).unwrap_or_default();
    let top = mounts.lines().last().and_then(|mount| mount.trim().split_once(' '));
    top.is_some_and(|(free, options)| {
        free.parse().is_ok_and(|free: u64| free >= FREE_BYTES_MIN) && !options.contains("noexec")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_itself_and_abandoned_runs_and_nothing_else() {
        let parent = Scratch::create_in(&std::env::temp_dir()).unwrap();
        let running = std::os::unix::process::parent_id().to_string();
        let [running, abandoned, other] = [running.as_str(), "999999999", "est"]
            .map(|suffix| parent.path().join(format!("{PREFIX}{suffix}")));
        for dir in [&running, &abandoned, &other] {
            fs::create_dir_all(dir.join("data")).unwrap();
        }

        drop(Scratch::create_in(parent.path()).unwrap());
        assert!(running.exists() && other.exists());
        assert_eq!(parent.path().read_dir().unwrap().count(), 2);
    }
}
