//! Durable files and directories. A file is replaced by renaming a temporary one. Every call blocks.
//!
//! The caller names the temporary file, because listings and backups skip it by name. The next write reclaims a fixed
//! name after a crash; writers that share no lock need [`unique_temporary`].

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::random;

/// What a crash of the machine leaves of a replaced file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Possibly an empty file. Nothing is synced.
    Unsynced,
    /// The old or the new contents. The file is synced.
    OldOrNew,
    /// The new contents. The file and its directory are synced.
    Durable,
}

/// Replaces `path` with `contents`.
///
/// # Errors
/// As for [`Replacement::create`] and [`Replacement::commit`], or the write fails.
pub fn replace(
    path: &Path,
    temporary: PathBuf,
    contents: impl AsRef<[u8]>,
    durability: Durability,
) -> io::Result<()> {
    let new = Replacement::create(temporary)?;
    new.file().write_all(contents.as_ref())?;
    new.commit(path, durability)
}

/// A random name in the directory of `path`. It ends in `.tmp`, which backups skip.
///
/// # Errors
/// The operating system provides no random bytes.
pub fn unique_temporary(path: &Path) -> io::Result<PathBuf> {
    let id = random::hex_id().map_err(io::Error::other)?;
    Ok(path.with_file_name(format!(".{id}.tmp")))
}

/// A temporary file, for a caller that streams the contents or sets an owner or mode. Dropping it removes the file.
#[derive(Debug)]
pub struct Replacement {
    file: File,
    temporary: Temporary,
}

#[derive(Debug)]
struct Temporary {
    path: PathBuf,
    is_renamed: bool,
}

impl Replacement {
    /// Creates `temporary` with the mode that the umask allows.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create(temporary: PathBuf) -> io::Result<Replacement> {
        Replacement::with_mode(temporary, 0o666)
    }

    /// Creates `temporary` so that only its owner can open it.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn private(temporary: PathBuf) -> io::Result<Replacement> {
        Replacement::with_mode(temporary, 0o600)
    }

    fn with_mode(temporary: PathBuf, mode: u32) -> io::Result<Replacement> {
        let create = || File::options().write(true).create_new(true).mode(mode).open(&temporary);
        let file = match create() {
            // Truncating a leftover would keep its mode and owner, and follow a symbolic link.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                fs::remove_file(&temporary)?;
                create()?
            }
            created => created?,
        };
        Ok(Replacement { file, temporary: Temporary { path: temporary, is_renamed: false } })
    }

    /// The temporary file, open for writing.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Renames the file to `path`.
    ///
    /// # Errors
    /// A sync or the rename fails. `path` is unchanged unless it was the directory's sync.
    pub fn commit(mut self, path: &Path, durability: Durability) -> io::Result<()> {
        if durability != Durability::Unsynced {
            self.file.sync_all()?;
        }

        // Some network file systems cannot rename an open file.
        drop(self.file);
        fs::rename(&self.temporary.path, path)?;
        self.temporary.is_renamed = true;

        if durability == Durability::Durable {
            sync_parent(path)?;
        }
        Ok(())
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.is_renamed {
            drop(fs::remove_file(&self.path));
        }
    }
}

/// Creates the directory and its parents durably.
pub fn create_dir_durably(directory: &Path) -> io::Result<()> {
    // The last ancestor of a relative path is empty, and stands for the working directory.
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.is_dir();
    let missing = directory.ancestors().take_while(is_missing).count();
    if missing == 0 {
        return Ok(());
    }
    fs::create_dir_all(directory)?;
    directory.ancestors().take(missing).try_for_each(sync_parent)
}

/// Makes the creations, renames and removals in the directory durable.
pub fn sync_dir(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Makes the creation, rename or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_dir(parent.unwrap_or(Path::new(".")))
}

/// Makes the contents of a file, or of a directory and everything below it, durable.
pub fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();

        replace(&path, unique_temporary(&path).unwrap(), "new", Durability::Durable).unwrap_err();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn leftover_is_not_reused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let temporary = dir.path().join("key.tmp");
        fs::write(&path, "old").unwrap();
        symlink(&path, &temporary).unwrap();

        let new = Replacement::private(temporary).unwrap();
        new.file().write_all(b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");

        new.commit(&path, Durability::Durable).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    }
}
