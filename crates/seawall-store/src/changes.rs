//! The change stream: reads a shard's events and wakes its followers.
//!
//! Local commits wake followers immediately. Commits by other processes are detected by polling every
//! [`limits::WATCH_EVERY`]: `PRAGMA data_version` (a counter in shared memory) on SQLite, the newest position
//! on PostgreSQL. NOTIFY is not used because it serializes all commits on one lock. The polling thread sleeps
//! while there are no subscribers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rusqlite::Connection;

use crate::limits;
use crate::moving::forward;
use crate::reader::ReadError;
use crate::shard::Core;
use crate::sql::sqlite::{self, Failure};
use crate::sql::{postgres, statements};
use crate::types::{Event, Position};

/// Why the change stream could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    /// Some events after the requested position were deleted. Rebuild the derived state, then resume from a
    /// position read before the rebuild.
    #[error("changes before position {} have been deleted", oldest.0)]
    TooOld {
        /// The oldest position to resume from.
        oldest: Position,
    },
    /// The read itself failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// The newest committed position in the current snapshot.
pub(crate) fn newest(connection: &Connection) -> rusqlite::Result<Position> {
    connection
        .prepare_cached(statements::NEWEST.text)?
        .query_row([], |row| row.get::<_, i64>(0))
        .map(|seq| Position(seq as u64))
}

/// The events after `from`.
pub(crate) fn after(
    connection: &Connection,
    from: Position,
    max: usize,
) -> Result<Result<Vec<(Position, Event)>, ChangesError>, Failure> {
    let trimmed: i64 =
        connection.prepare_cached(statements::TRIMMED.text)?.query_row([], |row| row.get(0))?;
    let oldest = Position(trimmed as u64);
    if from < oldest {
        return Ok(Err(ChangesError::TooOld { oldest }));
    }
    let mut statement = connection.prepare_cached(statements::EVENTS_AFTER.text)?;
    let mut rows = statement.query([from.to_sql(), max.min(limits::ROWS_MAX) as i64])?;
    let mut events = Vec::new();
    let mut bytes_left = limits::ROWS_BYTES_MAX;
    while let Some(row) = rows.next()? {
        let event = Event { topic: row.get(1)?, key: row.get(2)?, body: row.get(3)?, numbers: None };
        // One event is far smaller than the byte limit, so at least one always fits.
        let Some(remaining) = bytes_left.checked_sub(event.size()) else { break };
        bytes_left = remaining;
        events.push((Position(row.get::<_, i64>(0)? as u64), event));
    }
    Ok(Ok(events))
}

/// Polls for other processes' commits while there are subscribers, until the shard is closed.
pub(crate) fn watch(core: &Core, mut poll: impl FnMut() -> Result<(), String>) {
    while !core.closed.load(Ordering::Acquire) {
        if core.newest.receiver_count() == 0 {
            std::thread::park();
            continue;
        }
        if let Err(error) = poll() {
            // Debug level only: the next poll is in 20 ms, and reads report a failing engine.
            tracing::debug!(shard = core.name, error, "cannot poll for changes");
        }
        std::thread::park_timeout(limits::WATCH_EVERY);
    }
}

/// Polls a SQLite file's commit counter, or the server that its shard has moved to.
pub(crate) struct Watcher {
    core: Arc<Core>,
    connection: Connection,
    last_version: Option<i64>,
    remote: Option<postgres::ReadConnection>,
}

impl Watcher {
    pub(crate) fn open(core: &Arc<Core>, path: &Path) -> rusqlite::Result<Watcher> {
        let connection = sqlite::connect(path, false)?;
        sqlite::configure_reader(&connection)?;
        Ok(Watcher { core: core.clone(), connection, last_version: None, remote: None })
    }

    pub(crate) fn run(mut self) {
        let core = self.core.clone();
        watch(&core, || {
            if let Some(remote) = &mut self.remote {
                let result = postgres::poll(&core, remote);
                if result.is_err() && remote.should_return_to_file() {
                    self.remote = None;
                }
                return result;
            }
            let result = self.poll().map_err(|error| error.to_string());
            if result.is_err()
                && let Ok(Some(location)) = forward::moved_to(&self.connection)
            {
                self.remote = Some(postgres::ReadConnection::new(&core, &location));
            }
            result
        });
    }

    fn poll(&mut self) -> rusqlite::Result<()> {
        let version =
            self.connection.prepare_cached("PRAGMA data_version")?.query_row([], |row| row.get(0))?;
        if self.last_version != Some(version) {
            self.core.advance_to(newest(&self.connection)?);
            self.last_version = Some(version);
        }
        Ok(())
    }
}
