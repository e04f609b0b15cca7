//! The gateway's write-ahead journal: every entry is written here before it is sent to any client. With
//! PostgreSQL it is in the `database` module. The rest of this module is the journal in files, which SQLite uses.
//!
//! ```text
//! <root>/gateway-<id>/lock              held while the gateway runs
//!                     00000001.journal  header | checkpoints of all sessions | entries …
//!                     00000002.journal  …
//! ```
//!
//! ## Guarantees
//!
//! Another process can send `s + 1` to a client that received sequence number `s`, because the entries behind
//! both are here. Each batch takes one `write` and is never synced: the journal protects against a process
//! crash, which leaves the page cache intact. A machine crash can lose part of it, so each segment records
//! the boot id and is rejected after a reboot. Messages remain available from the history.
//!
//! ## Torn writes and corruption
//!
//! After a crash, a prefix of the appended bytes survives. A truncated last record is a batch that was being
//! written and was never sent, so it is ignored. Any other inconsistency (a bad checksum, a gap in LSNs, a
//! missing segment) would make replayed sequence numbers unreliable, so the whole journal is rejected.
//!
//! ## Segments
//!
//! Each segment starts with a checkpoint of every session, so a reader needs only the segments from the
//! lowest checkpointed LSN on. A segment that no checkpoint needs is still kept for [`Options::retention`],
//! because a reader may be using it.

mod contents;
pub(super) mod database;
mod format;
mod reader;
mod sweep;
mod writer;

use std::io;
use std::path::{Path, PathBuf};

pub(super) use contents::Contents;
pub use format::{RECORD_MAX, VERSION};
pub use reader::{Entries, LoadedJournal, Reader};
pub use sweep::sweep;
pub use writer::{Options, Writer};

/// Why a journal cannot be written or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JournalError {
    /// The directory cannot be created, listed or locked.
    #[error("cannot use the journal directory {}", dir.display())]
    Directory {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the journal in {} is locked by a running process", dir.display())]
    Locked { dir: PathBuf },
    /// A segment cannot be read or written, for example on a full or failing disk.
    #[error("cannot use the journal segment {}", file.display())]
    Segment {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A batch exceeds [`RECORD_MAX`]. Nothing was written.
    #[error("batch of {bytes} bytes exceeds the journal's limit of {RECORD_MAX}")]
    TooLarge { bytes: usize },
    /// Too much is waiting to be committed to the database. Nothing was written.
    #[error("the database is not keeping up with the journal")]
    Behind,
    #[error("{} has format {found}; this build reads up to {VERSION}", file.display())]
    TooNew { file: PathBuf, found: u32 },
    /// Written before the last reboot, so its tail may be missing.
    #[error("{} was written before the last boot", file.display())]
    OtherBoot { file: PathBuf },
    #[error("{} is corrupt at byte {offset}: {reason}", file.display())]
    Corrupt { file: PathBuf, offset: u64, reason: &'static str },
    /// The requested entries have been deleted.
    #[error("the journal in {} begins after entry {after}", dir.display())]
    TooOld {
        dir: PathBuf,
        /// The requested LSN.
        after: u64,
    },
}

/// Buffered bytes at which appends are refused: over a minute at 200 messages/s. Events then wait in the change
/// stream.
const BUFFER_BYTES_MAX: usize = 16 << 20;

/// The directory of a gateway's journal under `root`.
#[must_use]
pub fn dir(root: &Path, gateway: &str) -> PathBuf {
    root.join(format!("{DIR_PREFIX}{gateway}"))
}

const DIR_PREFIX: &str = "gateway-";

/// Reads the kernel's boot id, which changes at each reboot.
pub fn boot_id() -> io::Result<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").map(|id| id.trim().to_owned())
}

#[cfg(test)]
mod tests;
