//! Descriptors that stay open for as long as their files exist.
//!
//! Closing any descriptor of a file releases all of the process's POSIX locks on it, including those of SQLite's
//! connections. Another process could then reset or delete the write-ahead log under them.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A device and an inode number.
pub type FileId = (u64, u64);

static KEPT: Mutex<Vec<(FileId, Arc<File>)>> = Mutex::new(Vec::new());

/// The identity of a file.
#[must_use]
pub fn id(metadata: &Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

/// Opens a file that SQLite may have locked, for reading.
pub fn keep(path: &Path) -> io::Result<Arc<File>> {
    if let Some(file) = find(id(&fs::metadata(path)?)) {
        return Ok(file);
    }
    close_deleted();
    let file = Arc::new(File::open(path)?);
    let id = id(&file.metadata()?);
    kept().push((id, file.clone()));
    Ok(file)
}

/// The kept descriptor of a file, whatever its name is now.
#[must_use]
pub fn find(id: FileId) -> Option<Arc<File>> {
    kept().iter().find(|(kept, _)| *kept == id).map(|(_, file)| file.clone())
}

/// Releases the disk space of deleted files. No process can open them again, so their locks no longer matter.
pub fn close_deleted() {
    kept().retain(|(_, file)| !file.metadata().is_ok_and(|metadata| metadata.nlink() == 0));
}

fn kept() -> MutexGuard<'static, Vec<(FileId, Arc<File>)>> {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner)
}
