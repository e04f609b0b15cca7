//! The change stream: reads a shard's events and wakes its followers.
//!
//! Local commits wake followers immediately. On SQLite, commits by other processes are detected by polling
//! `PRAGMA data_version` (a counter in shared memory) every [`limits::WATCH_EVERY`], on a thread that sleeps
//! while there are no subscribers. On PostgreSQL, `postgres::monitor` detects them for all shards at once.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rusqlite::Connection;
use seawall_policy::Mono;

use crate::history;
use crate::layout::address;
use crate::limits;
use crate::read_request::{ChangesError, ReadError};
use crate::shard::Shard;
use crate::shard_core::Core;
use crate::sql::sqlite::{self, Failure};
use crate::sql::{postgres, statements};
use crate::types::{Event, Freshness, Position, ReadResponse, Sql};

/// How many positions [`Shard::changes_of`] looks back. Events have no index by key, so it scans them all.
const SCAN_MAX: u64 = 4096;
/// The most events that it returns.
const KEY_EVENTS_MAX: usize = 64;

const EVENTS_OF_KEYS: Sql = Sql {
    name: "changes of some keys",
    text: "SELECT s.trimmed, l.topic, l.key, l.body FROM sw_shard AS s
           LEFT JOIN sw_log AS l ON l.seq > $1 AND l.seq <= $2 AND l.key >= $3 AND l.key < $4
           ORDER BY l.seq LIMIT $5",
};

impl Shard {
    /// The position that [`Shard::changed`] last reported. Unlike a new subscription, this causes no poll.
    #[must_use]
    pub fn newest_known(&self) -> Position {
        *self.running.core.newest.borrow()
    }

    /// A time before which [`Shard::changed`] has reported every commit: when the last successful poll began.
    #[must_use]
    pub fn last_polled_at(&self) -> Mono {
        Mono(self.running.core.newest_as_of.load(Ordering::Acquire))
    }

    /// All events after `from` whose key is in `keys`, including every one that any process has acknowledged by now. It
    /// takes one read on the primary, and tells whether something that was read at `from` is still current.
    ///
    /// `None` means unknown: `from` is thousands of positions back or no longer retained, or dozens of events match.
    pub async fn changes_of(
        &self,
        keys: Range<&[u8]>,
        from: Position,
    ) -> Result<Option<ReadResponse<Vec<Event>>>, ReadError> {
        self.changes_of_at(Freshness::Primary, keys, from).await
    }

    /// Like [`Shard::changes_of`], with the events that a read at `freshness` includes.
    pub async fn changes_of_at(
        &self,
        freshness: Freshness,
        keys: Range<&[u8]>,
        from: Position,
    ) -> Result<Option<ReadResponse<Vec<Event>>>, ReadError> {
        let last = Position(from.0.saturating_add(SCAN_MAX));
        let mut args = vec![from.to_sql().into(), last.to_sql().into()];
        args.extend([keys.start.to_vec().into(), keys.end.to_vec().into(), (KEY_EVENTS_MAX as i64).into()]);
        let ReadResponse { rows, at } = match self.read(freshness, &EVENTS_OF_KEYS, args).await {
            Err(ReadError::TooMany) => return Ok(None),
            found => found?,
        };
        let is_retained =
            rows.first().is_some_and(|row| row.int(0).is_ok_and(|trimmed| trimmed <= from.to_sql()));
        if !is_retained || !(from..=last).contains(&at) || rows.len() == KEY_EVENTS_MAX {
            return Ok(None);
        }
        let events = rows
            .iter()
            .filter(|row| !row.is_null(1))
            .map(|row| Some(Event::new(row.text(1).ok()?, row.blob(2).ok()?, row.blob(3).ok()?.to_vec())));
        Ok(events.collect::<Option<_>>().map(|rows| ReadResponse { rows, at }))
    }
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

/// Polls a SQLite file's commit counter. While its shard has moved, the database's monitor watches it.
pub(crate) struct Watcher {
    core: Arc<Core>,
    connection: Connection,
    last_version: Option<i64>,
    remote: Option<postgres::Watch>,
}

impl Watcher {
    pub(crate) fn open(core: &Arc<Core>, path: &Path) -> rusqlite::Result<Watcher> {
        let connection = sqlite::connect(path, false)?;
        sqlite::configure_reader(&connection)?;
        Ok(Watcher { core: core.clone(), connection, last_version: None, remote: None })
    }

    /// Polls while there are subscribers, until the shard is closed.
    pub(crate) fn run(mut self) {
        while !self.core.closed.load(Ordering::Acquire) {
            if !self.core.is_watched() {
                std::thread::park_timeout(limits::HEARTBEAT_EVERY);
                continue;
            }
            let started = self.core.clock.now();
            if let Err(error) = self.poll() {
                // Debug level only: the next poll is in 20 ms, and reads report a failing engine.
                tracing::debug!(shard = self.core.name, error, "cannot poll for changes");
            } else if self.remote.is_none() && !self.core.is_outdated() {
                self.core.newest_as_of.fetch_max(started.0, Ordering::Release);
            }
            std::thread::park_timeout(limits::WATCH_EVERY);
        }
    }

    fn poll(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        let core = &self.core;
        let version =
            self.connection.prepare_cached("PRAGMA data_version")?.query_row([], |row| row.get(0))?;
        if self.last_version == Some(version) {
            return Ok(());
        }
        match newest(&self.connection) {
            Ok(position) => {
                self.remote = None;
                if core.check_history(history::in_file(&self.connection)?) {
                    core.advance_to(position);
                }
            }
            Err(error) => {
                let Ok(Some(location)) = address::moved_to(&self.connection) else {
                    if crate::sql::schema::is_retired(&self.connection) {
                        core.record_retired();
                    }
                    return Err(error.into());
                };
                if core.is_read_only {
                    core.record_retired();
                    return Ok(());
                }
                let watch = core.databases.get(&location.server, core.set).watch(core, &location.schema)?;
                self.remote.insert(watch).poll_now();
            }
        }
        self.last_version = Some(version);
        Ok(())
    }
}
