//! The stepwise transaction, in which this process makes the checks: two round trips, however many batches there are. It runs
//! a writer's first group, and those that `one_trip` could not commit.
//!
//! ```text
//! BEGIN, allocate positions (checks the fence and locks out other writers), check the server, look up keys,
//!     SAVEPOINT, all statements of all batches
//! insert all events and idempotency results, COMMIT
//! ```
//! Other processes wait while the lock is held, so the batches are sent before the results of the checks are known. If
//! a check then decides a batch, such as a repeated one, the group is rolled back to the savepoint and runs without it.
//!
//! If one batch fails, the statements after it are wasted. The group is then rolled back to the savepoint and
//! bisected until the failing batch is alone. `hk` is the shard-key hash.

use seawall_policy::{Mono, Wall};

use super::failure::Failure;
use super::session::{Call, PipelineOutput, Session, StatementResult, call, call_no_args};
use super::transaction::{Abort, BEGIN, ROLLBACK, ROLLBACK_TO_SAVEPOINT, SAVEPOINT, Uncommitted, first_int};
use super::{history, values};
use crate::job::Job;
use crate::shard_core::Core;
use crate::sql::group::{event_body, replay};
use crate::sql::{ResultBudget, codec, statements};
use crate::types::{Batch, Epoch, Expect, Position, RejectReason, WriteOutcome};
use crate::value::{Rows, Value};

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

/// Runs a group's transaction up to its last round trip.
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
    let checks = calls.len();
    calls.extend(batch_calls(&batches));
    session.prepare_repeated(&calls, deadline)?;
    let (results, output) = loop {
        let (results, output) = session.run_after_checks(&calls, checks, deadline)?;
        if history::may_write(session, core, &results[2].rows, deadline)? {
            break (results, output);
        }
    };
    let last = first_int(&results[1].rows);
    let mut results = results.into_iter().skip(3).map(|result| result.rows);
    let Some(last) = last else {
        let outcomes = vec![fenced(session, core, deadline)?; group.len()];
        return Ok(Uncommitted { outcomes, last: None, inserts: Vec::new() });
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
    if undecided.len() == group.len() {
        decide(session, &mut undecided, output, deadline)?;
    } else {
        session.run_all(&[call_no_args(&ROLLBACK_TO_SAVEPOINT)], deadline)?;
        attempt(session, &mut undecided, deadline)?;
    }
    let inserts = inserts(&batches, core.clock.wall());
    let outcomes = batches.into_iter().map(|pending| pending.outcome.expect("every batch was attempted"));
    Ok(Uncommitted { outcomes: outcomes.collect(), last: Some(Position(last as u64)), inserts })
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
    let calls = [&ROLLBACK_TO_SAVEPOINT, &statements::EPOCH, &ROLLBACK].map(call_no_args);
    let current = first_int(&session.run_all(&calls, deadline)?[1].rows);
    let current = Epoch(current.unwrap_or(0) as u64);
    core.record_fenced(current);
    Ok(WriteOutcome::Rejected(RejectReason::Fenced { current }))
}

/// A savepoint, and the statements of these batches.
fn batch_calls<'a: 'b, 'b>(batches: impl IntoIterator<Item = &'b PendingBatch<'a>>) -> Vec<Call<'a>> {
    let mut calls = vec![call_no_args(&SAVEPOINT)];
    for PendingBatch { batch, invalid, .. } in batches {
        let ops = &batch.ops[..invalid.as_ref().map_or(batch.ops.len(), |(index, _)| *index)];
        calls.extend(
            batch.owned.iter().map(|o| call(&statements::OWNER_EPOCH, vec![o.scope.as_str().into()])),
        );
        calls.extend(ops.iter().map(|op| call(op.sql, &op.args)));
    }
    calls
}

/// Runs all batches together, and sets their outcomes.
fn attempt(
    session: &mut Session,
    batches: &mut [&mut PendingBatch<'_>],
    deadline: Mono,
) -> Result<(), Abort> {
    if batches.is_empty() {
        return Ok(());
    }
    let output = session.run(&batch_calls(batches.iter().map(|pending| &**pending)), deadline)?;
    decide(session, batches, output, deadline)
}

/// Sets the outcomes from the output of [`batch_calls`], and bisects if a batch has failed.
fn decide(
    session: &mut Session,
    batches: &mut [&mut PendingBatch<'_>],
    output: PipelineOutput,
    deadline: Mono,
) -> Result<(), Abort> {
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

/// The statements that insert the batches' events, and the results of those with an idempotency key.
fn inserts(batches: &[PendingBatch<'_>], wall: Wall) -> Vec<Call<'static>> {
    let mut calls = Vec::new();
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
    calls
}
