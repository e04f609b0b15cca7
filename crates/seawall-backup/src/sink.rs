//! The interface between reading a data directory and storing it.

use std::io;

/// Receives changes to the files of a data directory. Applying them in order to an empty directory rebuilds it.
///
/// Paths are relative and separated by `/`. Files and their parent directories are created as needed.
pub trait Sink {
    /// Writes `data` at `offset`. At most [`WRITE_MAX`] bytes.
    fn write(&mut self, path: &str, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Truncates or extends the file.
    fn set_len(&mut self, path: &str, len: u64) -> io::Result<()>;
    /// Removes the file.
    fn remove(&mut self, path: &str) -> io::Result<()>;
}

/// The most bytes in one write, which bounds the memory of a restore.
pub const WRITE_MAX: usize = 1 << 20;
