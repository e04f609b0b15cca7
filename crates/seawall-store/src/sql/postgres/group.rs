//! Group commit on PostgreSQL: one transaction and a few round trips, however many batches there are.
//!
//! ```text
//! BEGIN, allocate positions (checks the fence and locks out other writers), check the server, look up keys
//! all statements of all batches, pipelined
//! insert all events and idempotency results
//! COMMIT
//! ```
//! Each step is sent only after the previous ones succeeded: the server turns the COMMIT of a failed
//! transaction into a ROLLBACK, which drivers report as success.
//!
//! If one batch fails, the statements after it are wasted. The group is then rolled back to a savepoint and
//! bisected until the failing batch is alone. `hk` is the shard-key hash.

use seawall_policy::{Mono, Wall};

use super::session::{Call, Session, StatementResult, call, call_no_args};
use super::transaction::{Abort, BEGIN, ROLLBACK, Uncommitted, first_int};
use super::{Failure, history, values};
use crate::shard::Core;
use crate::sql::group::{event_body, replay};
use crate::sql::{ResultBudget, codec, statements};
use crate::types::{Batch, Epoch, Expect, Position, RejectReason, Sql, WriteOutcome};
use crate::value::{Rows, Value};
use crate::writer::Job;

const SAVEPOINT: Sql = Sql { name: "savepoint", text: "SAVEPOINT part" };
const ROLLBACK_TO_SAVEPOINT: Sql =
    Sql { name: "roll back to the savepoint", text: "ROLLBACK TO SAVEPOINT part" };

/// A batch and its state within the transaction.
struct PendingBatch<'a> {
    batch: &'a Batch,
    /// Its events take the positions after this one, up to `at`.
    before: Position,
    at: Position,
    /// The index and error of the first statement that cannot be sent.
    invalid: Option<(usize, String)>,
    /// Set once the outcome is known.
    outcome: Option<WriteOutcome>,
}

/// Runs a group's transaction up to, but not including, COMMIT.
pub(super) fn apply(
    session: &mut Session,
    core: &Core,
    group: &[Job],
    deadline: Mono,
) -> Result<Uncommitted, Abort> {
    core.metrics.group_batches.observe(group.len() as f64);
    let epoch = Core::max_epoch(group);
    let mut batches = Vec::with_capacity(group.len());
    for job in group {
        let invalid = first_invalid(job.batch());
        let (before, at) = Default::default();
        batches.push(PendingBatch { batch: job.batch(), before, at, invalid, outcome: None });
    }
    let positions = group.iter().filter(|j| j.epoch == epoch).map(|j| j.work.positions()).sum::<u64>();
    let advance = vec![Value::Int(positions as i64), epoch.to_sql().into()];
    let keys: Vec<_> = batches.iter().filter_map(|pending| pending.batch.key.as_ref()).collect();
    let mut calls: Vec<Call<'_>> =
        vec![call_no_args(&BEGIN), call(&statements::ADVANCE, advance), call_no_args(&history::WRITE_STAMP)];
    calls.extend(keys.iter().map(|key| call(&statements::FIND_KEY, vec![key.hk.into(), key.key.into()])));
    let results = loop {
        let results = session.run_all(&calls, deadline)?;
        if history::may_write(session, core, &results[2].rows, deadline)? {
            break results;
        }
    };
    let last = first_int(&results[1].rows);
    let mut results = results.into_iter().skip(3).map(|result| result.rows);
    let Some(last) = last else {
        return Ok((vec![fenced(session, core, deadline)?; group.len()], None));
    };
    let mut next = Position(last as u64 - positions);
    for (job, pending) in group.iter().zip(&mut batches) {
        let stored = pending.batch.key.as_ref().and_then(|key| Some((key, results.next()?.pop()?)));
        if job.epoch != epoch {
            pending.outcome = Some(WriteOutcome::Rejected(RejectReason::Fenced { current: epoch }));
            continue;
        }
        pending.before = next;
        next = Position(next.0 + job.work.positions());
        pending.at = next;
        if let Some((key, row)) = stored {
            let replayed = row.int(0).and_then(|f| Ok(replay(key, f, row.int(1)?, row.blob(2)?)));
            pending.outcome = Some(replayed.map_err(|mismatch| Abort::Failed(mismatch.to_string()))?);
        }
    }
    let mut undecided: Vec<&mut PendingBatch<'_>> =
        batches.iter_mut().filter(|pending| pending.outcome.is_none()).collect();
    attempt(session, &mut undecided, deadline)?;
    record(session, &batches, core.clock.wall(), deadline)?;
    let outcomes = batches.into_iter().map(|pending| pending.outcome.expect("every batch was attempted"));
    Ok((outcomes.collect(), Some(Position(last as u64))))
}

/// The first statement with the wrong number of arguments. It would keep the whole pipeline from being sent.
fn first_invalid(batch: &Batch) -> Option<(usize, String)> {
    batch.ops.iter().enumerate().find_map(|(index, op)| {
        let message = values::check_arguments(op.sql.text, op.args.len()).err()?;
        Some((index, format!("statement {}: {message}", op.sql.name)))
    })
}

/// Rolls back after finding another writer's epoch, and returns the rejection.
fn fenced(session: &mut Session, core: &Core, deadline: Mono) -> Result<WriteOutcome, Abort> {
    let calls = [call_no_args(&statements::EPOCH), call_no_args(&ROLLBACK)];
    let current = session.run_all(&calls, deadline)?.first().and_then(|result| first_int(&result.rows));
    let current = Epoch(current.unwrap_or(0) as u64);
    core.record_fenced(current);
    Ok(WriteOutcome::Rejected(RejectReason::Fenced { current }))
}

/// Runs all batches together, and bisects if one fails.
fn attempt(
    session: &mut Session,
    batches: &mut [&mut PendingBatch<'_>],
    deadline: Mono,
) -> Result<(), Abort> {
    if batches.is_empty() {
        return Ok(());
    }
    let mut calls: Vec<Call<'_>> = vec![call_no_args(&SAVEPOINT)];
    for pending in batches.iter() {
        let ops = &pending.batch.ops
            [..pending.invalid.as_ref().map_or(pending.batch.ops.len(), |(index, _)| *index)];
        let owner =
            pending.batch.owned.iter().map(|o| call(&statements::OWNER_EPOCH, vec![o.scope.as_str().into()]));
        calls.extend(owner);
        calls.extend(ops.iter().map(|op| call(op.sql, &op.args)));
    }
    let output = session.run(&calls, deadline)?;
    drop(calls);
    let mut results = output.results.into_iter().skip(1);
    let mut failed = output.failed;
    let mut all_rows = Vec::with_capacity(batches.len());
    for pending in batches.iter() {
        match evaluate(pending.batch, pending.invalid.as_ref(), &mut results, &mut failed)? {
            Ok(rows) => all_rows.push(rows),
            Err(reason) => {
                session.run_all(&[call_no_args(&ROLLBACK_TO_SAVEPOINT)], deadline)?;
                if let [pending] = batches {
                    pending.outcome = Some(WriteOutcome::Rejected(reason));
                    return Ok(());
                }
                let (first, second) = batches.split_at_mut(batches.len() / 2);
                attempt(session, first, deadline)?;
                return attempt(session, second, deadline);
            }
        }
    }
    for (pending, rows) in batches.iter_mut().zip(all_rows) {
        pending.outcome = Some(WriteOutcome::Committed { at: pending.at, rows, again: false });
    }
    Ok(())
}

/// Evaluates one batch: its rows, or why it is rejected. Consumes its results from `results`; the first
/// missing result belongs to the statement that `failed`.
fn evaluate(
    batch: &Batch,
    invalid: Option<&(usize, String)>,
    results: &mut impl Iterator<Item = StatementResult>,
    failed: &mut Option<Failure>,
) -> Result<Result<Vec<Rows>, RejectReason>, Abort> {
    let mut next = || results.next().ok_or_else(|| failed.take().unwrap_or(Failure::TooMany));
    if let Some(owner) = &batch.owned {
        let current = Epoch(first_int(&next()?.rows).unwrap_or(0) as u64);
        if current != owner.epoch || current == Epoch(0) {
            return Ok(Err(RejectReason::Fenced { current }));
        }
    }
    let mut budget = ResultBudget::new();
    let mut all_rows = Vec::with_capacity(batch.ops.len());
    for (index, op) in batch.ops.iter().enumerate() {
        if let Some((_, message)) = invalid.filter(|(at, _)| *at == index) {
            return Ok(Err(RejectReason::Invalid(message.clone())));
        }
        let result = match next() {
            Ok(result) => result,
            Err(Failure::Conflict) => return Ok(Err(RejectReason::Conflict { op: index })),
            Err(Failure::TooMany) => return Ok(Err(RejectReason::TooLarge)),
            Err(Failure::Invalid(message)) => return Ok(Err(RejectReason::Invalid(message))),
            Err(engine) => return Err(engine.into()),
        };
        if result.is_truncated || !result.rows.iter().all(|row| budget.take(row)) {
            return Ok(Err(RejectReason::TooLarge));
        }
        if matches!(op.expect, Expect::Rows(n) if n != result.row_count) {
            return Ok(Err(RejectReason::Conflict { op: index }));
        }
        all_rows.push(result.rows);
    }
    Ok(Ok(all_rows))
}

/// Inserts the batches' events, and the results of those with an idempotency key.
fn record(
    session: &mut Session,
    batches: &[PendingBatch<'_>],
    wall: Wall,
    deadline: Mono,
) -> Result<(), Abort> {
    let mut calls: Vec<Call<'_>> = Vec::new();
    for pending in batches {
        let Some(WriteOutcome::Committed { rows, again: false, .. }) = &pending.outcome else { continue };
        for (seq, event) in (pending.before.0 + 1..).zip(&pending.batch.tell) {
            let body = event_body(event, rows).into_owned();
            let (hk, topic, key) =
                (pending.batch.hk.into(), event.topic.as_str().into(), event.key.clone().into());
            let args = vec![Value::Int(seq as i64), hk, wall.0.into(), topic, key, body.into()];
            calls.push(call(&statements::INSERT_EVENT, args));
        }
        if let Some(key) = &pending.batch.key {
            let (hk, at, result) = (key.hk.into(), pending.at.to_sql().into(), codec::encode(rows).into());
            let fingerprint = Value::Int(key.fingerprint as i64);
            let args = vec![hk, key.key.into(), fingerprint, at, result, wall.0.into()];
            calls.push(call(&statements::INSERT_KEY, args));
        }
    }
    if !calls.is_empty() {
        session.run_all(&calls, deadline)?;
    }
    Ok(())
}
