//! The log's disk abstraction: a real directory, or an in-memory disk that can lose whatever a real one can.
//!
//! The log relies only on the weakest guarantees that file systems give:
//!
//! - Data is durable after [`File::sync`], and a directory change (create, rename, remove) after
//!   [`Disk::sync`], not before. Unsynced data may or may not survive a crash, sector by sector, in any
//!   order.
//! - After a failed sync, data may be lost even though it is still readable, and the next sync succeeds
//!   without it. The log therefore never retries a sync; it rewrites the data.
//! - A failed operation may have partly happened.

mod directory;
mod memory;

use std::io;
use std::path::PathBuf;

pub use directory::Directory;
pub use memory::MemoryDisk;

/// The unit that a disk writes atomically. Larger sectors are multiples of it.
pub(super) const SECTOR: usize = 512;

/// A flat set of named files. Clones are the same disk.
pub trait Disk: Clone + Send + 'static {
    /// An open file. It stays open across a rename.
    type File: File;

    /// Lists all file names, in no particular order.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates an empty file, replacing any with the same name.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Renames a file atomically, replacing any file named `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all creates, renames and removals durable.
    fn sync(&self) -> io::Result<()>;

    /// The path of a file, for error messages.
    fn path(&self, name: &str) -> PathBuf;
}

/// An open file of a [`Disk`].
pub trait File: Send + 'static {
    /// Its length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Fills the buffer, or fails.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all bytes, or fails after a possibly partial write.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes what was written durable.
    fn sync(&self) -> io::Result<()>;
}

/// Creates a file atomically: writes it as `temp_name`, syncs it, then renames it. A temporary file left by a
/// crash is overwritten by the next call.
pub(super) fn create_atomically<D: Disk>(
    disk: &D,
    temp_name: &str,
    name: &str,
    fill: impl FnOnce(&D::File) -> io::Result<()>,
) -> io::Result<()> {
    let file = disk.create(temp_name)?;
    // A partial snapshot would keep the disk full.
    fill(&file).and_then(|()| file.sync()).inspect_err(|_| drop(disk.remove(temp_name)))?;
    disk.rename(temp_name, name)?;
    disk.sync()
}

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use {directory::Folder, memory::Memory};
