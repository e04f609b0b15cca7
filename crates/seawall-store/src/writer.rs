//! A shard's writer thread: commits batches in groups, one transaction per group, and replies after COMMIT.
//!
//! This module holds the engine-independent logic; each engine runs the transaction in its own way.
//!
//! ## Why group commit
//!
//! A durable commit costs an fsync, and an ordinary disk does 200 to 300 per second; 64 rows in one commit
//! cost little more than one. While one group syncs, the next accumulates in the queue, so an idle shard
//! commits a single batch immediately and a busy one commits many. After a large group it may wait briefly
//! for more: see [`gather`].
//!
//! ## When replies are sent
//!
//! Before the transaction begins, the only reply is busy. All others, including rejections, are sent after
//! COMMIT, because a conflict with a batch of the same group holds only once that batch is durable. A caller
//! whose deadline comes first does not wait: see [`JobState`](crate::job_state::JobState).

pub(crate) mod gather;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::Mono;
use tokio::sync::oneshot;

use crate::housekeeping::{Ages, Cutoffs};
use crate::job::{Job, Work};
use crate::limits;
use crate::queue::TakeResult;
use crate::shard_core::Core;
use crate::sql::location::ShardLocation;
use crate::sql::{postgres, sqlite};
use crate::types::{Epoch, RejectReason, WriteOutcome};
use gather::{Gather, Group};

/// How long the `ack_before_commit` failpoint pauses between reply and commit: long enough for a kill to
/// land.
pub(crate) const FAILPOINT_PAUSE: Duration = Duration::from_millis(20);

/// A reply held back until COMMIT.
pub(crate) type PendingReply = (oneshot::Sender<WriteOutcome>, WriteOutcome);

/// The shard has moved, and these jobs must be written at its new location.
pub(crate) struct Redirect {
    pub(crate) to: Box<ShardLocation>,
    pub(crate) jobs: Vec<Job>,
}

/// The writer's database connection.
pub(crate) enum Engine {
    Sqlite(sqlite::WriteConnection),
    Postgres(Box<postgres::WriteConnection>),
}

impl Engine {
    /// Commits the group in one transaction and replies to each job. On PostgreSQL it may return before that, if more
    /// jobs are queued; the next call continues.
    fn commit(&mut self, core: &Arc<Core>, group: Vec<Job>) {
        self.write_following_moves(core, group, |engine, group| match engine {
            Engine::Sqlite(connection) => connection.commit(group),
            Engine::Postgres(connection) => connection.commit(group),
        });
    }

    /// Replies to all groups in flight.
    fn drain(&mut self, core: &Arc<Core>) {
        self.write_following_moves(core, Vec::new(), |engine, jobs| match engine {
            Engine::Sqlite(connection) => connection.commit(jobs),
            Engine::Postgres(connection) => connection.commit_stepwise(jobs),
        });
    }

    fn fence(&mut self, core: &Arc<Core>, to: Epoch, job: Job) {
        self.write_following_moves(core, vec![job], |engine, jobs| {
            jobs.into_iter().try_for_each(|job| match engine {
                Engine::Sqlite(connection) => connection.fence(to, job),
                Engine::Postgres(connection) => connection.fence(to, job),
            })
        });
    }

    /// Runs `write`, and repeats it at the new location if the shard has moved. The jobs' deadlines bound the
    /// loop.
    fn write_following_moves(
        &mut self,
        core: &Arc<Core>,
        mut jobs: Vec<Job>,
        write: impl Fn(&mut Engine, Vec<Job>) -> Result<(), Redirect>,
    ) {
        while let Err(Redirect { to, jobs: remaining }) = write(self, jobs) {
            tracing::warn!(shard = core.name, %to, "shard has moved, redirecting writes");
            *self = match &*to {
                ShardLocation::File(path) => Engine::Sqlite(sqlite::WriteConnection::new(core, path)),
                ShardLocation::Schema(location) => {
                    Engine::Postgres(Box::new(postgres::WriteConnection::new(core, location)))
                }
            };
            jobs = remaining;
        }
    }

    /// Deletes some expired rows and returns their number.
    fn delete_expired(&mut self, epoch: Epoch, cutoffs: &Cutoffs) -> usize {
        match self {
            Engine::Sqlite(connection) => connection.delete_expired(epoch, cutoffs),
            Engine::Postgres(connection) => connection.delete_expired(epoch, cutoffs),
        }
    }

    /// Closes the connection, whatever state it is in; the next group opens another.
    fn disconnect(&mut self) {
        match self {
            Engine::Sqlite(connection) => connection.disconnect(),
            Engine::Postgres(connection) => connection.disconnect(),
        }
    }
}

pub(crate) struct Writer {
    core: Arc<Core>,
    engine: Engine,
    housekeeping_at: Mono,
    /// The last housekeeping step hit its row limit.
    has_expired_rows: bool,
    /// After a slow housekeeping step, the next waits for this time or for enough writes to need it.
    housekeeping_rest_until: Mono,
    batches_since_housekeeping: usize,
    ages: Ages,
    gather: Gather,
}

impl Writer {
    pub(crate) fn new(core: &Arc<Core>, engine: Engine) -> Writer {
        Writer {
            core: core.clone(),
            engine,
            housekeeping_at: Mono(0),
            has_expired_rows: false,
            housekeeping_rest_until: Mono(0),
            batches_since_housekeeping: 0,
            ages: Ages::default(),
            gather: Gather::default(),
        }
    }

    pub(crate) fn run(mut self) {
        let core = self.core.clone();
        loop {
            let taken =
                core.writes.take(limits::GROUP_BATCHES_MAX, limits::GROUP_BYTES_MAX, self.idle_timeout());
            let jobs = match taken {
                TakeResult::Items(jobs) => jobs,
                TakeResult::TimedOut => Vec::new(),
                TakeResult::Closed => return,
            };
            let (count, started) = (jobs.len(), core.clock.now());
            core.backlog.store(usize::MAX, Ordering::Relaxed);
            self.batches_since_housekeeping += count;
            // A panic loses only the current jobs; their callers see an unknown outcome.
            let round = AssertUnwindSafe(|| {
                self.write(jobs);
                self.ages.record(started, *core.newest.borrow());
                self.delete_expired();
            });
            if catch_unwind(round).is_err() {
                tracing::error!(shard = core.name, "writer panicked; reconnecting");
                self.engine.disconnect();
            }
            // It gathers by itself, because its groups overlap.
            if matches!(self.engine, Engine::Postgres(_)) {
                continue;
            }
            let (took, backlog) = (core.clock.now().since(started), core.backlog.load(Ordering::Relaxed));
            self.gather.after(Group { batches: count, took, backlog }, |expected, timeout| {
                core.writes.gather(expected, limits::GROUP_BYTES_MAX, timeout);
                core.writes.len()
            });
        }
    }

    /// How long to wait for batches before housekeeping: briefly, if expired rows remain.
    fn idle_timeout(&self) -> Duration {
        if self.has_expired_rows { limits::HOUSEKEEPING_PAUSE } else { limits::HOUSEKEEPING_EVERY }
    }

    /// A shard fence runs in its own transaction, in queue order with the batches.
    fn write(&mut self, jobs: Vec<Job>) {
        let mut group = Vec::new();
        for job in jobs {
            if let Work::FenceShard(to) = job.work {
                self.engine.commit(&self.core, std::mem::take(&mut group));
                self.engine.drain(&self.core);
                self.engine.fence(&self.core, to, job);
            } else {
                group.push(job);
            }
        }
        self.engine.commit(&self.core, group);
    }

    fn delete_expired(&mut self) {
        let now = self.core.clock.now();
        let is_resting = now < self.housekeeping_rest_until
            && self.batches_since_housekeeping < limits::HOUSEKEEPING_ROWS_MAX / 4;
        if now < self.housekeeping_at || is_resting || self.core.is_outdated() {
            return;
        }
        if matches!(&self.engine, Engine::Postgres(connection) if connection.is_housekeeping_due()) {
            self.engine.drain(&self.core);
        }
        let epoch = Epoch(self.core.epoch.load(Ordering::Acquire));
        let rows = self.engine.delete_expired(epoch, &Cutoffs::at(self.core.clock.wall(), &self.ages));
        self.batches_since_housekeeping = 0;
        // During a move or split, each deleted row is also a change to copy. At full speed, the deletions after a
        // bulk import would outrun the copy, which would then block the writers to catch up.
        if rows > 0 && self.core.clock.now().since(now) >= limits::HOUSEKEEPING_SLOW {
            self.housekeeping_rest_until = self.core.clock.now() + limits::HOUSEKEEPING_REST;
        }
        self.core.metrics.expired_rows.inc_by(rows as u64);
        // A full step means more rows remain: continue after the next group, or soon if none arrives.
        self.has_expired_rows = rows >= limits::HOUSEKEEPING_ROWS_MAX;
        self.housekeeping_at = if self.has_expired_rows { now } else { now + limits::HOUSEKEEPING_EVERY };
    }
}

impl Core {
    /// Returns the jobs that are within their deadline and still awaited. Expired jobs, and all jobs of
    /// an outdated set, are rejected with `reason`.
    pub(crate) fn drop_expired(&self, group: Vec<Job>, reason: &RejectReason) -> Vec<Job> {
        let now = self.clock.now();
        let is_live = |job: &Job| now < job.deadline && !self.is_outdated();
        let (live, expired): (Vec<Job>, Vec<Job>) =
            group.into_iter().filter(|job| !job.reply.is_closed()).partition(is_live);
        for job in expired {
            self.send_reply((job.reply, WriteOutcome::Rejected(reason.clone())));
        }
        live
    }

    /// The rejection for an expired job: a failing engine must not be reported as merely busy.
    pub(crate) fn timeout_reason(&self) -> RejectReason {
        if self.is_failing.load(Ordering::Acquire) { RejectReason::ReadOnly } else { RejectReason::Busy }
    }

    /// The highest epoch in the group. Handles with an older epoch may still exist in this process.
    pub(crate) fn max_epoch(group: &[Job]) -> Epoch {
        group.iter().map(|job| job.epoch).max().unwrap_or_default()
    }

    /// Records that another writer's epoch is current. Logs once per epoch.
    pub(crate) fn record_fenced(&self, current: Epoch) {
        if self.fenced_by.swap(current.0, Ordering::AcqRel) != current.0 {
            tracing::warn!(
                shard = self.name,
                current = current.0,
                "another writer took over, writes are fenced"
            );
        }
    }

    pub(crate) fn send_reply(&self, (reply, outcome): PendingReply) {
        if self.backlog.load(Ordering::Relaxed) == usize::MAX {
            self.backlog.store(self.writes.len(), Ordering::Relaxed);
        }
        // The caller counts rejections and unknown outcomes, because it may already have timed out with a
        // different one.
        if let WriteOutcome::Committed { again, .. } = &outcome {
            if *again { &self.metrics.repeats } else { &self.metrics.batches }.inc();
        }
        // The send fails only if the caller has stopped waiting.
        let _ = reply.send(outcome);
    }
}
