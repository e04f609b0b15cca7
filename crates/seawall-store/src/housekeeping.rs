//! Deletes expired events and idempotency keys, a bounded number of rows at a time, between group commits.
//!
//! Age comes from the wall-clock timestamp in each row. Events are deleted only from the front of the stream,
//! so `trimmed` marks exactly what is missing. If the wall clock steps back, some rows are kept longer.
//!
//! A wrong clock, here or on the host that wrote a row, makes new rows look old. So a key or an unconsumed event is
//! deleted only once its position has also been known for [`KNOWN_MIN`] of monotonic time.

use std::collections::VecDeque;
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension, params};
use seawall_policy::{Mono, Wall};

use crate::limits;
use crate::sql::statements;
use crate::types::{Epoch, Position};

/// Longer than clients retry, and short enough that a process which restarts every hour still deletes.
const KNOWN_MIN: Duration = Duration::from_secs(10 * 60);
/// The positions of this long share a mark, which limits the marks to a dozen.
const MARK_SPAN: Duration = Duration::from_secs(60);

/// When this process learned of a shard's positions.
#[derive(Default)]
pub(crate) struct Ages {
    /// The end of each recent span, and the newest position in it.
    marks: VecDeque<(Mono, Position)>,
    /// The newest position that has been known for [`KNOWN_MIN`].
    old: Option<Position>,
}

impl Ages {
    pub(crate) fn record(&mut self, now: Mono, newest: Position) {
        match self.marks.back_mut() {
            Some((end, position)) if now < *end => *position = newest,
            _ => self.marks.push_back((now + MARK_SPAN, newest)),
        }
        while self.marks.front().is_some_and(|(end, _)| *end + KNOWN_MIN <= now) {
            self.old = self.marks.pop_front().map(|(_, position)| position);
        }
    }

    fn last_old(&self) -> i64 {
        // A shard that was not written since it was opened has no known position, and only old rows.
        let is_unwritten = self.marks.back().is_some_and(|(_, newest)| *newest == Position(0));
        self.old.map_or(0, |old| if is_unwritten { i64::MAX } else { old.0.cast_signed() })
    }
}

/// Runs one step and returns the number of rows deleted. Takes the write lock only if there is work, and
/// tries only once: another process can do the work instead.
pub(crate) fn step(connection: &Connection, epoch: Epoch, cutoffs: &Cutoffs) -> rusqlite::Result<usize> {
    if !is_needed(connection, cutoffs)? {
        return Ok(0);
    }
    connection.execute_batch("BEGIN IMMEDIATE")?;
    let result = delete(connection, epoch, cutoffs).and_then(|rows| {
        connection.execute_batch("COMMIT")?;
        Ok(rows)
    });
    if !connection.is_autocommit() {
        connection.execute_batch("ROLLBACK")?;
    }
    result
}

/// Rows written before these times may be deleted.
pub(crate) struct Cutoffs {
    pub(crate) keys: i64,
    consumed_events: i64,
    any_events: i64,
    /// Keys and unconsumed events after this position stay, whatever their time.
    pub(crate) position: i64,
}

impl Cutoffs {
    pub(crate) fn at(wall: Wall, ages: &Ages) -> Cutoffs {
        let before = |retention: Duration| wall.0.saturating_sub(retention.as_millis() as i64);
        Cutoffs {
            keys: before(limits::IDEMPOTENCY_KEPT),
            consumed_events: before(limits::LOG_KEPT_MIN),
            any_events: before(limits::LOG_KEPT_MAX),
            position: ages.last_old(),
        }
    }

    /// Whether the event at `seq`, written at time `at`, may be deleted when the slowest cursor is at
    /// `min_cursor`.
    pub(crate) fn is_expired(&self, (seq, at): (i64, i64), min_cursor: i64) -> bool {
        (at < self.any_events && seq <= self.position) || (at < self.consumed_events && seq <= min_cursor)
    }
}

fn is_needed(connection: &Connection, cutoffs: &Cutoffs) -> rusqlite::Result<bool> {
    Ok(last_expired_event(connection, cutoffs)?.is_some()
        || connection
            .prepare_cached(statements::HAS_EXPIRED_KEY.text)?
            .exists([cutoffs.keys, cutoffs.position])?)
}

/// The last event of the expired prefix of the stream.
fn last_expired_event(connection: &Connection, cutoffs: &Cutoffs) -> rusqlite::Result<Option<i64>> {
    let min_cursor: i64 = connection
        .prepare_cached(statements::MIN_CURSOR.text)?
        .query_row([], |row| row.get::<_, Option<i64>>(0))?
        .unwrap_or(i64::MAX);
    let mut first = connection.prepare_cached(statements::OLDEST_EVENTS.text)?;
    let mut rows = first.query([limits::HOUSEKEEPING_ROWS_MAX as i64])?;
    let mut last = None;
    while let Some(row) = rows.next()? {
        let (seq, at): (i64, i64) = (row.get(0)?, row.get(1)?);
        if !cutoffs.is_expired((seq, at), min_cursor) {
            break;
        }
        last = Some(seq);
    }
    Ok(last)
}

fn delete(connection: &Connection, epoch: Epoch, cutoffs: &Cutoffs) -> rusqlite::Result<usize> {
    let last = last_expired_event(connection, cutoffs)?;
    let epoch_matched = connection
        .prepare_cached(statements::TRIM.text)?
        .query_row(params![last.unwrap_or(0), epoch.to_sql()], |_| Ok(()))
        .optional()?;
    if epoch_matched.is_none() {
        return Ok(0);
    }
    let events = connection.prepare_cached(statements::DELETE_EVENTS.text)?.execute([last.unwrap_or(0)])?;
    let keys = connection.prepare_cached(statements::DELETE_KEYS.text)?.execute(params![
        cutoffs.keys,
        limits::HOUSEKEEPING_ROWS_MAX as i64,
        cutoffs.position
    ])?;
    Ok(events + keys)
}
