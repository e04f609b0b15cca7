//! Commits a group in one round trip, with several groups in flight on one connection.
//!
//! ```text
//! BEGIN, lock the shard and allocate positions, check the server,
//!     for each batch: check its owner, run and check its statements, insert its events and its key
//! stamp, COMMIT
//! ```
//! All of it is sent at once, so the shard's lock never waits for this process. The server makes every check, and a failed one
//! rolls the whole group back. If a batch was at fault, the group is sent again with its batches *isolated*: each has a savepoint,
//! and the server rolls back only those that fail. That costs a subtransaction per batch, so it is not the default. After a lock
//! timeout it is sent again as it was, at first. After any other failure the group runs *stepwise* (see `group`).
//!
//! `plan` and `statements` write the SQL, `sent` and `outcome` read the results, `sequence` keeps the order through failures, and
//! `pacing` decides when to send.
//!
//! ## Why the lock is held while a standby confirms
//!
//! The lock that allocates positions is also the fence, and makes a batch's conditions hold until it commits. PostgreSQL releases
//! it when the commit becomes visible, so an earlier release would show readers what a failover can lose. And a commit without a
//! position would be missed by the checks that a standby, or a new primary, has everything that a client has seen.

mod outcome;
mod pacing;
mod plan;
mod sent;
mod sequence;
mod statements;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;

use super::budget::Access;
use super::database::Database;
use super::location::SchemaLocation;
use super::pool::Lease;
use super::session::call_no_args;
use super::transaction::Abort;
use super::write::NO_RESPONSE;
use crate::job::Job;
use crate::limits;
use crate::moving::forward;
use crate::shard_core::Core;
use crate::types::Sql;
use crate::writer::gather::{Gather, Group};
use pacing::Pacing;
use plan::Plan;
pub(super) use plan::can_isolate;
use sent::SentGroup;
use sequence::Sequence;
use statements::Shapes;

/// Follows the COMMIT, and so reaches other processes a round trip before the monitor's would. Inside the transaction, it would
/// make the commits of all shards wait for each other.
const NOTIFY: Sql = Sql { name: "announce events", text: "NOTIFY seawall_changes" };

/// Each notification wakes every listening backend.
const NOTIFY_INTERVAL_MIN: Duration = Duration::from_millis(5);

/// Lock timeouts in a row after which a group is still sent in one round trip. A stepwise transaction holds the lock for
/// longer, which makes other writers time out too. But only it ends a silent holder, as it may after the fourth timeout.
const LOCK_RETRIES_MAX: u32 = 2;

/// A shard's groups in flight. Methods that return jobs return those that have not committed and never will, in order.
pub(super) struct Pipeline {
    core: Arc<Core>,
    location: SchemaLocation,
    database: Arc<Database>,
    /// Oldest first.
    groups: VecDeque<SentGroup>,
    /// Held while there are groups.
    session: Option<Lease>,
    pub(super) sequence: Sequence,
    shapes: Shapes,
    /// Whether the next group is expected to have a batch that fails.
    expects_failure: bool,
    lock_retries: u32,
    pacing: Pacing,
    gather: Gather,
    /// Until then, events are left to the monitor, which announces many at once.
    notify_at: Mono,
}

impl Pipeline {
    pub(super) fn new(core: &Arc<Core>, location: &SchemaLocation, database: &Arc<Database>) -> Pipeline {
        Pipeline {
            core: core.clone(),
            location: location.clone(),
            database: database.clone(),
            groups: VecDeque::new(),
            session: None,
            sequence: Sequence::new(),
            shapes: Shapes::default(),
            expects_failure: false,
            lock_retries: 0,
            pacing: Pacing::default(),
            gather: Gather::remote(),
            notify_at: Mono(0),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether it is worth trying the group in one round trip.
    pub(super) fn accepts(&self, group: &[Job]) -> bool {
        self.sequence.is_intact()
            && !self.core.ack_before_commit
            && group.iter().all(|job| job.epoch == group[0].epoch)
    }

    /// Sends jobs that have begun, while nothing is in flight.
    pub(super) fn start(&mut self, mut session: Lease, group: Vec<Job>, deadline: Mono) -> Vec<Job> {
        let ops = group.iter().flat_map(|job| &job.batch().ops);
        if let Err(abort) = self.shapes.learn(&mut session, ops, deadline) {
            return self.requeue_unsent(group, &abort);
        }

        session.driver.link.has_warning = false;
        self.session = Some(session);
        let unsent = self.send(group);
        self.release_if_empty();
        unsent
    }

    /// Sends jobs that have begun, behind those in flight.
    pub(super) fn send(&mut self, jobs: Vec<Job>) -> Vec<Job> {
        let Some(session) = self.session.as_mut().filter(|_| !jobs.is_empty()) else { return jobs };
        let isolates = self.expects_failure && can_isolate(&jobs);
        let predecessor = self.sequence.predecessor;
        let Some(plan) = Plan::new(&self.core, &jobs, isolates, &mut self.shapes, &mut self.sequence) else {
            jobs.iter().for_each(|job| job.state.requeue());
            return jobs;
        };
        let Plan { number, calls, batches, isolated } = plan;
        // Behind groups in flight, the wait would delay their replies.
        if self.groups.is_empty() {
            let earliest = jobs.iter().map(|job| job.deadline).min().unwrap_or_default();
            let deadline = earliest.max(self.core.clock.now() + limits::GROUP_TIME_MIN);
            match session.prepare_repeated(&calls, deadline) {
                Ok(()) | Err(Abort::Locked) => {}
                Err(abort) => {
                    self.disconnect();
                    return self.requeue_unsent(jobs, &abort);
                }
            }
        }

        let pending = session.send(calls);
        let sent_at = self.core.clock.now();

        let mut needs_announcement = jobs.iter().any(Job::has_events);
        if needs_announcement && session.is_direct() && sent_at >= self.notify_at {
            drop(session.send(vec![call_no_args(&NOTIFY)]));
            self.notify_at = sent_at + NOTIFY_INTERVAL_MIN;
            needs_announcement = false;
        }
        self.groups.push_back(SentGroup {
            jobs,
            number,
            predecessor,
            batches,
            isolated,
            pending,
            sent_at,
            needs_announcement,
        });
        Vec::new()
    }

    fn requeue_unsent(&self, jobs: Vec<Job>, abort: &Abort) -> Vec<Job> {
        if matches!(abort, Abort::TimedOut) {
            self.core.record_write_failure(&NO_RESPONSE);
        }
        jobs.iter().for_each(|job| job.state.requeue());
        jobs
    }

    /// Replies to all groups in flight.
    pub(super) fn drain(&mut self) -> Vec<Job> {
        self.receive(false)
    }

    /// Replies to groups until none is in flight or, with `may_overlap`, until queued jobs should be sent. If it returns jobs,
    /// nothing is in flight.
    pub(super) fn receive(&mut self, may_overlap: bool) -> Vec<Job> {
        loop {
            let window = if may_overlap { self.window() } else { None };
            let Some(session) = &mut self.session else { return Vec::new() };
            let Some(oldest) = self.groups.front_mut() else { return Vec::new() };
            let core = &*self.core;
            let deadline = oldest.deadline();
            let waited =
                session.receive(&mut oldest.pending, queued_within(core, window), &*core.clock, deadline);

            if oldest.is_rolled_back(session) && (waited.is_err() || oldest.pending.awaited() == 0) {
                let is_reusable = oldest.has_ended() && !oldest.has_engine_failure();
                if is_reusable && oldest.needs_isolation() {
                    self.expects_failure = true;
                } else if is_reusable && oldest.has_lock_timeout() && self.lock_retries < LOCK_RETRIES_MAX {
                    self.lock_retries += 1;
                } else {
                    return self.requeue_all(is_reusable);
                }
                self.sequence.predecessor = oldest.predecessor;
                let unsent = self.resend();
                if !unsent.is_empty() {
                    return self.drain().into_iter().chain(unsent).collect();
                }
            } else if oldest.pending.awaited() == 0 {
                // A warning says that the server has stopped waiting for its standby.
                let is_unconfirmed = oldest.has_ended() && session.driver.link.has_warning;
                if is_unconfirmed || !oldest.has_ended() || !oldest.record_commit(core) {
                    return self.recover(!is_unconfirmed);
                }
                self.acknowledge_oldest(may_overlap);
            } else if waited.is_ok() {
                if oldest.pending.results.is_empty() {
                    return Vec::new();
                }
            } else if oldest.deadline() > deadline {
                session.driver.link.is_silent = false;
            } else {
                if !oldest.has_run() {
                    core.record_write_failure(&NO_RESPONSE);
                }
                return self.recover(true);
            }
        }
    }

    /// When another group may be sent. A pooler may hand the backend to another client after any COMMIT, and other shards
    /// must get their turn on a scarce connection.
    fn window(&self) -> Option<Range<Mono>> {
        let oldest = self.groups.front().filter(|oldest| oldest.pending.results.is_empty())?;
        let window = self.pacing.window(self.groups.len(), oldest.sent_at, self.groups.back()?.sent_at)?;
        (self.session.as_ref()?.is_direct() && !self.database.pool.has_waiters()).then_some(window)
    }

    fn acknowledge_oldest(&mut self, gathers: bool) {
        let Some(group) = self.groups.pop_front() else { return };
        self.lock_retries = 0;
        self.release_if_empty();
        let now = self.core.clock.now();
        let first_result_at = group.pending.first_result_at.unwrap_or(now);
        self.pacing.record(first_result_at.since(group.sent_at), now.since(first_result_at));

        // While large groups keep having conflicts, sending each twice would only double the work.
        self.expects_failure = group.jobs.len() >= limits::GATHER_MIN && group.has_failed_batch();

        let writes = &self.core.writes;
        let last = Group { batches: group.jobs.len(), took: now.since(group.sent_at), backlog: writes.len() };
        if group.needs_announcement {
            self.database.monitor.announce();
        }
        group.acknowledge(&self.core);

        // The wait would delay the replies to other groups.
        if gathers && self.groups.is_empty() {
            self.gather.after(last, |expected, timeout| {
                writes.gather(expected, limits::GROUP_BYTES_MAX, timeout);
                writes.len()
            });
        }
    }

    fn release_if_empty(&mut self) {
        if let Some(session) = self.session.take_if(|_| self.groups.is_empty()) {
            session.release();
        }
    }

    /// Sends all groups again after a rollback of the oldest. Returns the jobs from the first that cannot be sent.
    fn resend(&mut self) -> Vec<Job> {
        let mut unsent = Vec::new();
        // All at once, because results that are kept but not read would block those behind them.
        let groups = Vec::from_iter(self.groups.drain(..).map(SentGroup::requeue));
        for jobs in groups {
            let mut jobs = self.core.drop_expired(jobs, &self.core.timeout_reason());
            if unsent.is_empty() {
                jobs.retain(Job::begin);
                jobs = self.send(jobs);
            }
            unsent.extend(jobs);
        }
        self.release_if_empty();
        unsent
    }

    /// After a rollback of the oldest group, which makes all later ones fail.
    fn requeue_all(&mut self, is_reusable: bool) -> Vec<Job> {
        let jobs = self.groups.drain(..).flat_map(SentGroup::requeue).collect();
        self.lock_retries = 0;
        if is_reusable {
            self.release_if_empty();
        } else {
            self.shapes = Shapes::default();
        }
        self.disconnect();
        jobs
    }

    /// Gives up the connection. With `resolves`, makes one attempt to learn on another which groups have committed.
    fn recover(&mut self, resolves: bool) -> Vec<Job> {
        let groups = std::mem::take(&mut self.groups);
        self.disconnect();
        let last_durable = if resolves { self.resolve(&groups) } else { None };

        let mut jobs = Vec::new();
        for group in groups {
            match last_durable {
                None => group.reply_unknown(&self.core),
                Some(last) if group.number <= last => {
                    self.database.monitor.announce();
                    group.acknowledge(&self.core);
                }
                Some(_) => jobs.extend(group.requeue()),
            }
        }
        jobs
    }

    fn resolve(&mut self, groups: &VecDeque<SentGroup>) -> Option<i64> {
        let core = &self.core;
        let awaited = groups.iter().flat_map(|group| &group.jobs).filter(|job| !job.reply.is_closed());
        let job = awaited.max_by_key(|job| job.deadline).filter(|job| core.clock.now() < job.deadline)?;
        let (mut session, _) =
            self.database.checkout(core, &self.location, Access::Write, job.deadline).ok()?;
        // This may be a promoted standby that never received a rollback.
        if forward::should_return_to_file(core, &self.location, false) {
            return None;
        }

        let last = self.sequence.resolve(&mut session, core, job.epoch, job.deadline)?;
        session.release();
        Some(last)
    }

    /// Closes the connection. The callers of any groups in flight see an unknown outcome.
    pub(super) fn disconnect(&mut self) {
        self.groups.clear();
        self.session = None;
        self.expects_failure = false;
        self.sequence.interrupt();
    }
}

/// Completes once the shard has a queued write, if that is within `window`.
async fn queued_within(core: &Core, window: Option<Range<Mono>>) {
    if let Some(window) = window {
        while core.writes.len() == 0 {
            core.write_queued.notified().await;
        }
        let wait = window.start.since(core.clock.now());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        if core.clock.now() < window.end {
            return;
        }
    }
    std::future::pending().await
}
