//! The real disk: a directory that one process locks exclusively.

use std::fs::{self, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall_net::file::create_dir_durably;

use super::{Disk, File};

/// The lock file. The operating system releases the lock however the process ends.
const LOCK: &str = "lock";

/// A directory, locked exclusively until the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Directory {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    /// Kept open to hold the lock. `dir` is synced to make directory changes durable.
    _lock: fs::File,
    dir: fs::File,
}

impl Directory {
    /// Opens and locks the directory, creating it if needed.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if another process, or another `Directory` in this one, holds the
    /// lock.
    pub fn open(path: &Path) -> io::Result<Directory> {
        create_dir_durably(path)?;
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(path.join(LOCK))?;
        lock.try_lock().map_err(|lock_error| match lock_error {
            TryLockError::Error(error) => error,
            TryLockError::WouldBlock => {
                let text = format!("{} is in use; is another process running on it?", path.display());
                io::Error::new(io::ErrorKind::ResourceBusy, text)
            }
        })?;
        let dir = fs::File::open(path)?;
        Ok(Directory { inner: Arc::new(Inner { path: path.to_owned(), _lock: lock, dir }) })
    }
}

impl Disk for Directory {
    type File = fs::File;

    fn list(&self) -> io::Result<Vec<String>> {
        // The log never creates non-UTF-8 names.
        let names = fs::read_dir(&self.inner.path)?.map(|entry| Ok(entry?.file_name().into_string().ok()));
        names.filter_map(Result::transpose).collect()
    }

    fn create(&self, name: &str) -> io::Result<fs::File> {
        OpenOptions::new().read(true).write(true).create(true).truncate(true).open(self.path(name))
    }

    fn open(&self, name: &str) -> io::Result<fs::File> {
        OpenOptions::new().read(true).write(true).open(self.path(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.dir.sync_all()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.inner.path.join(name)
    }
}

impl File for fs::File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    /// `fdatasync`: syncs data and length but not the modification time, which would cost a second write.
    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

#[doc(hidden)]
#[deprecated = "use `Directory`"]
pub type Folder = Directory;
