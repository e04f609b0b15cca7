//! Deletes expired events and idempotency keys, a bounded number of rows at a time, between group commits.
//!
//! Age comes from the wall-clock timestamp in each row. Events are deleted only from the front of the stream,
//! so `trimmed` marks exactly what is missing. If the wall clock steps back, some rows are kept longer.

use rusqlite::{Connection, OptionalExtension, params};
use seawall_policy::Wall;

use crate::limits;
use crate::sql::statements;
use crate::types::Epoch;

/// Runs one step and returns the number of rows deleted. Takes the write lock only if there is work, and
/// tries only once: another process can do the work instead.
pub(crate) fn step(connection: &Connection, epoch: Epoch, wall: Wall) -> rusqlite::Result<usize> {
    let cutoffs = Cutoffs::at(wall);
    if !is_needed(connection, &cutoffs)? {
        return Ok(0);
    }
    connection.execute_batch("BEGIN IMMEDIATE")?;
    let result = delete(connection, epoch, &cutoffs).and_then(|rows| {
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
}

impl Cutoffs {
    pub(crate) fn at(wall: Wall) -> Cutoffs {
        let before = |retention: std::time::Duration| wall.0.saturating_sub(retention.as_millis() as i64);
        Cutoffs {
            keys: before(limits::IDEMPOTENCY_KEPT),
            consumed_events: before(limits::LOG_KEPT_MIN),
            any_events: before(limits::LOG_KEPT_MAX),
        }
    }

    /// Whether the event at `seq`, written at time `at`, may be deleted when the slowest cursor is at
    /// `min_cursor`.
    pub(crate) fn is_expired(&self, (seq, at): (i64, i64), min_cursor: i64) -> bool {
        at < self.any_events || (at < self.consumed_events && seq <= min_cursor)
    }
}

fn is_needed(connection: &Connection, cutoffs: &Cutoffs) -> rusqlite::Result<bool> {
    Ok(last_expired_event(connection, cutoffs)?.is_some()
        || connection.prepare_cached(statements::HAS_EXPIRED_KEY.text)?.exists([cutoffs.keys])?)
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
    let keys = connection
        .prepare_cached(statements::DELETE_KEYS.text)?
        .execute(params![cutoffs.keys, limits::HOUSEKEEPING_ROWS_MAX as i64])?;
    Ok(events + keys)
}
