//! Temporarily corrupts a SQLite database by overwriting its files with zeros.
//!
//! Changing permissions or renaming has no effect on a process that has the files open. SQLite also serves
//! from its page cache until the WAL index shows a change, so the index is zeroed too.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::process::Process;

/// The database, its WAL, and last the WAL index, through which SQLite notices changes to the others.
const EXTENSIONS: [&str; 3] = ["db", "db-wal", "db-shm"];

/// The original contents of the corrupted files.
#[must_use = "call `restore`, or the database stays corrupt"]
pub struct Corruption(Vec<(File, Vec<u8>)>);

impl Corruption {
    /// Corrupts a small database that `process` has open but is not writing. The process is paused meanwhile,
    /// because a database without its WAL would look valid, only older.
    ///
    /// # Errors
    /// If the files cannot be read or written, or the process has exited.
    pub fn inject(database: &Path, process: &mut Process) -> io::Result<Corruption> {
        process.pause().map_err(io::Error::other)?;
        let mut originals = Vec::new();
        for path in EXTENSIONS.map(|extension| database.with_extension(extension)) {
            originals.push((File::options().write(true).open(&path)?, fs::read(&path)?));
        }
        originals.iter().try_for_each(|(file, bytes)| file.write_all_at(&vec![0; bytes.len()], 0))?;
        process.resume().map_err(io::Error::other)?;
        Ok(Corruption(originals))
    }

    /// Restores the original contents.
    ///
    /// # Errors
    /// If the files cannot be written or the process has exited.
    pub fn restore(self, process: &mut Process) -> io::Result<()> {
        process.pause().map_err(io::Error::other)?;
        self.0.iter().try_for_each(|(file, bytes)| file.write_all_at(bytes, 0))?;
        process.resume().map_err(io::Error::other)
    }
}
