//! The local disk: its free space, and the archiver's lock.

use std::fs::File;
use std::path::Path;

use crate::STATE_DIR;

pub(crate) const LOCK_FILE: &str = "lock";

/// Whether a process of any release has an archiver for `data`.
pub(crate) fn has_archiver(data: &Path) -> bool {
    File::open(data.join(STATE_DIR).join(LOCK_FILE)).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

/// The space on the disk of `path` that this user can fill.
pub(crate) fn free_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}
