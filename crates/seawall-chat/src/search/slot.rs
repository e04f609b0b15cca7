//! Gives each process that uses a data directory an index directory of its own.
//!
//! ```text
//! <data>/chat/search/lock      held by the writer; has its address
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
    /// Locks the directory that the process at `own` used last, which has its ranges, or else a free one. There are as
    /// many as `members`, and those of the other members come last.
    pub(super) fn acquire(root: &Path, own: &str, members: &[String]) -> io::Result<Option<Slot>> {
        let user = |dir: &PathBuf| std::fs::read_to_string(dir.join("lock")).unwrap_or_default();
        let mut dirs = Vec::from_iter((0..members.len()).map(|number| dir(root, number)));
        if dirs.iter().any(|dir| user(dir) == own) {
            dirs.retain(|dir| user(dir) == own);
        }
        dirs.sort_by_key(|dir| members.contains(&user(dir)));
        let slot = dirs.into_iter().find_map(|dir| Slot::lock(dir).transpose()).transpose()?;
        // A needless write would fail on a full disk.
        if let Some(slot) = slot.as_ref().filter(|slot| user(&slot.dir) != own) {
            std::fs::write(slot.dir.join("lock"), own)?;
        }
        Ok(slot)
    }

    fn lock(dir: PathBuf) -> io::Result<Option<Slot>> {
        std::fs::create_dir_all(&dir)?;
        let lock = File::options().create(true).append(true).open(dir.join("lock"))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(Slot { dir, _lock: Arc::new(lock) })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    pub(super) fn index_dir(&self) -> PathBuf {
        self.dir.join("index")
    }

    /// Deletes the indexes of processes that have exited, which would keep the words of deleted messages.
    ///
    /// It borrows the lock, because a process that is stopping would otherwise delete its own index too.
    pub(super) fn remove_unused(&self, root: &Path) -> io::Result<()> {
        let dirs = (0..).map(|number| dir(root, number)).take_while(|dir| dir.exists());
        for dir in dirs.filter(|dir| *dir != self.dir && dir.join("index").exists()) {
            if let Some(slot) = Slot::lock(dir)? {
                std::fs::remove_dir_all(slot.index_dir())?;
            }
        }
        Ok(())
    }
}

fn dir(root: &Path, number: usize) -> PathBuf {
    if number == 0 { root.to_owned() } else { root.join(number.to_string()) }
}
