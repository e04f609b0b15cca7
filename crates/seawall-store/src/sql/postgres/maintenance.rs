//! The store's internal PostgreSQL transactions: fencing a shard and deleting expired rows.

use seawall_policy::Mono;

use super::session::{CommitOutcome, Session, StatementResult, call, call_no_args};
use super::transaction::{Abort, BEGIN, ROLLBACK, Uncommitted, first_int};
use crate::housekeeping::Cutoffs;
use crate::limits;
use crate::sql::statements;
use crate::types::{Epoch, Position, RejectReason, WriteOutcome};
use crate::value::Value;

/// Raises the shard's epoch, up to but not including COMMIT.
pub(super) fn raise_epoch(session: &mut Session, to: Epoch, deadline: Mono) -> Result<Uncommitted, Abort> {
    let args = vec![to.to_sql().into()];
    let calls =
        [call_no_args(&BEGIN), call(&statements::RAISE_EPOCH, args), call_no_args(&statements::EPOCH)];
    let results = session.run_all(&calls, deadline)?;
    let [_, raised, current] = &results[..] else { unreachable!("one result per statement") };
    let seq = first_int(&raised.rows).map(|seq| Position(seq as u64));
    let outcome = match seq {
        Some(at) => WriteOutcome::Committed { at, rows: vec![Vec::new()], again: false },
        None => WriteOutcome::Rejected(RejectReason::Fenced {
            current: Epoch(first_int(&current.rows).unwrap_or(0) as u64),
        }),
    };
    Ok((vec![outcome], Some(seq.unwrap_or_default())))
}

/// Runs one housekeeping step, and returns the number of rows deleted.
pub(super) fn delete_expired(
    session: &mut Session,
    epoch: Epoch,
    cutoffs: &Cutoffs,
    deadline: Mono,
) -> Result<usize, Abort> {
    let first = |n: usize| call(&statements::OLDEST_EVENTS, vec![Value::Int(n as i64)]);
    let old_key = call(&statements::HAS_EXPIRED_KEY, vec![cutoffs.keys.into()]);
    let results = session.run_all(&[call_no_args(&statements::MIN_CURSOR), first(1), old_key], deadline)?;
    if last_expired_event(&results[0], &results[1], cutoffs).is_none() && results[2].rows.is_empty() {
        return Ok(0);
    }
    // Allocating zero positions still locks out other writers and checks the fence.
    let lock = call(&statements::ADVANCE, vec![Value::Int(0), epoch.to_sql().into()]);
    let rows_max = limits::HOUSEKEEPING_ROWS_MAX;
    let calls = [call_no_args(&BEGIN), lock, call_no_args(&statements::MIN_CURSOR), first(rows_max)];
    let results = session.run_all(&calls, deadline)?;
    if results[1].rows.is_empty() {
        session.run_all(&[call_no_args(&ROLLBACK)], deadline)?;
        return Ok(0);
    }
    let last = Value::Int(last_expired_event(&results[2], &results[3], cutoffs).unwrap_or(0));
    let calls = [
        call(&statements::TRIM, vec![last.clone(), epoch.to_sql().into()]),
        call(&statements::DELETE_EVENTS, vec![last]),
        call(&statements::DELETE_KEYS, vec![cutoffs.keys.into(), Value::Int(rows_max as i64)]),
    ];
    let deleted = session.run_all(&calls, deadline)?;
    match session.commit(deadline) {
        CommitOutcome::Durable => Ok((deleted[1].row_count + deleted[2].row_count) as usize),
        CommitOutcome::Unknown(_) => Err(Abort::TimedOut),
    }
}

/// The last event of the expired prefix of the stream.
fn last_expired_event(
    min_cursor: &StatementResult,
    first: &StatementResult,
    cutoffs: &Cutoffs,
) -> Option<i64> {
    let min_cursor = first_int(&min_cursor.rows).unwrap_or(i64::MAX);
    let events = first.rows.iter().map_while(|row| Some((row.int(0).ok()?, row.int(1).ok()?)));
    events.take_while(|event| cutoffs.is_expired(*event, min_cursor)).last().map(|(seq, _)| seq)
}
