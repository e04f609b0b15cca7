//! How far a data directory has written to one backup location.
//!
//! It is recorded before the location is changed, and is in no backup. So a directory whose position is behind the
//! location's is a clone, and another copy has gone on without it.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use seawall_net::file::sync_dir;
use serde::{Deserialize, Serialize};

use super::Note;
use crate::format::{decode_document, encode_document};
use crate::{Error, STATE_DIR};

/// One sector, overwritten in place: that is atomic, and needs no free space.
const FILE_BYTES: usize = 512;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Position {
    /// Of the directory's latest series; 0 if it has none.
    pub(super) sequence: u64,
    pub(super) checkpoint: u64,
    /// Of the claim. They set an idle original apart from its clone.
    pub(super) renewals: u64,
    /// A series that the directory has asked for, with an unknown outcome.
    pub(super) requested: Option<String>,
}

impl Position {
    /// The position of `data` in the location that has `note`.
    pub(super) fn read(data: &Path, note: &Note) -> Result<Position, Error> {
        let path = path(data, note);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            bytes => bytes.map_err(Error::file("read", &path))?,
        };
        let position: Position = decode_document("", bytes.trim_ascii_end()).unwrap_or_default();
        let was_granted = position.requested.as_ref() == Some(&note.series);
        Ok(if was_granted { Position::start_of(note) } else { position })
    }

    pub(super) fn start_of(note: &Note) -> Position {
        Position { sequence: note.sequence, ..Position::default() }
    }

    /// `archived` is the last checkpoint that the location has of the series in `note`.
    pub(super) fn is_behind(&self, note: &Note, archived: u64) -> bool {
        if self.sequence != note.sequence {
            return self.sequence < note.sequence;
        }
        self.checkpoint < archived || self.renewals < note.renewals
    }
}

/// The locked file. Of the processes on one data directory, only the one that has it may begin a series.
pub(super) struct PositionFile {
    path: PathBuf,
    file: File,
    position: Mutex<Position>,
}

impl PositionFile {
    /// `None` if another process has it.
    pub(super) fn lock(data: &Path, note: &Note) -> Result<Option<PositionFile>, Error> {
        let path = path(data, note);
        let failed = Error::file("lock", &path);
        let file = File::options().create(true).write(true).truncate(false).open(&path).map_err(&failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        for directory in [&data.join(STATE_DIR), data] {
            sync_dir(directory).map_err(&failed)?;
        }
        Ok(Some(PositionFile { path, file, position: Mutex::new(Position::read(data, note)?) }))
    }

    pub(super) fn get(&self) -> Position {
        self.position.lock().clone()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Position)) -> Result<(), Error> {
        let mut position = self.position.lock();
        change(&mut position);
        let mut bytes = encode_document(&*position);
        bytes.resize(FILE_BYTES, b' ');
        self.file.write_all_at(&bytes, 0).map_err(Error::file("write", &self.path))
    }

    pub(super) fn sync(&self) -> Result<(), Error> {
        self.file.sync_data().map_err(Error::file("write", &self.path))
    }
}

impl Drop for PositionFile {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is being started shares the descriptor.
        drop(self.file.unlock());
    }
}

fn path(data: &Path, note: &Note) -> PathBuf {
    data.join(STATE_DIR).join(format!("position-{:016x}", note.location))
}
