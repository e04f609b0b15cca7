//! A database whose files cannot be read for a while: they hold nothing but zeros, and later what they held.
//!
//! Taking rights or names away does nothing to a process that has the files open. And SQLite answers from its own memory until
//! the index of its log says that something has changed, so that index is lost with the rest.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::process::Process;

/// The database, its log, and last the index, by which a change of the others is noticed.
const ENDINGS: [&str; 3] = ["db", "db-wal", "db-shm"];

/// What the files held.
#[must_use = "without `mend` the database is lost"]
pub struct Damage(Vec<(File, Vec<u8>)>);

impl Damage {
    /// Damages a small database that a process has open and does not write to. It stands still meanwhile: a database
    /// without its log is a good one, only older.
    ///
    /// # Errors
    /// Its files cannot be read or written, or the process has ended.
    pub fn to(database: &Path, process: &mut Process) -> io::Result<Damage> {
        process.pause().map_err(io::Error::other)?;
        let mut held = Vec::new();
        for path in ENDINGS.map(|ending| database.with_extension(ending)) {
            held.push((File::options().write(true).open(&path)?, fs::read(&path)?));
        }
        held.iter().try_for_each(|(file, bytes)| file.write_all_at(&vec![0; bytes.len()], 0))?;
        process.resume().map_err(io::Error::other)?;
        Ok(Damage(held))
    }

    /// Everything is as it was.
    ///
    /// # Errors
    /// The files cannot be written, or the process has ended.
    pub fn mend(self, process: &mut Process) -> io::Result<()> {
        process.pause().map_err(io::Error::other)?;
        self.0.iter().try_for_each(|(file, bytes)| file.write_all_at(bytes, 0))?;
        process.resume().map_err(io::Error::other)
    }
}
