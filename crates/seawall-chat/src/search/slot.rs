//! Gives each process that uses a data directory an index directory of its own.
//!
//! ```text
//! <data>/chat/search/lock      held by the writer
//! <data>/chat/search/index/    tantivy's files; safe to delete, they are rebuilt
//! <data>/chat/search/1/…       the same for a second process, and so on
//! ```

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A locked directory. Clones share the lock.
#[derive(Clone)]
pub(super) struct Slot {
    dir: PathBuf,
    _lock: Arc<File>,
}

impl Slot {
    /// Locks the first free one of `count` directories.
    pub(super) fn acquire(root: &Path, count: usize) -> io::Result<Option<Slot>> {
        (0..count).find_map(|number| Slot::lock(dir(root, number)).transpose()).transpose()
    }

    fn lock(dir: PathBuf) -> io::Result<Option<Slot>> {
        std::fs::create_dir_all(&dir)?;
        let lock = File::create(dir.join("lock"))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(Slot { dir, _lock: Arc::new(lock) })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    pub(super) fn index_dir(&self) -> PathBuf {
        self.dir.join("index")
    }
}

/// Deletes the indexes of processes that have exited, which would keep the words of deleted messages.
pub(super) fn remove_unused(root: &Path) -> io::Result<()> {
    let dirs = (0..).map(|number| dir(root, number)).take_while(|dir| dir.exists());
    for dir in dirs.filter(|dir| dir.join("index").exists()) {
        if let Some(slot) = Slot::lock(dir)? {
            std::fs::remove_dir_all(slot.index_dir())?;
        }
    }
    Ok(())
}

fn dir(root: &Path, number: usize) -> PathBuf {
    if number == 0 { root.to_owned() } else { root.join(number.to_string()) }
}
