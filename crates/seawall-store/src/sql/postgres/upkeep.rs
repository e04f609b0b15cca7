//! The store's own transactions on a server: fencing a shard, and deleting what has outlived its use.

use seawall_policy::Mono;

use super::session::{Answer, Committed, Session, call, plain};
use super::transaction::{BEGIN, Done, ROLLBACK, Stop, number};
use crate::housekeeping::Due;
use crate::limits;
use crate::sql::own;
use crate::types::{Epoch, Position, Why, Written};
use crate::value::Value;

/// Raises the shard's epoch, up to COMMIT.
pub(super) fn raise(session: &mut Session, to: Epoch, until: Mono) -> Result<Done, Stop> {
    let args = vec![to.to_sql().into()];
    let calls = [plain(&BEGIN), call(&own::RAISE, args), plain(&own::EPOCH)];
    let answers = session.run(&calls, until)?.all()?;
    let [_, raised, current] = &answers[..] else { unreachable!("one answer for each statement") };
    let seq = number(&raised.rows).map(|seq| Position(seq as u64));
    let written = match seq {
        Some(at) => Written::Committed { at, rows: vec![Vec::new()], again: false },
        None => Written::Rejected(Why::Fenced { current: Epoch(number(&current.rows).unwrap_or(0) as u64) }),
    };
    Ok((vec![written], Some(seq.unwrap_or_default())))
}

/// One step of deleting what has outlived its use; gives the number of rows.
pub(super) fn tidy(session: &mut Session, epoch: Epoch, due: &Due, until: Mono) -> Result<usize, Stop> {
    let first = |n: usize| call(&own::FIRST, vec![Value::Int(n as i64)]);
    let old_key = call(&own::OLD_KEY, vec![due.keys.into()]);
    let found = session.run(&[plain(&own::PASSED), first(1), old_key], until)?.all()?;
    if last_due(&found[0], &found[1], due).is_none() && found[2].rows.is_empty() {
        return Ok(0);
    }
    // Taking no position keeps other writers out all the same, and finds out whether the shard is still ours.
    let take = call(&own::ADVANCE, vec![Value::Int(0), epoch.to_sql().into()]);
    let most = limits::HOUSEKEEPING_ROWS_MAX;
    let found = session.run(&[plain(&BEGIN), take, plain(&own::PASSED), first(most)], until)?.all()?;
    if found[1].rows.is_empty() {
        session.run(&[plain(&ROLLBACK)], until)?.all()?;
        return Ok(0);
    }
    let last = Value::Int(last_due(&found[2], &found[3], due).unwrap_or(0));
    let calls = [
        call(&own::TRIM, vec![last.clone(), epoch.to_sql().into()]),
        call(&own::DELETE_EVENTS, vec![last]),
        call(&own::DELETE_KEYS, vec![due.keys.into(), Value::Int(most as i64)]),
    ];
    let gone = session.run(&calls, until)?.all()?;
    match session.commit(until) {
        Committed::Surely => Ok((gone[1].touched + gone[2].touched) as usize),
        Committed::Unsure(_) => Err(Stop::Late),
    }
}

/// The end of the run of events, from the front, that may all go.
fn last_due(passed: &Answer, first: &Answer, due: &Due) -> Option<i64> {
    let passed = number(&passed.rows).unwrap_or(i64::MAX);
    let events = first.rows.iter().map_while(|row| Some((row.int(0).ok()?, row.int(1).ok()?)));
    events.take_while(|event| due.is_over(*event, passed)).last().map(|(seq, _)| seq)
}
