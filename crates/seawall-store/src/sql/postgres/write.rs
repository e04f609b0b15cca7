//! The PostgreSQL writer: sends groups through `one_trip`, and runs those that it gets back stepwise, through `group`.
//!
//! ## Why rejections also commit
//!
//! Every stepwise transaction ends with COMMIT, even if it changed nothing. A conflict or a stored idempotency key may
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
use super::one_trip::{Pipeline, can_isolate};
use super::pool::{CheckoutError, Lease};
use super::session::{Call, CommitOutcome, Session};
use super::transaction::{Abort, Uncommitted};
use super::{group, history, maintenance};
use crate::housekeeping::Cutoffs;
use crate::job::Job;
use crate::limits;
use crate::moving::forward;
use crate::shard_core::Core;
use crate::sql::location::ShardLocation;
use crate::types::{Epoch, Position, RejectReason, WriteOutcome};
use crate::writer::{FAILPOINT_PAUSE, Redirect};

pub(super) const NO_RESPONSE: &str = "the server does not respond";

/// A shard's writes, each transaction on a connection from the pool.
pub(crate) struct WriteConnection {
    core: Arc<Core>,
    location: SchemaLocation,
    database: Arc<Database>,
    pipeline: Pipeline,
    housekeeping: Schedule,
    rng: Rng,
    /// The backoff before the next retry.
    backoff: Duration,
}

impl WriteConnection {
    pub(crate) fn new(core: &Arc<Core>, location: &SchemaLocation) -> WriteConnection {
        let database = core.databases.get(&location.server, core.set);
        WriteConnection {
            core: core.clone(),
            location: location.clone(),
            pipeline: Pipeline::new(core, location, &database),
            database,
            housekeeping: Schedule::default(),
            rng: Rng::new(core.seed),
            backoff: limits::CONNECT_PAUSE_MIN,
        }
    }

    /// Returns once every job has its reply, or earlier if queued jobs can follow those in flight.
    pub(crate) fn commit(&mut self, group: Vec<Job>) -> Result<(), Redirect> {
        if !group.is_empty() {
            self.send(group)?;
        }
        let failed = self.pipeline.receive(true);
        if failed.is_empty() { Ok(()) } else { self.commit_stepwise(failed) }
    }

    fn send(&mut self, mut group: Vec<Job>) -> Result<(), Redirect> {
        if !self.pipeline.accepts(&group) || transaction_len(&group) < group.len() {
            return self.commit_stepwise(group);
        }
        self.schedule_housekeeping(&group);

        if !self.pipeline.is_empty() {
            group = self.core.drop_expired(group, &self.core.timeout_reason());
            group.retain(Job::begin);
            group = self.pipeline.send(group);
            if group.is_empty() {
                return Ok(());
            }
        }

        let mut failed = self.pipeline.drain();
        if failed.is_empty() && self.pipeline.accepts(&group) {
            return self.transact(group, true, group::apply);
        }
        failed.extend(group);
        self.commit_stepwise(failed)
    }

    /// Commits `jobs` after the groups in flight, and replies to all.
    pub(crate) fn commit_stepwise(&mut self, jobs: Vec<Job>) -> Result<(), Redirect> {
        let mut group = self.pipeline.drain();
        group.extend(jobs);
        while !group.is_empty() {
            let rest = group.split_off(transaction_len(&group));
            if let Err(mut redirect) = self.transact(group, false, group::apply) {
                redirect.jobs.extend(rest);
                return Err(redirect);
            }
            group = rest;
        }
        Ok(())
    }

    pub(crate) fn disconnect(&mut self) {
        self.pipeline.disconnect();
    }

    /// No group may be in flight.
    pub(crate) fn fence(&mut self, to: Epoch, job: Job) -> Result<(), Redirect> {
        self.transact(vec![job], false, |session, _, _, deadline| {
            maintenance::raise_epoch(session, to, deadline)
        })
    }

    /// Runs jobs in a transaction and replies to them. One that is known not to have committed is retried on a new
    /// connection, until no caller is waiting. With `tries_one_trip`, they may be left in flight instead.
    fn transact(
        &mut self,
        mut group: Vec<Job>,
        mut tries_one_trip: bool,
        work: impl Fn(&mut Session, &Core, &[Job], Mono) -> Result<Uncommitted, Abort>,
    ) -> Result<(), Redirect> {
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
            let now = self.core.clock.now();
            let deadline = earliest.max(now + limits::GROUP_TIME_MIN);
            if std::mem::take(&mut tries_one_trip) {
                group = self.pipeline.start(session, group, deadline);
                continue;
            }
            let result = work(&mut session, &self.core, &group, deadline);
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

    fn schedule_housekeeping(&mut self, group: &[Job]) {
        let has_expiring_rows = group.iter().any(|job| job.has_events() || job.has_key());
        let is_internal = group.iter().any(|job| job.work.positions() == 0);
        self.housekeeping.record_commit(self.core.clock.now(), has_expiring_rows, is_internal);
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
        mut inserts: Vec<Call<'static>>,
        started: Mono,
    ) -> Vec<Job> {
        let core = &self.core.clone();
        let epoch = Core::max_epoch(&group);
        let positions: u64 = group.iter().filter(|j| j.epoch == epoch).map(|j| j.work.positions()).sum();
        let has_events = group.iter().any(Job::has_events);
        self.schedule_housekeeping(&group);
        inserts.extend(self.pipeline.sequence.restart());
        let has_changes = outcomes.iter().any(is_applied);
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
        // While large groups keep having conflicts that the server cannot decide, one round trip would only double the work.
        let is_contended = outcomes.len() >= limits::GATHER_MIN && !outcomes.iter().all(is_applied);
        if is_durable && (!is_contended || can_isolate(&group)) {
            self.pipeline.sequence.confirm();
        }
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

    pub(crate) fn is_housekeeping_due(&self) -> bool {
        self.housekeeping.is_due(self.core.clock.now())
    }

    /// Does nothing while groups are in flight.
    pub(crate) fn delete_expired(&mut self, epoch: Epoch, cutoffs: &Cutoffs) -> usize {
        let now = self.core.clock.now();
        if !self.housekeeping.is_due(now) || !self.pipeline.is_empty() {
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

/// How many of the jobs can share a transaction; at least one. A batch that repeats an idempotency key goes into the next, so
/// that it sees the first one's result.
fn transaction_len(jobs: &[Job]) -> usize {
    let mut keys = HashSet::new();
    let mut bytes = 0;
    let fits = |job: &&Job| {
        bytes += job.work.size();
        bytes <= limits::GROUP_BYTES_MAX
            && job.batch().key.as_ref().is_none_or(|key| keys.insert((key.hk, key.key)))
    };
    jobs.iter().take(limits::GROUP_BATCHES_MAX).take_while(fits).count().max(1)
}

fn is_applied(outcome: &WriteOutcome) -> bool {
    matches!(outcome, WriteOutcome::Committed { again: false, .. })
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
