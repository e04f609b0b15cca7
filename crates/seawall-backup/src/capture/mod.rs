//! Reads a running data directory as a series of checkpoints, each consistent across all files.
//!
//! A checkpoint is a state that the directory really passed through, and taking one locks no writer out
//! (`checkpoint`). SQLite files are sent as the pages that changed ([`seawall_store::archive`]), other files whole or
//! by their new tail (`plain`). `listing` decides which files are part of a backup.
//!
//! ## What writers notice
//!
//! A thread of the capture runs the SQLite files' WAL checkpoints in the writers' place (`background`), and keeps each
//! WAL near 32 MiB however rarely the capture advances. A WAL cannot be reset while its pages are being sent. If it
//! grows by [`Limits::wal_growth_max`] in that time, the unsent pages are copied to a temporary file (`outgoing`). So
//! however slow a sink is, a WAL exceeds that limit only by what is written during a local copy.

mod background;
mod checkpoint;
mod deferred;
mod listing;
mod outgoing;
mod plain;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall_policy::{Clock, Wall};
use seawall_store::archive::ReadError;

use crate::sink::Sink;
use background::Background;
use checkpoint::{Checkpoint, Checkpoints, Update};
pub use deferred::CanWait;

/// Follows the changes to a data directory. All methods block.
///
/// One capture per directory follows the SQLite files without gaps. While it exists, another sends a whole file again
/// whenever that file's WAL was reset. So drop a capture that is only needed for its first snapshot.
pub struct Capture {
    clock: Arc<dyn Clock>,
    checkpoints: Checkpoints,
    background: Arc<Background>,
    has_failed: bool,
}

/// The whole directory at one checkpoint. It can be written on another thread while the capture advances, and after
/// the capture was dropped.
pub struct Snapshot {
    time: Wall,
    files: Vec<Update>,
    _background: Arc<Background>,
}

/// Bounds on the disk space that a slow sink costs.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Bytes by which a WAL may grow while it waits for a sink.
    pub wal_growth_max: u64,
    /// Bytes that a temporary copy must leave free on the data directory's disk.
    pub free_space_min: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { wal_growth_max: 256 << 20, free_space_min: 512 << 20 }
    }
}

/// Why a capture failed. It cannot continue afterwards.
#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    /// The sink failed.
    #[error(transparent)]
    Sink(io::Error),
    /// A file or directory cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: ReadError,
    },
    /// The sink fell behind the writers, and the pages that it still needed could not be set aside.
    #[error("the backup is slower than the writes to {}, and a temporary copy failed", path.display())]
    TooSlow {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// No attempt found the directory at rest.
    #[error("{} keeps changing or is locked; move files that are not Seawall's out of the data directory", path.display())]
    Unstable { path: PathBuf },
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    #[error("the capture has failed before")]
    Failed,
}

impl CaptureError {
    /// For `map_err` on the result of reading `path`.
    fn read<E: Into<ReadError>>(path: &Path) -> impl FnOnce(E) -> CaptureError {
        move |source| CaptureError::Read { path: path.to_owned(), source: source.into() }
    }
}

impl Capture {
    /// Starts at a first checkpoint.
    pub fn start(data: &Path, clock: Arc<dyn Clock>) -> Result<(Capture, Snapshot), CaptureError> {
        Capture::start_with(data, clock, Limits::default())
    }

    /// Like [`Capture::start`], with other limits.
    pub fn start_with(
        data: &Path,
        clock: Arc<dyn Clock>,
        limits: Limits,
    ) -> Result<(Capture, Snapshot), CaptureError> {
        let background = Arc::new(Background::start(data, limits)?);
        let mut capture =
            Capture { clock, checkpoints: Checkpoints::new(data), background, has_failed: false };
        let Checkpoint { time, all, .. } =
            capture.checkpoints.take(&capture.background, &*capture.clock, true)?;
        let snapshot = Snapshot { time, files: all, _background: capture.background.clone() };
        Ok((capture, snapshot))
    }

    /// From now on, the log records that `can_wait` accepts are written only with another change.
    pub fn defer(&mut self, can_wait: CanWait) {
        self.checkpoints.deferred.can_wait = Some(can_wait);
    }

    /// Takes a checkpoint, writes the changes since the previous one (nothing, if there are none), and returns its
    /// time: the checkpoint has no commit that began later.
    pub fn advance(&mut self, sink: &mut dyn Sink) -> Result<Wall, CaptureError> {
        self.send_changes(sink, false).map(|snapshot| snapshot.time)
    }

    /// Like [`Capture::advance`], and also returns a snapshot of the same checkpoint.
    pub fn advance_with_snapshot(&mut self, sink: &mut dyn Sink) -> Result<Snapshot, CaptureError> {
        self.send_changes(sink, true)
    }

    fn send_changes(&mut self, sink: &mut dyn Sink, wants_all: bool) -> Result<Snapshot, CaptureError> {
        // Changes that were taken but not sent would be missing from every later checkpoint.
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(CaptureError::Failed);
        }
        let Checkpoint { time, changes, all } =
            self.checkpoints.take(&self.background, &*self.clock, wants_all)?;
        send(changes, sink)?;
        self.has_failed = false;
        Ok(Snapshot { time, files: all, _background: self.background.clone() })
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.background.stop_following();
    }
}

impl Snapshot {
    /// The time of its checkpoint.
    pub fn time(&self) -> Wall {
        self.time
    }

    /// About how many bytes it will write.
    pub fn size(&self) -> u64 {
        self.files.iter().map(Update::file_len).sum()
    }

    /// Writes all files.
    pub fn write(self, sink: &mut dyn Sink) -> Result<(), CaptureError> {
        send(self.files, sink)
    }
}

fn send(updates: Vec<Update>, sink: &mut dyn Sink) -> Result<(), CaptureError> {
    let mut buffer = Vec::new();
    updates.into_iter().try_for_each(|update| update.send(sink, &mut buffer))
}
