//! The store's internal PostgreSQL transactions: fencing a shard, deleting expired rows, and ending the
//! transactions of silent hosts.

use seawall_policy::Mono;

use super::failure::Failure;
use super::session::{Session, StatementResult, call, call_no_args};
use super::transaction::{Abort, BEGIN, BEGIN_READ, COMMIT, END_READ, ROLLBACK, Uncommitted, first_int};
use crate::housekeeping::Cutoffs;
use crate::limits;
use crate::sql::statements;
use crate::types::{Epoch, Position, RejectReason, Sql, WriteOutcome};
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
    Ok(Uncommitted { outcomes: vec![outcome], last: Some(seq.unwrap_or_default()), inserts: Vec::new() })
}

/// Terminates backends of this application that hold the shard's write lock and have been waiting for their
/// client for `$1` milliseconds. The server's own timeout misses a client that stopped in the middle of a
/// statement or of reading its result.
const EVICT: Sql = Sql {
    name: "end a silent writer",
    text: "SELECT pg_terminate_backend(a.pid) FROM pg_locks AS l JOIN pg_stat_activity AS a USING (pid)
           WHERE l.relation = to_regclass('sw_shard') AND l.mode = 'RowExclusiveLock' AND l.granted
             AND a.datname = current_database() AND a.usename = session_user
             AND a.application_name = current_setting('application_name')
             AND a.wait_event_type = 'Client' AND a.state_change < now() - $1 * interval '1 ms'",
};

/// Rolls back after a lock timeout, and frees the lock if its holder is silent. Returns whether it did.
pub(super) fn evict_silent_writer(session: &mut Session, deadline: Mono) -> Result<bool, Abort> {
    session.run_all(&[call_no_args(&ROLLBACK)], deadline)?;
    let evict = call(&EVICT, vec![Value::Int(limits::TRANSACTION_IDLE_MAX.as_millis() as i64)]);
    let results = session.run_all(&[call_no_args(&BEGIN_READ), evict, call_no_args(&END_READ)], deadline)?;
    Ok(!results[1].rows.is_empty())
}

/// When a shard is next checked for expired rows. Each check is a transaction, so a shard that gets no new
/// events or idempotency keys is checked rarely, and one that this process never wrote is not checked.
#[derive(Default)]
pub(super) struct Schedule {
    checked_at: Option<Mono>,
    /// When the last event that this process wrote may be deleted; `None` before the first write.
    expires_at: Option<Mono>,
    /// The last check found old rows, so a saved cursor may release more.
    has_old_rows: bool,
    is_due: bool,
}

impl Schedule {
    pub(super) fn record_commit(&mut self, now: Mono, has_expiring_rows: bool, may_move_cursor: bool) {
        let expires_at = self.expires_at.get_or_insert(Mono(0));
        if has_expiring_rows {
            *expires_at = now + limits::LOG_KEPT_MIN;
        }
        self.is_due |= may_move_cursor && self.has_old_rows;
    }

    pub(super) fn is_due(&self, now: Mono) -> bool {
        let Some(expires_at) = self.expires_at else { return false };
        self.is_due
            || self.checked_at.is_none_or(|checked_at| {
                let is_active = checked_at <= expires_at;
                now.since(checked_at)
                    >= if is_active {
                        limits::HOUSEKEEPING_EVERY_REMOTE
                    } else {
                        limits::HOUSEKEEPING_EVERY_QUIET
                    }
            })
    }

    pub(super) fn record_check(&mut self, now: Mono, deleted: usize) {
        self.checked_at = Some(now);
        self.has_old_rows = deleted > 0;
        self.is_due = deleted >= limits::HOUSEKEEPING_ROWS_MAX;
    }
}

/// A lost deletion is repeated, so it need not hold the shard's lock until a standby has it.
const COMMIT_LOCALLY: Sql =
    Sql { name: "commit a deletion locally", text: "SELECT set_config('synchronous_commit', 'local', true)" };

/// Fails unless what a deletion was based on still holds: the epoch `$1`, the position `$2` and the slowest cursor `$3`.
const CHECK_DELETION: Sql = Sql {
    name: "check a deletion",
    text: "SELECT 1 / count(*) FROM sw_shard
           WHERE epoch = $1 AND seq >= $2 AND NOT EXISTS (SELECT FROM sw_cursor AS c WHERE c.seq < least($2, $3))",
};

/// Runs one housekeeping step, and returns the number of rows deleted.
pub(super) fn delete_expired(
    session: &mut Session,
    epoch: Epoch,
    cutoffs: &Cutoffs,
    deadline: Mono,
) -> Result<usize, Abort> {
    let first = |n: usize| call(&statements::OLDEST_EVENTS, vec![Value::Int(n as i64)]);
    let old_key = call(&statements::HAS_EXPIRED_KEY, vec![cutoffs.keys.into(), cutoffs.position.into()]);
    let cursor = call_no_args(&statements::MIN_CURSOR);
    let calls = [call_no_args(&BEGIN_READ), cursor, first(1), old_key, call_no_args(&END_READ)];
    let results = session.run_all(&calls, deadline)?;
    if last_expired_event(&results[1], &results[2], cutoffs).is_none() && results[3].rows.is_empty() {
        return Ok(0);
    }

    let rows_max = limits::HOUSEKEEPING_ROWS_MAX;
    let cursor = call_no_args(&statements::MIN_CURSOR);
    let current = call_no_args(&statements::EPOCH);
    let calls = [call_no_args(&BEGIN_READ), current, cursor, first(rows_max), call_no_args(&END_READ)];
    let results = session.run_all(&calls, deadline)?;
    if first_int(&results[1].rows) != Some(epoch.to_sql()) {
        return Ok(0);
    }

    let last = Value::Int(last_expired_event(&results[2], &results[3], cutoffs).unwrap_or(0));
    let min_cursor = first_int(&results[2].rows).unwrap_or(i64::MAX);
    // One round trip, so that the lock does not wait for this process. The trim takes it.
    let calls = [
        call_no_args(&BEGIN),
        call(&statements::TRIM, vec![last.clone(), epoch.to_sql().into()]),
        call(&CHECK_DELETION, vec![epoch.to_sql().into(), last.clone(), min_cursor.into()]),
        call(&statements::DELETE_EVENTS, vec![last]),
        call(
            &statements::DELETE_KEYS,
            vec![cutoffs.keys.into(), Value::Int(rows_max as i64), cutoffs.position.into()],
        ),
        call_no_args(&COMMIT_LOCALLY),
        call_no_args(&COMMIT),
    ];
    // The reads may have used up the time, and an abandoned COMMIT costs the connection.
    let (_, output) = session.run_after_checks(&calls, 2, deadline + limits::GROUP_TIME_MIN)?;
    match (&output.results[..], output.failed) {
        ([], Some(Failure::Invalid(_))) => Ok(0),
        ([_, events, keys, ..], None) => Ok((events.row_count + keys.row_count) as usize),
        (_, failure) => Err(failure.unwrap_or(Failure::TooMany).into()),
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
