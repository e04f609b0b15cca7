//! Fills a data directory, Seawall's or PostgreSQL's, so that the command can be killed and repeated at any point.
//!
//! The files are restored into a subdirectory, since the directory itself may be a mount point. A *receipt* then states
//! that they are complete, and of which moment, and they move up. No server starts on a part of them: Seawall refuses
//! the subdirectory, and PostgreSQL gets its control file last.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use seawall_backup::restore::STAGING_DIR;
use seawall_net::file::{Durability, Replacement, sync_dir};

use crate::exit::Failure;
use crate::up::backup::finish::remove_directory;
use crate::up::backup::layout::RECEIPT;

/// PostgreSQL writes it at its first start, after which a receipt no longer holds.
pub(super) const POSTGRES_STARTED: &str = "postmaster.opts";
const POSTGRES_CONTROL_DIR: &str = "global";

pub(super) struct Destination {
    pub(super) dir: PathBuf,
    pub(super) moment: String,
}

impl Destination {
    /// Whether an earlier run has restored the files. Refuses any other contents.
    pub(super) fn is_restored(&self) -> Result<bool, Failure> {
        let receipt = fs::read_to_string(self.dir.join(RECEIPT)).ok();
        match receipt.filter(|_| !self.dir.join(POSTGRES_STARTED).exists()) {
            Some(moment) if moment == self.moment => Ok(true),
            Some(moment) => Err(Failure::Failed(format!(
                "{} is restored to {moment}; for another moment, empty the data directories on every host",
                self.dir.display()
            ))),
            None => self.require_only(&[STAGING_DIR, "lost+found"]).map(|()| false),
        }
    }

    pub(super) fn require_only(&self, allowed: &[&str]) -> Result<(), Failure> {
        let names = names(&self.dir).map_err(|error| Failure::cannot_read(&self.dir, error))?;
        if names.iter().all(|name| allowed.iter().any(|allowed| name == allowed)) {
            return Ok(());
        }
        Err(Failure::Failed(format!(
            "{} is not empty; stop its server, and move its files away",
            self.dir.display()
        )))
    }

    /// Keeps another run out of the directory, which must exist, until the result is dropped.
    pub(super) fn lock(&self) -> Result<File, Failure> {
        Ok(seawall_deploy::directory::lock(&self.dir)?)
    }

    pub(super) fn staging(&self) -> PathBuf {
        self.dir.join(STAGING_DIR)
    }

    /// Has `restore` create a directory with durable contents, unless an earlier run did, and moves those into place.
    pub(super) fn fill(&self, restore: impl FnOnce(&Path) -> Result<(), Failure>) -> Result<(), Failure> {
        let cannot_write = |error| Failure::cannot_write(&self.dir, error);
        if !self.is_restored()? {
            remove_directory(&self.staging()).map_err(cannot_write)?;
            restore(&self.staging())?;
            self.write_receipt().map_err(cannot_write)?;
        }
        self.publish().map_err(cannot_write)
    }

    fn write_receipt(&self) -> io::Result<()> {
        // This replaces the receipt of an earlier restore, which a backup of PostgreSQL includes.
        let new = Replacement::private(self.staging().join(RECEIPT))?;
        // pgBackRest fails on a file that it cannot read.
        fchown(new.file(), Some(fs::metadata(&self.dir)?.uid()), None)?;
        new.file().write_all(self.moment.as_bytes())?;
        new.commit(&self.dir.join(RECEIPT), Durability::Durable)
    }

    fn publish(&self) -> io::Result<()> {
        // PostgreSQL refuses a directory that others can read.
        fs::set_permissions(&self.dir, Permissions::from_mode(0o700))?;

        let mut names = names(&self.staging())?;
        names.sort_by_key(|name| name == POSTGRES_CONTROL_DIR);
        for name in names {
            fs::rename(self.staging().join(&name), self.dir.join(&name))?;
            sync_dir(&self.dir)?;
        }

        remove_directory(&self.staging())?;
        sync_dir(&self.dir)
    }
}

fn names(dir: &Path) -> io::Result<Vec<OsString>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, files: &[&str], contents: &str) {
        for file in files.iter().map(|name| dir.join(name)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, contents).unwrap();
        }
    }

    #[test]
    fn interrupted_restore_is_repeated_before_its_receipt_and_completed_after_it() {
        let cases: [(&[&str], &str); 5] = [
            (&[], "again"),
            (&["restore.tmp/a", "restore.tmp/partial", "restore.tmp/cluster-restore.tmp"], "again"),
            (&[RECEIPT, "restore.tmp/a", "restore.tmp/b"], "noon"),
            (&[RECEIPT, "a", "restore.tmp/b"], "noon"),
            (&[RECEIPT, "a", "b"], "noon"),
        ];
        for (left_behind, expected) in cases {
            let dir = tempfile::tempdir().unwrap();
            write(dir.path(), left_behind, "noon");

            let destination = Destination { dir: dir.path().to_owned(), moment: "noon".to_owned() };
            let restore = |staging: &Path| {
                write(staging, &["a", "b", RECEIPT], "again");
                Ok(())
            };
            destination.fill(restore).unwrap();

            let contents = ["a", "b", RECEIPT].map(|name| fs::read_to_string(dir.path().join(name)).unwrap());
            assert_eq!(contents, [expected, expected, "noon"], "{left_behind:?}");
            assert_eq!(names(dir.path()).unwrap().len(), 3, "{left_behind:?}");
        }
    }
}
