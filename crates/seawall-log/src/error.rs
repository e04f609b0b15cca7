//! Errors of the log, with recovery advice.

use std::io;
use std::path::PathBuf;

use crate::limits;

/// Recovery advice. A member that lost its log must not vote under the identity that acknowledged it.
const ADVICE: &str = "on a cluster member, remove the directory and rejoin as a new member; on a single node, restore a backup";

/// Durable data is corrupt or missing. Never repaired here, because the node may have acknowledged it and
/// must not continue as if it had not.
#[derive(Debug, thiserror::Error)]
#[error("{} is damaged at byte {offset}, record {index}; {}", path.display(), ADVICE)]
pub struct Damaged {
    /// The file.
    pub path: PathBuf,
    /// The offset at which the record starts, or should start.
    pub offset: u64,
    /// The first record that cannot be read.
    pub index: u64,
}

/// Why a log or an atomically replaced file could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// An I/O error.
    #[error("cannot read or write {}", path.display())]
    Disk {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A newer build wrote it.
    #[error(
        "{} has format {found}, this build reads up to {known}; start the newer build",
        path.display()
    )]
    TooNew {
        /// The file.
        path: PathBuf,
        /// The format found.
        found: u16,
        /// The highest format this build reads.
        known: u16,
    },
    /// A file that was created atomically is corrupt.
    #[error("{} is damaged; {}", path.display(), ADVICE)]
    Unreadable {
        /// The file.
        path: PathBuf,
    },
    /// A durable record is corrupt or missing.
    #[error(transparent)]
    Damaged(#[from] Damaged),
}

/// Why a log operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An I/O error. After a failed write or sync the state on disk is unknown, and all further calls return
    /// [`Error::Closed`].
    #[error("cannot read or write {}", path.display())]
    Disk {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A write or sync failed earlier.
    #[error("the log is closed because a write failed; open it again")]
    Closed,
    /// A record exceeds the size limit. Nothing was written.
    #[error("a record has {bytes} bytes; the limit is {}", limits::RECORD_BYTES_MAX)]
    RecordTooLarge {
        /// Its length.
        bytes: usize,
    },
    /// The append exceeds the size limit. Nothing was written.
    #[error(
        "cannot append more than {} bytes at once; split the records into several appends",
        limits::APPEND_BYTES_MAX
    )]
    AppendTooLarge,
    /// The requested record is before the start of the log.
    #[error("the log begins at record {first}")]
    Gone {
        /// The index of the oldest record.
        first: u64,
    },
    /// A record can no longer be read.
    #[error(transparent)]
    Damaged(#[from] Damaged),
}
