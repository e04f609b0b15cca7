//! Keeps most of each WAL checkpoint off the writer's thread.
//!
//! SQLite's automatic checkpoint runs inside a COMMIT. Copying 16 MiB of scattered pages and syncing them stalls every
//! write for tens of milliseconds, about twice a second under load. A checkpoint beside a busy writer never catches
//! up, however, and only a complete one lets the WAL start over. So another thread copies the bulk, and the writer
//! then copies the few frames that it added meanwhile.
//!
//! Smaller and more frequent checkpoints would shorten the stalls further, but write hot pages many times. With one
//! per 128 frames, the disk gets up to three times the requests, and a single writer is a fifth slower.

use std::error::Error;
use std::path::Path;
use std::thread::{self, JoinHandle};

use rusqlite::Connection;

use super::{configure, connect};
use crate::archive::descriptors;
use crate::limits;

/// The most frames that the writer copies itself: 1 MiB.
const REMAINDER_FRAMES: i64 = 256;

/// The writer's automatic checkpoint, for when the other thread cannot keep up or cannot run: 64 MiB.
pub(super) const AUTOMATIC_FRAMES: i64 = 4 * limits::CHECKPOINT_PAGES;

/// Dropping it waits for a running checkpoint, so that the file is closed afterwards.
#[derive(Default)]
pub(super) struct Checkpointer {
    thread: Option<JoinHandle<()>>,
    /// The WAL size for the next attempt, in case a long reader has kept the last one from copying.
    retry_frames: i64,
}

impl Checkpointer {
    /// Call it after each commit. Failures are only logged: the WAL keeps the frames, and a commit reports a bad disk.
    pub(super) fn after_commit(&mut self, writer: &Connection, path: &Path) {
        if let Err(error) = self.step(writer, path) {
            log_failure(path, &*error);
        }
    }

    fn step(&mut self, writer: &Connection, path: &Path) -> Result<(), Box<dyn Error>> {
        if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return Ok(());
        }
        let (frames, copied) = checkpoint(writer, "PRAGMA wal_checkpoint(NOOP)")?;
        if frames < limits::CHECKPOINT_PAGES {
            self.retry_frames = 0;
        } else if frames - copied <= REMAINDER_FRAMES {
            checkpoint(writer, "PRAGMA wal_checkpoint(PASSIVE)")?;
        } else if frames >= self.retry_frames {
            self.retry_frames = frames + REMAINDER_FRAMES;
            let path = path.to_owned();
            let run = move || copy_and_sync(&path).unwrap_or_else(|error| log_failure(&path, &*error));
            self.thread = Some(thread::Builder::new().name("store-checkpoint".to_owned()).spawn(run)?);
        }
        Ok(())
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn copy_and_sync(path: &Path) -> Result<(), Box<dyn Error>> {
    let connection = connect(path, false)?;
    configure(&connection)?;
    checkpoint(&connection, "PRAGMA wal_checkpoint(PASSIVE)")?;
    // SQLite syncs the file only in a checkpoint that reaches the last frame, which would leave that to the writer.
    Ok(descriptors::keep(path)?.sync_data()?)
}

/// Returns the number of frames in the WAL, and of those that have been copied.
fn checkpoint(connection: &Connection, pragma: &str) -> rusqlite::Result<(i64, i64)> {
    connection.prepare_cached(pragma)?.query_row([], |row| Ok((row.get(1)?, row.get(2)?)))
}

fn log_failure(path: &Path, error: &dyn Error) {
    tracing::debug!(path = %path.display(), %error, "cannot checkpoint the write-ahead log");
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Writer {
        checkpointer: Checkpointer,
        connection: Connection,
        file: tempfile::NamedTempFile,
        _dir: tempfile::TempDir,
    }

    impl Writer {
        fn new() -> Writer {
            let dir = tempfile::tempdir().unwrap();
            let file = tempfile::NamedTempFile::new_in(&dir).unwrap();
            let connection = connect(file.path(), true).unwrap();
            let setup = "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 0;
                         CREATE TABLE t (v)";
            connection.execute_batch(setup).unwrap();
            Writer { checkpointer: Checkpointer::default(), connection, file, _dir: dir }
        }

        /// Adds about `pages` frames, and returns the WAL's counts after the checkpointer's step.
        fn commit(&mut self, pages: i64) -> (i64, i64) {
            self.connection.execute("INSERT INTO t VALUES (zeroblob(4096 * $1))", [pages]).unwrap();
            self.checkpointer.after_commit(&self.connection, self.file.path());
            checkpoint(&self.connection, "PRAGMA wal_checkpoint(NOOP)").unwrap()
        }

        /// Whether a thread was started.
        fn join(&mut self) -> bool {
            self.checkpointer.thread.take().map(|thread| thread.join().unwrap()).is_some()
        }
    }

    #[test]
    fn thread_copies_the_bulk_and_the_writer_the_rest() {
        let mut writer = Writer::new();
        assert_eq!((writer.commit(limits::CHECKPOINT_PAGES - 100).1, writer.join()), (0, false));
        // A reader makes the thread stop short of the last frames, as a busy writer does.
        let reader = connect(writer.file.path(), false).unwrap();
        reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
        writer.commit(200);
        assert!(writer.join());
        drop(reader);
        let (frames, copied) = writer.commit(1);
        assert!(frames > limits::CHECKPOINT_PAGES && copied == frames && !writer.join(), "{frames} {copied}");
        assert!(writer.commit(1).0 < 10, "the WAL did not start over");
    }

    #[test]
    fn long_reader_does_not_cause_an_attempt_per_commit() {
        let mut writer = Writer::new();
        let reader = connect(writer.file.path(), false).unwrap();
        reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap();
        for (pages, is_attempted) in [(limits::CHECKPOINT_PAGES, true), (1, false), (REMAINDER_FRAMES, true)]
        {
            writer.commit(pages);
            assert_eq!(writer.join(), is_attempted, "{pages}");
        }
    }
}
