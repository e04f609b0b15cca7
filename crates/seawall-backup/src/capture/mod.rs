//! Reads a running data directory as a series of checkpoints, each consistent across all files.

use std::path::Path;
use std::sync::Arc;

use seawall_policy::{Clock, Wall};

use crate::sink::Sink;

/// Follows the changes to a data directory. All methods block.
pub struct Capture {}

/// The whole directory at one checkpoint. It can be written on another thread while the capture advances.
pub struct Snapshot {}

/// Why a capture failed. It cannot continue afterwards.
#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    /// The sink failed.
    #[error(transparent)]
    Sink(std::io::Error),
}

impl Capture {
    /// Starts at a first checkpoint.
    pub fn start(_data: &Path, _clock: Arc<dyn Clock>) -> Result<(Capture, Snapshot), CaptureError> {
        unimplemented!()
    }

    /// Takes a checkpoint, writes the changes since the previous one (nothing, if there are none), and returns its
    /// time: the checkpoint has no commit that began later.
    pub fn advance(&mut self, _sink: &mut dyn Sink) -> Result<Wall, CaptureError> {
        unimplemented!()
    }

    /// Like [`Capture::advance`], and also returns a snapshot of the same checkpoint.
    pub fn advance_with_snapshot(&mut self, _sink: &mut dyn Sink) -> Result<Snapshot, CaptureError> {
        unimplemented!()
    }
}

impl Snapshot {
    /// The time of its checkpoint.
    pub fn time(&self) -> Wall {
        unimplemented!()
    }

    /// About how many bytes it will write.
    pub fn size(&self) -> u64 {
        unimplemented!()
    }

    /// Writes all files.
    pub fn write(self, _sink: &mut dyn Sink) -> Result<(), CaptureError> {
        unimplemented!()
    }
}
