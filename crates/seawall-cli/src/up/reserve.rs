//! Sets disk space aside, so that a start on a full disk succeeds and serves reads.
//!
//! Even that takes writes: SQLite's shared-memory files, the leases, and a segment of the registry's log.

use std::fs::File;
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

/// Backups leave it out, by its extension.
const FILE: &str = "reserve.tmp";
/// What one start may need.
const START_BYTES: u64 = 4 << 20;
/// For three starts, since writes soon use up what one has left over.
const RESERVE_BYTES: u64 = 3 * START_BYTES;
/// The reserve must not be what fills the disk.
const FREE_BYTES_MIN: u64 = 3 * RESERVE_BYTES;
const REFILL_INTERVAL: Duration = Duration::from_secs(5);

/// Frees a part of the reserve if the disk is full, and fills the reserve as soon as there is room.
pub(super) fn keep(data: &Path) {
    if let Err(error) = try_keep(&data.join(FILE)) {
        tracing::warn!(%error, "cannot reserve disk space; a start on a full disk would fail");
    }
}

fn try_keep(path: &Path) -> io::Result<()> {
    let file = File::options().create(true).write(true).truncate(false).open(path)?;
    if free_bytes(&file)? < START_BYTES {
        let left = file.metadata()?.len().saturating_sub(START_BYTES);
        file.set_len(left)?;
        // A journalling file system reuses the blocks only after that.
        file.sync_all()?;
        tracing::warn!(starts_left = left / START_BYTES, "the disk is full; starting on reserved space");
    }

    if !fill(&file)? {
        thread::Builder::new().name("disk-reserve".to_owned()).spawn(move || {
            while fill(&file).is_ok_and(|is_filled| !is_filled) {
                thread::sleep(REFILL_INTERVAL);
            }
        })?;
    }
    Ok(())
}

/// Returns false if there is no room yet.
fn fill(file: &File) -> io::Result<bool> {
    let has_room = free_bytes(file)? >= FREE_BYTES_MIN;
    if has_room {
        fallocate(file, FallocateFlags::empty(), 0, RESERVE_BYTES)?;
    }
    Ok(has_room)
}

fn free_bytes(file: &File) -> io::Result<u64> {
    let disk = fstatvfs(file)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}
