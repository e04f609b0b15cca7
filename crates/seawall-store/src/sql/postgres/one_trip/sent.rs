//! A group in flight, and what its results mean.

use std::ops::Range;

use seawall_policy::Mono;

use super::outcome::{BatchCalls, is_skipped};
use super::plan::can_isolate;
use super::statements::CONDITION_NOT_MET;
use crate::job::Job;
use crate::limits;
use crate::shard_core::Core;
use crate::sql::postgres::failure::{Failure, has_aborted, is_lock_timeout};
use crate::sql::postgres::history::Stamp;
use crate::sql::postgres::session::{Pending, Session};
use crate::types::{Position, WriteOutcome};
use crate::value::Row;

pub(super) struct SentGroup {
    pub(super) jobs: Vec<Job>,
    pub(super) number: i64,
    /// The number of the transaction that it follows.
    pub(super) predecessor: i64,
    /// See [`super::plan::Plan`].
    pub(super) batches: Vec<BatchCalls>,
    pub(super) isolated: Range<usize>,
    pub(super) pending: Pending,
    pub(super) sent_at: Mono,
    /// It has events, and no notification follows its COMMIT.
    pub(super) needs_announcement: bool,
}

impl SentGroup {
    /// Whether only the COMMIT's result can be missing.
    pub(super) fn has_run(&self) -> bool {
        self.pending.awaited() <= 1
    }

    /// How long to wait: for statements until the earliest deadline, so that the other jobs can still try another
    /// connection, and for the COMMIT until the latest.
    pub(super) fn deadline(&self) -> Mono {
        let deadlines = self.jobs.iter().map(|job| job.deadline);
        let deadline = if self.has_run() { deadlines.max() } else { deadlines.min() };
        deadline.unwrap_or(self.sent_at).max(self.sent_at + limits::GROUP_TIME_MIN)
    }

    /// The number of statements before the COMMIT.
    fn statements(&self) -> usize {
        self.pending.results.len() + self.pending.awaited() - 1
    }

    fn stamp(&self) -> Option<&Row> {
        self.pending.results.get(self.statements() - 1)?.as_ref().ok()?.rows.first()
    }

    /// The failures that concern the whole transaction.
    fn failures(&self) -> impl Iterator<Item = &Failure> {
        let results = self.pending.results.iter().take(self.statements()).enumerate();
        results
            .filter(|(index, _)| !self.isolated.contains(index))
            .filter_map(|(_, result)| result.as_ref().err())
    }

    /// Whether a batch has failed a check, and nothing else has gone wrong. Any other error of a statement may be its wrapper's.
    pub(super) fn has_failed_batch(&self) -> bool {
        let results = &self.pending.results;
        let Some(first) = results.iter().position(Result::is_err) else { return false };
        let is_op = |index| self.batches.iter().flat_map(|batch| &batch.ops).any(|op| op.index == index);
        let is_rejection = results.iter().enumerate().all(|(index, result)| match result {
            Ok(_) | Err(Failure::Conflict) => true,
            Err(Failure::Invalid(message)) => message.contains(CONDITION_NOT_MET) || !is_op(index),
            Err(failure) => is_skipped(failure),
        });
        is_rejection && self.batches.iter().any(|batch| batch.all.contains(&first))
    }

    /// Whether a group that was rolled back is likely to commit with its batches isolated.
    pub(super) fn needs_isolation(&self) -> bool {
        self.isolated.is_empty() && self.has_failed_batch() && can_isolate(&self.jobs)
    }

    /// Whether the server has responded to the COMMIT without an error. It does that after a rollback too.
    pub(super) fn has_ended(&self) -> bool {
        matches!(self.pending.results.get(self.statements()), Some(Ok(_)))
    }

    /// Whether the server has reported an error before the COMMIT. After any such error, it also refuses the stamp.
    pub(super) fn is_rolled_back(&self, session: &Session) -> bool {
        let is_reported = |failure: &Failure| matches!(failure, Failure::Engine(error) if has_aborted(error));
        self.stamp().is_none()
            && (self.failures().any(is_reported) || session.driver.link.goodbye.iter().any(has_aborted))
    }

    /// Whether the cause of the rollback may lie in the connection, such as an outdated prepared statement.
    pub(super) fn has_engine_failure(&self) -> bool {
        matches!(self.failures().next(), Some(Failure::Engine(error)) if !is_lock_timeout(error))
    }

    pub(super) fn has_lock_timeout(&self) -> bool {
        matches!(self.failures().next(), Some(Failure::Engine(error)) if is_lock_timeout(error))
    }

    /// Shows the commit to the witness. Returns false if its server has been replaced meanwhile.
    pub(super) fn record_commit(&self, core: &Core) -> bool {
        let stamp = self.stamp().and_then(Stamp::parse);
        stamp.is_some_and(|stamp| core.witness.begin_write(&stamp) && core.witness.record_commit())
    }

    /// Replies to the jobs of a durable transaction. If its results were lost, only a retry with a key can get them.
    pub(super) fn acknowledge(mut self, core: &Core) {
        let last = self.stamp().and_then(|stamp| stamp.int(0).ok());
        let Some(last) = last.filter(|_| self.failures().next().is_none()) else {
            return self.reply_unknown(core);
        };
        let results = &mut self.pending.results;
        if self.batches.iter().any(|batch| batch.is_applied(results)) {
            core.metrics.commits.inc();
        }
        core.metrics.group_batches.observe(self.jobs.len() as f64);
        core.metrics.commit_seconds.observe(core.clock.now().since(self.sent_at).as_secs_f64());
        core.record_write_success();

        let last = Position(last as u64);
        let mut at = Position(last.0 - self.jobs.iter().map(|job| job.work.positions()).sum::<u64>());
        core.tail.record_commit(at, last, self.jobs.iter().any(Job::has_events));
        // Notify followers first, so that a caller with a reply can rely on them being notified.
        core.advance_to(last);

        for (job, calls) in self.jobs.into_iter().zip(&self.batches) {
            at.0 += job.work.positions();
            let outcome = calls.outcome(&core.name, job.batch(), at, results);
            core.send_reply((job.reply, outcome));
        }
    }

    pub(super) fn reply_unknown(self, core: &Core) {
        tracing::warn!(shard = core.name, "commit outcome unknown; reported to its callers");
        for job in self.jobs {
            core.send_reply((job.reply, WriteOutcome::Unknown));
        }
    }

    /// The jobs of a transaction that can no longer commit.
    pub(super) fn requeue(self) -> Vec<Job> {
        self.jobs.iter().for_each(|job| job.state.requeue());
        self.jobs
    }
}
