//! Commits a group in one round trip.
//!
//! An ordinary transaction holds the shard's lock for a round trip. Between regions that stops all other writers for
//! 50 ms or more, and journals and leases are written all the time. Such batches take no position and expect nothing of
//! their results, so the server can make the remaining checks and commit by itself.
//!
//! Without a response the outcome is unknown. In the primary's region, only repeatable batches accept that.

use seawall_policy::Mono;

use super::failure::{Failure, has_aborted, is_lock_timeout};
use super::history::{GUARD, Stamp, WRITE_STAMP, guard_args};
use super::session::{Call, PipelineOutput, Session, call, call_no_args};
use super::transaction::{BEGIN, COMMIT, first_int};
use crate::job::{Job, Work, WriteKind};
use crate::shard_core::Core;
use crate::sql::statements;
use crate::types::{Expect, Position, WriteOutcome};

/// The statements before those of the batches.
const PREAMBLE: usize = 4;

/// Whether the group needs no decision by this process before its COMMIT.
pub(super) fn is_eligible(core: &Core, group: &[Job]) -> bool {
    group.iter().all(|job| {
        let Work::Batch { batch, kind } = &job.work else { return false };
        if core.is_home() && *kind != WriteKind::Repeatable {
            return false;
        }
        let is_plain = batch.key.is_none() && batch.owned.is_none() && job.epoch == group[0].epoch;
        is_plain && job.work.positions() == 0 && batch.ops.iter().all(|op| op.expect == Expect::Any)
    })
}

/// The result of an attempt.
pub(super) enum Attempt {
    Committed(Vec<WriteOutcome>),
    /// Nothing was written. The ordinary way finds out why.
    RolledBack,
    /// Nothing was written, because another transaction held the shard's lock for too long.
    Locked,
    /// The session must be closed.
    Unknown,
}

pub(super) fn commit(session: &mut Session, core: &Core, group: &[Job], deadline: Mono) -> Attempt {
    let epoch = group[0].epoch.to_sql();
    let Some(guard) = guard_args(core, epoch) else { return Attempt::RolledBack };
    let preamble: [Call<'_>; PREAMBLE] = [
        call_no_args(&BEGIN),
        call(&statements::ADVANCE, vec![0_i64.into(), epoch.into()]),
        call(&GUARD, guard),
        call_no_args(&WRITE_STAMP),
    ];
    let ops = group.iter().flat_map(|job| &job.batch().ops).map(|op| call(op.sql, &op.args));
    let calls = Vec::from_iter(preamble.into_iter().chain(ops).chain([call_no_args(&COMMIT)]));
    session.driver.link.has_warning = false;
    let Ok(PipelineOutput { results, failed }) = session.run(&calls, deadline) else {
        return Attempt::Unknown;
    };
    if results.len() < PREAMBLE && matches!(&failed, Some(Failure::Engine(error)) if is_lock_timeout(error)) {
        return Attempt::Locked;
    }
    // After an error that the server has reported, it turns the COMMIT into a ROLLBACK.
    let is_reported = |failure: Failure| match failure {
        Failure::Engine(error) => has_aborted(&error),
        Failure::Conflict => true,
        // A batch's result may also be invalid for this process alone.
        Failure::Invalid(_) | Failure::TooMany => results.len() < PREAMBLE,
    };
    if results.len() + 1 < calls.len() && failed.is_some_and(is_reported) {
        return Attempt::RolledBack;
    }
    if results.len() < calls.len() || session.driver.link.has_warning {
        return Attempt::Unknown;
    }
    let stamp = &results[PREAMBLE - 1].rows;
    let is_witnessed =
        stamp.first().and_then(Stamp::parse).is_some_and(|stamp| core.witness.begin_write(&stamp));
    let Some(at) = first_int(stamp).filter(|_| is_witnessed && core.witness.record_commit()) else {
        return Attempt::Unknown;
    };
    let mut rows = results.into_iter().skip(PREAMBLE).map(|result| result.rows);
    let committed = |job: &Job| WriteOutcome::Committed {
        at: Position(at as u64),
        rows: rows.by_ref().take(job.batch().ops.len()).collect(),
        again: false,
    };
    Attempt::Committed(group.iter().map(committed).collect())
}
