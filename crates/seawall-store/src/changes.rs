//! Following a shard: what was told, and when to look.
//!
//! Own commits wake followers at once. Another process's commits are noticed by looking every
//! [`limits::WATCH_EVERY`]: in a file at `PRAGMA data_version`, one counter in shared memory, on a server at the
//! newest position. (A server could tell by NOTIFY, but that makes all its commits queue for one lock.) The thread
//! that looks sleeps while nobody watches.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rusqlite::Connection;

use crate::limits;
use crate::moving::forward;
use crate::reader::ReadError;
use crate::shard::Core;
use crate::sql::sqlite::{self, Failure};
use crate::sql::{own, postgres};
use crate::types::{Event, Position};

/// Why there are no changes to give.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    /// Some events after the position asked for are deleted: rebuild what was derived from them, then
    /// go on from a position read before the rebuild.
    #[error("changes are kept from position {} on", oldest.0)]
    TooOld {
        /// The oldest position that can be gone on from.
        oldest: Position,
    },
    /// The read itself failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// The newest committed position, as of the running snapshot.
pub(crate) fn newest(connection: &Connection) -> rusqlite::Result<Position> {
    connection
        .prepare_cached(own::NEWEST.text)?
        .query_row([], |row| row.get::<_, i64>(0))
        .map(|seq| Position(seq as u64))
}

/// The events after `from`.
pub(crate) fn after(
    connection: &Connection,
    from: Position,
    max: usize,
) -> Result<Result<Vec<(Position, Event)>, ChangesError>, Failure> {
    let trimmed: i64 = connection.prepare_cached(own::TRIMMED.text)?.query_row([], |row| row.get(0))?;
    let oldest = Position(trimmed as u64);
    if from < oldest {
        return Ok(Err(ChangesError::TooOld { oldest }));
    }
    let mut statement = connection.prepare_cached(own::AFTER.text)?;
    let mut rows = statement.query([from.to_sql(), max.min(limits::ROWS_MAX) as i64])?;
    let mut events = Vec::new();
    let mut room = limits::ROWS_BYTES_MAX;
    while let Some(row) = rows.next()? {
        let event = Event { topic: row.get(1)?, key: row.get(2)?, body: row.get(3)?, numbers: None };
        // One event is far smaller than the room, so there is always at least one.
        let Some(left) = room.checked_sub(event.size()) else { break };
        room = left;
        events.push((Position(row.get::<_, i64>(0)? as u64), event));
    }
    Ok(Ok(events))
}

/// Looks for other processes' commits while somebody watches, until the shard is closed.
pub(crate) fn watch(core: &Core, mut look: impl FnMut() -> Result<(), String>) {
    while !core.closed.load(Ordering::Acquire) {
        if core.newest.receiver_count() == 0 {
            std::thread::park();
            continue;
        }
        if let Err(error) = look() {
            // Not worth more: the next look is 20 ms away, and reads report a failing engine.
            tracing::debug!(shard = core.name, error, "could not look for changes");
        }
        std::thread::park_timeout(limits::WATCH_EVERY);
    }
}

/// Looks at a file's counter of commits, or at the server its shard has moved to.
pub(crate) struct Watcher {
    core: Arc<Core>,
    connection: Connection,
    seen: Option<i64>,
    there: Option<postgres::Reading>,
}

impl Watcher {
    pub(crate) fn open(core: &Arc<Core>, path: &Path) -> rusqlite::Result<Watcher> {
        let connection = sqlite::connect(path, false)?;
        sqlite::configure_reader(&connection)?;
        Ok(Watcher { core: core.clone(), connection, seen: None, there: None })
    }

    pub(crate) fn run(mut self) {
        let core = self.core.clone();
        watch(&core, || {
            if let Some(there) = &mut self.there {
                let looked = postgres::look(&core, there);
                if looked.is_err() && there.leads_back() {
                    self.there = None;
                }
                return looked;
            }
            let looked = self.look().map_err(|error| error.to_string());
            if looked.is_err()
                && let Ok(Some(place)) = forward::of(&self.connection)
            {
                self.there = Some(postgres::Reading::new(&core, &place));
            }
            looked
        });
    }

    fn look(&mut self) -> rusqlite::Result<()> {
        let version =
            self.connection.prepare_cached("PRAGMA data_version")?.query_row([], |row| row.get(0))?;
        if self.seen != Some(version) {
            self.core.moved_to(newest(&self.connection)?);
            self.seen = Some(version);
        }
        Ok(())
    }
}
