//! The directory that a restore writes to.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use seawall_net::file::{sync_dir, sync_tree};

use crate::Error;
use crate::sink::Sink;

/// Files kept open between writes.
const OPEN_FILES_MAX: usize = 64;

/// A temporary directory, deleted on drop.
pub(super) struct Directory {
    path: PathBuf,
    open: HashMap<String, File>,
    /// Files whose paths start with none of these are left out.
    pub(super) prefixes: Vec<String>,
}

impl Directory {
    /// Replaces what a killed process has left at `path`.
    pub(super) fn create(path: &Path) -> Result<Directory, Error> {
        ignore_absence(fs::remove_dir_all(path)).map_err(Error::file("delete", path))?;
        create_private(path).map_err(Error::file("create", path))?;
        Ok(Directory { path: path.to_owned(), open: HashMap::new(), prefixes: vec![String::new()] })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Must come before SQLite opens a file: closing any descriptor of it later would release SQLite's locks.
    pub(super) fn close_files(&mut self) {
        self.open.clear();
    }

    /// Makes the contents durable and moves them to `target`.
    pub(super) fn move_into(self, target: &Path) -> Result<(), Error> {
        let publish = || {
            sync_tree(&self.path)?;
            for entry in fs::read_dir(&self.path)? {
                let name = entry?.file_name();
                fs::rename(self.path.join(&name), target.join(&name))?;
            }
            // While this directory exists, `seawall up` refuses the target.
            sync_dir(target)?;
            fs::remove_dir(&self.path)?;
            sync_dir(target)
        };
        let result = publish().map_err(Error::file("move the restored files to", target));
        // After a failure it must stay, since the target may hold only some of the files.
        std::mem::forget(self);
        result
    }

    fn wants(&self, path: &str) -> bool {
        self.prefixes.iter().any(|prefix| path.starts_with(prefix))
    }

    fn file(&mut self, name: &str) -> io::Result<&File> {
        if !self.open.contains_key(name) {
            if self.open.len() >= OPEN_FILES_MAX {
                self.open.clear();
            }
            let path = self.path.join(name);
            path.parent().map_or(Ok(()), create_private)?;
            let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
            self.open.insert(name.to_owned(), file);
        }
        Ok(&self.open[name])
    }
}

impl Sink for Directory {
    fn write(&mut self, path: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.wants(path) { self.file(path)?.write_all_at(data, offset) } else { Ok(()) }
    }

    fn set_len(&mut self, path: &str, len: u64) -> io::Result<()> {
        if self.wants(path) { self.file(path)?.set_len(len) } else { Ok(()) }
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        self.open.remove(path);
        ignore_absence(fs::remove_file(self.path.join(path)))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // The next restore to this path deletes what is left.
        drop(fs::remove_dir_all(&self.path));
    }
}

fn create_private(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn ignore_absence(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
