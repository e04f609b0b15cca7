//! Applies one batch inside a group's SQLite transaction.
//!
//! A SAVEPOINT around each batch lets a failing one roll back alone. The idempotency key is checked first, so
//! that a retry of a committed batch gets its result even if its owner has since been fenced. The owner's
//! epoch, the statements and the events follow. The writer sends the replies, after COMMIT.
//! `hk` is the shard-key hash.

use std::borrow::Cow;

use rusqlite::{Connection, OptionalExtension, params};
use seawall_policy::Wall;

use super::{Failure, ResultBudget, codec, fence, sqlite, statements};
use crate::types::{Batch, Event, Expect, IdempotencyKey, Position, RejectReason, WriteOutcome};
use crate::value::{Rows, Value};

/// How a batch failed: alone, or aborting the transaction.
enum BatchError {
    Rejected(RejectReason),
    Aborted(rusqlite::Error),
}

impl From<rusqlite::Error> for BatchError {
    fn from(error: rusqlite::Error) -> BatchError {
        BatchError::Aborted(error)
    }
}

impl From<RejectReason> for BatchError {
    fn from(reason: RejectReason) -> BatchError {
        BatchError::Rejected(reason)
    }
}

/// Applies a batch. Its events take the positions after `before`, which the group has already reserved. An
/// error aborts the whole transaction.
pub(crate) fn apply(
    connection: &Connection,
    batch: &Batch,
    before: Position,
    at: Position,
    wall: Wall,
) -> rusqlite::Result<WriteOutcome> {
    if let Some(key) = &batch.key
        && let Some(outcome) = find_stored_outcome(connection, key)?
    {
        return Ok(outcome);
    }
    connection.prepare_cached("SAVEPOINT batch")?.execute([])?;
    match attempt(connection, batch, before, at, wall) {
        Ok(rows) => {
            connection.prepare_cached("RELEASE batch")?.execute([])?;
            Ok(WriteOutcome::Committed { at, rows, again: false })
        }
        Err(BatchError::Rejected(reason)) => {
            connection.prepare_cached("ROLLBACK TO batch")?.execute([])?;
            connection.prepare_cached("RELEASE batch")?.execute([])?;
            Ok(WriteOutcome::Rejected(reason))
        }
        Err(BatchError::Aborted(error)) => Err(error),
    }
}

fn attempt(
    connection: &Connection,
    batch: &Batch,
    before: Position,
    at: Position,
    wall: Wall,
) -> Result<Vec<Rows>, BatchError> {
    if let Some(owner) = &batch.owned
        && let Err(current) = fence::check_owner(connection, owner)?
    {
        return Err(RejectReason::Fenced { current }.into());
    }
    let mut budget = ResultBudget::new();
    let mut results = Vec::with_capacity(batch.ops.len());
    for (index, op) in batch.ops.iter().enumerate() {
        let (rows, row_count) = match sqlite::run(connection, op.sql, &op.args, &mut budget) {
            Ok(result) => result,
            Err(Failure::Conflict) => return Err(RejectReason::Conflict { op: index }.into()),
            Err(Failure::TooMany) => return Err(RejectReason::TooLarge.into()),
            Err(Failure::Invalid(message)) => return Err(RejectReason::Invalid(message).into()),
            Err(Failure::Engine(error)) => return Err(error.into()),
        };
        if matches!(op.expect, Expect::Rows(n) if n != row_count) {
            return Err(RejectReason::Conflict { op: index }.into());
        }
        results.push(rows);
    }
    insert_events(connection, batch, &results, before, wall)?;
    if let Some(key) = &batch.key {
        store_result(connection, key, at, &results, wall)?;
    }
    Ok(results)
}

fn insert_events(
    connection: &Connection,
    batch: &Batch,
    results: &[Rows],
    before: Position,
    wall: Wall,
) -> rusqlite::Result<()> {
    let mut insert = connection.prepare_cached(statements::INSERT_EVENT.text)?;
    for (seq, event) in (before.0 + 1..).zip(&batch.tell) {
        let body = event_body(event, results);
        insert.execute(params![seq as i64, batch.hk, wall.0, event.topic, event.key, body])?;
    }
    Ok(())
}

/// The event's body, with the requested `numbers` appended.
pub(crate) fn event_body<'a>(event: &'a Event, results: &[Rows]) -> Cow<'a, [u8]> {
    let Some(row) = event.numbers.and_then(|op| results.get(op)?.first()) else {
        return Cow::Borrowed(&event.body);
    };
    let mut body = event.body.clone();
    for value in row.values() {
        if let Value::Int(number) = value {
            body.extend_from_slice(&number.to_le_bytes());
        }
    }
    Cow::Owned(body)
}

/// The stored outcome of an earlier attempt, if any.
fn find_stored_outcome(
    connection: &Connection,
    key: &IdempotencyKey,
) -> rusqlite::Result<Option<WriteOutcome>> {
    let found = connection
        .prepare_cached(statements::FIND_KEY.text)?
        .query_row(params![key.hk, key.key.as_slice()], |row| {
            Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?, row.get::<_, Vec<u8>>(2)?))
        })
        .optional()?;
    Ok(found.map(|(fingerprint, seq, encoded)| replay(key, fingerprint, seq, &encoded)))
}

/// The outcome for a batch whose idempotency key is already stored.
pub(crate) fn replay(key: &IdempotencyKey, fingerprint: i64, seq: i64, encoded: &[u8]) -> WriteOutcome {
    if fingerprint as u64 != key.fingerprint {
        return WriteOutcome::Rejected(RejectReason::KeyReused);
    }
    match codec::decode(encoded) {
        Some(rows) => WriteOutcome::Committed { at: Position(seq as u64), rows, again: true },
        None => WriteOutcome::Rejected(RejectReason::Invalid(
            "cannot decode the result stored with the idempotency key".to_owned(),
        )),
    }
}

fn store_result(
    connection: &Connection,
    key: &IdempotencyKey,
    at: Position,
    results: &[Rows],
    wall: Wall,
) -> rusqlite::Result<()> {
    let (fingerprint, encoded) = (key.fingerprint as i64, codec::encode(results));
    let args = params![key.hk, key.key.as_slice(), fingerprint, at.to_sql(), encoded, wall.0];
    connection.prepare_cached(statements::INSERT_KEY.text)?.execute(args).map(drop)
}
