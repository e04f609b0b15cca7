//! The SQLite side of backups: reads live files page by page, and prepares restored ones. Not a stable API.
//!
//! ## How a live file is read
//!
//! SQLite appends each changed page to the write-ahead log (WAL) as a frame. A WAL checkpoint *backfills* frames
//! into the database file. Once all are backfilled and no reader uses them, the next writer *resets* the WAL and
//! overwrites it under new salts.
//!
//! A *pin* is an open read transaction. No frame after it is backfilled, so none is overwritten. A [`Follower`]
//! records the numbers of changed pages, and keeps a pin at or before the last frame that it has recorded. [`Pages`]
//! reads pages as of one commit, under a pin of its own.
//!
//! Litestream finds commits by parsing the whole WAL. We read SQLite's wal-index (the `-shm` file) instead, which
//! has the last commit and four bytes per frame. A page that changed a hundred times is then read once, and neither
//! preallocated zeros nor the frames of a commit that failed or is still syncing can be taken for data. The formats
//! are documented at <https://sqlite.org/walformat.html>.

pub mod descriptors;
mod follower;
mod page_set;
mod pages;
mod pin;
pub mod restored;
#[cfg(test)]
mod tests;
mod wal_index;

use std::io;

pub use follower::{Follower, is_in_wal_mode};
pub use pages::Pages;
pub use pin::Pin;
pub use wal_index::Position;

use crate::sql::sqlite;

/// Why a live file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file is locked or is being replaced. Try again.
    #[error("the file is busy")]
    Busy,
    /// A frame is not what the wal-index says.
    #[error("frame {0} of the write-ahead log is corrupt or was overwritten")]
    Frame(u32),
    /// SQLite failed.
    #[error("SQLite error; {}", sqlite::advice(.0))]
    Engine(#[source] rusqlite::Error),
    /// The operating system failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<rusqlite::Error> for ReadError {
    fn from(error: rusqlite::Error) -> ReadError {
        if sqlite::is_busy(&error) { ReadError::Busy } else { ReadError::Engine(error) }
    }
}
