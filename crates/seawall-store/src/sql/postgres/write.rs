//! The PostgreSQL writer: takes a connection, runs groups through `group`, commits and replies.
//!
//! ## Why rejections also commit
//!
//! Every transaction ends with COMMIT, even if it changed nothing. A conflict or a stored idempotency key may
//! exist only on this server, committed while the standby was down by a COMMIT whose wait was cancelled. Our
//! COMMIT waits until the standby has it and everything before it. `hk` is the shard-key hash.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::chain;
use seawall_policy::{Mono, Rng};

use super::budget::Access;
use super::database::Database;
use super::location::SchemaLocation;
use super::maintenance::Schedule;
use super::one_trip::{self, Attempt};
use super::pool::{CheckoutError, Lease};
use super::session::{Call, CommitOutcome, Session};
use super::transaction::{Abort, Uncommitted};
use super::{group, history, maintenance};
use crate::housekeeping::Cutoffs;
use crate::job::{Job, Work};
use crate::limits;
use crate::moving::forward;
use crate::shard_core::Core;
use crate::sql::location::ShardLocation;
use crate::types::{Epoch, Position, RejectReason, WriteOutcome};
use crate::writer::{FAILPOINT_PAUSE, Redirect};

const NO_RESPONSE: &str = "the server does not respond";

/// A shard's writes, each transaction on a connection from the pool.
pub(crate) struct WriteConnection {
    core: Arc<Core>,
    location: SchemaLocation,
    database: Arc<Database>,
    housekeeping: Schedule,
    rng: Rng,
    /// The backoff before the next retry.
    backoff: Duration,
}

impl WriteConnection {
    pub(crate) fn new(core: &Arc<Core>, location: &SchemaLocation) -> WriteConnection {
        WriteConnection {
            core: core.clone(),
            location: location.clone(),
            database: core.databases.get(&location.server, core.set),
            housekeeping: Schedule::default(),
            rng: Rng::new(core.seed),
            backoff: limits::CONNECT_PAUSE_MIN,
        }
    }

    /// A batch that repeats an idempotency key within the group goes into the next transaction, so that it
    /// sees the first one's result.
    pub(crate) fn commit(&mut self, mut group: Vec<Job>) -> Result<(), Redirect> {
        while !group.is_empty() {
            let mut seen = HashSet::new();
            let is_duplicate =
                |job: &Job| job.batch().key.as_ref().is_some_and(|key| !seen.insert((key.hk, key.key)));
            let duplicate_at = group.iter().position(is_duplicate).unwrap_or(group.len());
            let rest = group.split_off(duplicate_at);
            if let Err(mut redirect) = self.transact(group, group::apply) {
                redirect.jobs.extend(rest);
                return Err(redirect);
            }
            group = rest;
        }
        Ok(())
    }

    pub(crate) fn fence(&mut self, to: Epoch, job: Job) -> Result<(), Redirect> {
        self.transact(vec![job], |session, _, _, deadline| maintenance::raise_epoch(session, to, deadline))
    }

    /// Runs jobs in a transaction and replies to them. One that is known not to have committed is retried on a new
    /// connection, until no caller is waiting.
    fn transact(
        &mut self,
        mut group: Vec<Job>,
        work: impl Fn(&mut Session, &Core, &[Job], Mono) -> Result<Uncommitted, Abort>,
    ) -> Result<(), Redirect> {
        let mut tries_one_trip = one_trip::is_eligible(&self.core, &group);
        loop {
            group = self.core.drop_expired(group, &self.core.timeout_reason());
            let Some(earliest) = group.iter().map(|job| job.deadline).min() else { return Ok(()) };
            let mut session = match self.checkout(earliest) {
                Ok((session, false)) => session,
                Ok((session, true)) => {
                    // This may be a promoted standby that never received a rollback.
                    self.redirect_if_moved(&mut group, false)?;
                    // Connecting may have taken long.
                    group = self.core.drop_expired(group, &self.core.timeout_reason());
                    session
                }
                Err(CheckoutError::Busy) => continue,
                Err(CheckoutError::Server(error)) => {
                    self.redirect_if_moved(&mut group, false)?;
                    if self.database.pool.hold_left().is_zero() {
                        self.core.record_write_failure(&chain(&error));
                    }
                    self.back_off();
                    continue;
                }
            };
            group.retain(Job::begin);
            let Some(earliest) = group.iter().map(|job| job.deadline).min() else {
                session.release();
                return Ok(());
            };
            if std::mem::take(&mut tries_one_trip) {
                group = self.commit_in_one_trip(session, group);
                continue;
            }
            let now = self.core.clock.now();
            let result = work(&mut session, &self.core, &group, earliest.max(now + limits::GROUP_TIME_MIN));
            if result.is_err() {
                group.iter().for_each(|job| job.state.requeue());
            }
            match result {
                Ok(Uncommitted { outcomes, last: Some(last), inserts }) => {
                    group = self.finish(session, group, (outcomes, last), inserts, now);
                }
                Ok(Uncommitted { outcomes, last: None, .. }) => {
                    session.release();
                    for (job, outcome) in group.into_iter().zip(outcomes) {
                        self.core.send_reply((job.reply, outcome));
                    }
                    return Ok(());
                }
                Err(Abort::TimedOut) => self.core.record_write_failure(&NO_RESPONSE),
                Err(Abort::Locked) => self.evict_silent_writer(session),
                Err(Abort::Unadmitted) => {
                    session.release();
                    self.back_off();
                }
                // The next round rejects the jobs.
                Err(Abort::Inactive(_)) if self.core.file.is_none() => self.core.record_retired(),
                Err(Abort::Inactive(error)) => {
                    drop(session);
                    self.redirect_if_moved(&mut group, true)?;
                    self.core.record_write_failure(&error);
                    self.back_off();
                }
                Err(Abort::Failed(error)) => {
                    drop(session);
                    tracing::warn!(shard = self.core.name, error, "transaction aborted, retrying");
                    self.back_off();
                }
                Err(Abort::DiskFull(error)) => self.reject_as_read_only(std::mem::take(&mut group), &error),
            }
        }
    }

    fn reject_as_read_only(&self, group: Vec<Job>, error: &str) {
        self.core.record_write_failure(&error);
        for job in group {
            self.core.send_reply((job.reply, WriteOutcome::Rejected(RejectReason::ReadOnly)));
        }
    }

    /// Returns the jobs, to run again after a pause.
    fn retry(&mut self, group: Vec<Job>, error: Option<String>) -> Vec<Job> {
        tracing::warn!(shard = self.core.name, error, "commit did not take effect, retrying");
        group.iter().for_each(|job| job.state.requeue());
        self.back_off();
        group
    }

    /// Replies, or returns the jobs to run in the ordinary way.
    fn commit_in_one_trip(&mut self, mut session: Lease, group: Vec<Job>) -> Vec<Job> {
        let (core, started) = (&self.core, self.core.clock.now());
        let deadline = group.iter().map(|job| job.deadline).fold(started + limits::GROUP_TIME_MIN, Mono::max);
        let outcomes = match one_trip::commit(&mut session, core, &group, deadline) {
            Attempt::Committed(outcomes) => {
                session.release();
                self.housekeeping.record_commit(started, false, true);
                core.metrics.commits.inc();
                core.metrics.commit_seconds.observe(core.clock.now().since(started).as_secs_f64());
                core.record_write_success();
                outcomes
            }
            Attempt::RolledBack => {
                group.iter().for_each(|job| job.state.requeue());
                return group;
            }
            Attempt::Locked => {
                group.iter().for_each(|job| job.state.requeue());
                self.evict_silent_writer(session);
                return group;
            }
            Attempt::Unknown => vec![WriteOutcome::Unknown; group.len()],
        };
        group.into_iter().zip(outcomes).for_each(|(job, outcome)| core.send_reply((job.reply, outcome)));
        Vec::new()
    }

    fn checkout(&self, deadline: Mono) -> Result<(Lease, bool), CheckoutError> {
        self.database.checkout(&self.core, &self.location, Access::Write, deadline)
    }

    fn evict_silent_writer(&self, mut session: Lease) {
        let deadline = self.core.clock.now() + limits::GROUP_TIME_MIN;
        // After an error the next attempt fails too, and reports it.
        let Ok(is_evicted) = maintenance::evict_silent_writer(&mut session, deadline) else { return };
        if is_evicted {
            tracing::warn!(shard = self.core.name, "ended the transaction of a process that went silent");
        }
        session.release();
    }

    /// Redirects the group if the file that forwarded here now points elsewhere.
    fn redirect_if_moved(&self, group: &mut Vec<Job>, is_inactive: bool) -> Result<(), Redirect> {
        let (core, location) = (&self.core, &self.location);
        match &core.file {
            Some(path) if forward::should_return_to_file(core, location, is_inactive) => {
                Err(Redirect { to: Box::new(ShardLocation::File(path.clone())), jobs: std::mem::take(group) })
            }
            _ => Ok(()),
        }
    }

    /// Sleeps with exponential backoff, with jitter so that writers do not all retry at once.
    fn back_off(&mut self) {
        let backoff_us = self.backoff.as_micros() as u64;
        let pause = Duration::from_micros(backoff_us / 2 + self.rng.below(backoff_us / 2 + 1));
        std::thread::sleep(pause);
        self.backoff = (self.backoff * 2).min(limits::CONNECT_PAUSE_MAX);
    }

    /// Commits, then replies. Waits until the latest deadline in the group. Returns the jobs to run again.
    fn finish(
        &mut self,
        mut session: Lease,
        mut group: Vec<Job>,
        (outcomes, last): (Vec<WriteOutcome>, Position),
        inserts: Vec<Call<'_>>,
        started: Mono,
    ) -> Vec<Job> {
        let core = &self.core.clone();
        let epoch = Core::max_epoch(&group);
        let positions: u64 = group.iter().filter(|j| j.epoch == epoch).map(|j| j.work.positions()).sum();
        let has_events =
            group.iter().any(|j| matches!(&j.work, Work::Batch { batch, .. } if !batch.tell.is_empty()));
        let is_internal = group.iter().any(|job| job.work.positions() == 0);
        self.housekeeping.record_commit(started, has_events || group.iter().any(Job::has_key), is_internal);
        let has_changes = outcomes.iter().any(|w| matches!(w, WriteOutcome::Committed { again: false, .. }));
        // Only for client writes: a process that cannot trust its own leases would not even start.
        let ack_early = core.ack_before_commit && group.iter().all(Job::has_key);
        let deadline =
            group.iter().map(|job| job.deadline).fold(core.clock.now() + limits::GROUP_TIME_MIN, Mono::max);
        if ack_early {
            group
                .drain(..)
                .zip(outcomes.clone())
                .for_each(|(job, outcome)| core.send_reply((job.reply, outcome)));
            std::thread::sleep(FAILPOINT_PAUSE);
        }
        let (committed, trace) = match session.commit_traced(inserts, deadline) {
            Ok(result) => result,
            Err(Abort::DiskFull(error)) => {
                self.reject_as_read_only(group, &error);
                return Vec::new();
            }
            Err(abort) => {
                drop(session);
                return self.retry(group, Some(history::describe(abort)));
            }
        };
        let (is_committed, error) = match committed {
            CommitOutcome::Durable => {
                session.release();
                // If the process has gone on to a promoted standby meanwhile, the commit may not be there.
                (core.witness.record_commit().then_some(true), None)
            }
            CommitOutcome::Unknown(error) => {
                // The COMMIT may hang for long and must not be cancelled, so the connection is abandoned.
                drop(session);
                let error = error.map(|error| chain(&error));
                (trace.resolve(&self.database.pool, (core.set, Access::Write), deadline), error)
            }
        };
        if is_committed == Some(false) {
            return self.retry(group, error);
        }
        let is_durable = is_committed.is_some();
        if is_durable {
            core.tail.record_commit(Position(last.0.saturating_sub(positions)), last, has_events);
            if has_events {
                self.database.monitor.announce();
            }
            // Notify followers first, so that a caller with a reply can rely on them being notified.
            core.advance_to(last);
        }
        for (job, outcome) in group.into_iter().zip(outcomes) {
            core.send_reply((job.reply, if is_durable { outcome } else { unconfirmed_outcome(outcome) }));
        }
        if !is_durable {
            tracing::warn!(shard = core.name, error, "commit outcome unknown; reported to its callers");
            return Vec::new();
        }
        if has_changes {
            core.metrics.commits.inc();
        }
        core.metrics.commit_seconds.observe(core.clock.now().since(started).as_secs_f64());
        core.record_write_success();
        self.backoff = limits::CONNECT_PAUSE_MIN;
        Vec::new()
    }

    pub(crate) fn delete_expired(&mut self, epoch: Epoch, cutoffs: &Cutoffs) -> usize {
        let now = self.core.clock.now();
        if !self.housekeeping.is_due(now) {
            return 0;
        }
        let deleted = self.try_delete_expired(epoch, cutoffs).unwrap_or_else(|abort| {
            match abort {
                Abort::TimedOut => self.core.record_write_failure(&NO_RESPONSE),
                // The next write follows the shard, and the next check finds the lock free.
                Abort::Inactive(_) | Abort::Locked | Abort::Unadmitted => {}
                Abort::Failed(error) | Abort::DiskFull(error) => {
                    tracing::warn!(shard = self.core.name, error, "cannot delete expired rows");
                }
            }
            0
        });
        self.housekeeping.record_check(now, deleted);
        deleted
    }

    fn try_delete_expired(&self, epoch: Epoch, cutoffs: &Cutoffs) -> Result<usize, Abort> {
        let deadline = || self.core.clock.now() + limits::GROUP_TIME_MIN;
        // Writes report a server that is down.
        let Ok((mut session, is_new)) = self.checkout(deadline()) else { return Ok(0) };
        if is_new && forward::should_return_to_file(&self.core, &self.location, false) {
            return Ok(0);
        }
        let deleted = maintenance::delete_expired(&mut session, epoch, cutoffs, deadline());
        match deleted {
            Ok(_) => session.release(),
            Err(Abort::Locked) => self.evict_silent_writer(session),
            Err(_) => {}
        }
        deleted
    }
}

/// The outcome to report when the COMMIT may not be durable. Rejections that depend on stored data become
/// unknown too.
fn unconfirmed_outcome(outcome: WriteOutcome) -> WriteOutcome {
    match outcome {
        WriteOutcome::Committed { .. }
        | WriteOutcome::Rejected(RejectReason::Conflict { .. } | RejectReason::KeyReused) => {
            WriteOutcome::Unknown
        }
        other => other,
    }
}
