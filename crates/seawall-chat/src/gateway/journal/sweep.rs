//! Deletes the journals of dead gateways.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use seawall_policy::Wall;

use super::DIR_PREFIX;
use super::format::LOCK;

/// Removes the journals under `root` whose gateway is dead and that have not been written for `retention`,
/// since none of their sessions can be resumed. Returns the removed directories.
///
/// # Errors
/// `root` cannot be read. A journal that cannot be removed is logged and left for the next sweep.
pub fn sweep(root: &Path, now: Wall, retention: Duration) -> io::Result<Vec<PathBuf>> {
    let mut removed = Vec::new();
    for entry in fs::read_dir(root)? {
        let dir = entry?.path();
        let is_journal = dir.file_name().and_then(|n| n.to_str()).is_some_and(|n| n.starts_with(DIR_PREFIX));
        if !is_journal {
            continue;
        }
        match remove_if_expired(&dir, now, retention) {
            Ok(true) => removed.push(dir),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "cannot remove old journal");
            }
        }
    }
    Ok(removed)
}

/// Whether a process holds the directory's lock. The check briefly takes a shared lock.
pub(super) fn is_locked(dir: &Path) -> io::Result<bool> {
    let lock = match File::open(dir.join(LOCK)) {
        Ok(lock) => lock,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    match lock.try_lock_shared() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Returns whether the journal was removed.
fn remove_if_expired(dir: &Path, now: Wall, retention: Duration) -> io::Result<bool> {
    if is_locked(dir)? {
        return Ok(false);
    }
    let mut newest = fs::metadata(dir)?.modified()?;
    for entry in fs::read_dir(dir)? {
        newest = newest.max(entry?.metadata()?.modified()?);
    }
    let now = UNIX_EPOCH + Duration::from_millis(u64::try_from(now.0).unwrap_or(0));
    let is_expired = now.duration_since(newest).is_ok_and(|age| age >= retention);
    if is_expired {
        fs::remove_dir_all(dir)?;
    }
    Ok(is_expired)
}
