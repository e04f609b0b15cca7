//! The writer thread of a shard: groups, one transaction each, answers after COMMIT.
//!
//! What is the same for both engines is here; each has its own way through the transaction.
//!
//! ## Why groups
//!
//! A durable commit costs an fsync, some 200 to 300 a second on an ordinary disk; 64 rows in one commit
//! cost hardly more than one. While one group is being synced the next one gathers in the queue: an idle shard
//! commits a single batch at once, a busy one commits many.
//!
//! Writers who wait for their answers before they write again would fall into two halves, each of which waits for the
//! other's sync. So after a large group the next one waits a little for those who were just answered.
//!
//! ## What may be answered when
//!
//! Before the transaction has begun: busy. Everything else after COMMIT, rejections too, because a
//! conflict may be with a batch of the same group, which is true only if that one is on disk. A caller whose deadline
//! comes first does not wait for that: see [`Turn`].

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::{Mono, Rng, Wall};
use tokio::sync::oneshot;

use crate::files::Home;
use crate::limits;
use crate::queue::Taken;
use crate::shard::Core;
use crate::sql::{postgres, sqlite};
use crate::turn::Turn;
use crate::types::{Batch, Epoch, Why, Written};

/// How long the planted fault sits between answering and committing: time enough to be killed in.
pub(crate) const PLANTED_PAUSE: Duration = Duration::from_millis(20);

/// Something to write and where the answer goes.
pub(crate) struct Job {
    pub(crate) work: Work,
    /// The epoch it is written in the name of.
    pub(crate) epoch: Epoch,
    pub(crate) deadline: Mono,
    pub(crate) turn: Turn,
    pub(crate) reply: oneshot::Sender<Written>,
}

impl Job {
    /// What is to be written. Fences are taken out before a group is made.
    pub(crate) fn batch(&self) -> &Batch {
        let Work::Batch { batch, .. } = &self.work else { unreachable!("fences are taken out before") };
        batch
    }

    /// Takes it into a transaction. False if its caller has withdrawn it, or has left while the lock was waited for.
    pub(crate) fn begin(&self) -> bool {
        !self.reply.is_closed() && self.turn.begin()
    }

    /// Whether it came from a client that will send it again when in doubt.
    pub(crate) fn has_key(&self) -> bool {
        matches!(&self.work, Work::Batch { batch, .. } if batch.key.is_some())
    }
}

pub(crate) enum Work {
    /// `moves`: whether it takes a position even if it tells nothing. Our own small tables do not.
    Batch {
        batch: Batch,
        moves: bool,
    },
    FenceShard(Epoch),
}

impl Work {
    pub(crate) fn size(&self) -> usize {
        match self {
            Work::Batch { batch, .. } => batch.size(),
            Work::FenceShard(_) => 0,
        }
    }

    /// Positions it takes: one per event, so that a follower can stop between any two.
    pub(crate) fn positions(&self) -> u64 {
        match self {
            Work::Batch { batch, moves } => (batch.tell.len() as u64).max(u64::from(*moves)),
            Work::FenceShard(_) => 0,
        }
    }
}

/// The wait before a lock is asked for again.
pub(crate) fn lock_pause(rng: &mut Rng) -> Duration {
    let (min, max) = (limits::LOCK_RETRY_MIN.as_micros() as u64, limits::LOCK_RETRY_MAX.as_micros() as u64);
    Duration::from_micros(min + rng.below(max - min + 1))
}

/// An answer that waits for COMMIT.
pub(crate) type Answer = (oneshot::Sender<Written>, Written);

/// The shard is elsewhere now, and this is still to be written there.
pub(crate) struct Moved {
    pub(crate) to: Home,
    pub(crate) jobs: Vec<Job>,
}

/// Who takes groups through a transaction.
pub(crate) enum Engine {
    Sqlite(sqlite::Writing),
    Postgres(Box<postgres::Writing>),
}

impl Engine {
    /// One transaction for all of them, and an answer to each.
    fn commit(&mut self, core: &Arc<Core>, group: Vec<Job>) {
        self.wherever(core, group, |engine, group| match engine {
            Engine::Sqlite(writing) => writing.commit(group),
            Engine::Postgres(writing) => writing.commit(group),
        });
    }

    fn fence(&mut self, core: &Arc<Core>, to: Epoch, job: Job) {
        self.wherever(core, vec![job], |engine, jobs| {
            jobs.into_iter().try_for_each(|job| match engine {
                Engine::Sqlite(writing) => writing.fence(to, job),
                Engine::Postgres(writing) => writing.fence(to, job),
            })
        });
    }

    /// Writes, and goes after a shard that has moved. The jobs' deadlines bound that.
    fn wherever(
        &mut self,
        core: &Arc<Core>,
        mut jobs: Vec<Job>,
        write: impl Fn(&mut Engine, Vec<Job>) -> Result<(), Moved>,
    ) {
        while let Err(Moved { to, jobs: left }) = write(self, jobs) {
            tracing::warn!(shard = core.name, %to, "the shard has moved, and writes go after it");
            *self = match &to {
                Home::File(path) => Engine::Sqlite(sqlite::Writing::new(core, path)),
                Home::Schema(place) => Engine::Postgres(Box::new(postgres::Writing::new(core, place))),
            };
            jobs = left;
        }
    }

    /// Deletes some old rows; gives their number.
    fn tidy(&mut self, epoch: Epoch, wall: Wall) -> usize {
        match self {
            Engine::Sqlite(writing) => writing.tidy(epoch, wall),
            Engine::Postgres(writing) => writing.tidy(epoch, wall),
        }
    }

    /// Closes the connection, whatever state it is in; the next group opens another.
    fn disconnect(&mut self) {
        match self {
            Engine::Sqlite(writing) => writing.disconnect(),
            Engine::Postgres(writing) => writing.disconnect(),
        }
    }
}

pub(crate) struct Writer {
    core: Arc<Core>,
    engine: Engine,
    tidy_at: Mono,
    /// The last look at old rows deleted as many as it may.
    has_old_rows: bool,
    /// How many were in the last group, and how long it took.
    last: (usize, Duration),
}

impl Writer {
    pub(crate) fn new(core: &Arc<Core>, engine: Engine) -> Writer {
        Writer {
            core: core.clone(),
            engine,
            tidy_at: Mono(0),
            has_old_rows: false,
            last: (0, Duration::ZERO),
        }
    }

    pub(crate) fn run(mut self) {
        let core = self.core.clone();
        loop {
            self.gather();
            let taken = core.writes.take(limits::GROUP_BATCHES_MAX, limits::GROUP_BYTES_MAX, self.patience());
            let jobs = match taken {
                Taken::Items(jobs) => jobs,
                Taken::Nothing => Vec::new(),
                Taken::Closed => return,
            };
            let (count, begun) = (jobs.len(), core.clock.now());
            core.behind.store(usize::MAX, Ordering::Relaxed);
            // A panic loses the jobs in hand, which their callers see as unknown, and nothing else.
            let round = AssertUnwindSafe(|| {
                self.write(jobs);
                self.tidy();
            });
            if catch_unwind(round).is_err() {
                tracing::error!(shard = core.name, "the writer panicked; it connects again");
                self.engine.disconnect();
            }
            self.last = (count, core.clock.now().since(begun));
        }
    }

    /// Waits for those who were just answered, if they were many.
    fn gather(&self) {
        let (answered, took) = self.last;
        // Counted before anybody could come back.
        let all = self.core.behind.load(Ordering::Relaxed).saturating_add(answered);
        if answered >= limits::GATHER_MIN && all <= limits::GROUP_BATCHES_MAX {
            let patience = (took / limits::GATHER_PART).min(limits::GATHER_TIME_MAX);
            self.core.writes.gather(all, limits::GROUP_BYTES_MAX, patience);
        }
    }

    /// How long to wait for batches before old rows are looked for: not long if the last look left some.
    fn patience(&self) -> Duration {
        if self.has_old_rows { limits::HOUSEKEEPING_PAUSE } else { limits::HOUSEKEEPING_EVERY }
    }

    /// A fence of the shard is a transaction of its own, in its place among the batches.
    fn write(&mut self, jobs: Vec<Job>) {
        let mut group = Vec::new();
        for job in jobs {
            if let Work::FenceShard(to) = job.work {
                self.engine.commit(&self.core, std::mem::take(&mut group));
                self.engine.fence(&self.core, to, job);
            } else {
                group.push(job);
            }
        }
        self.engine.commit(&self.core, group);
    }

    fn tidy(&mut self) {
        let now = self.core.clock.now();
        if now < self.tidy_at {
            return;
        }
        let epoch = Epoch(self.core.epoch.load(Ordering::Acquire));
        let rows = self.engine.tidy(epoch, self.core.clock.wall());
        self.core.metrics.expired_rows.inc_by(rows as u64);
        // A full step means there is more: go on after the next group, or soon if none comes.
        self.has_old_rows = rows >= limits::HOUSEKEEPING_ROWS_MAX;
        self.tidy_at = if self.has_old_rows { now } else { now + limits::HOUSEKEEPING_EVERY };
    }
}

impl Core {
    /// The jobs somebody still waits for and whose time is not over; who is late hears `why`.
    pub(crate) fn still_wanted(&self, group: Vec<Job>, why: &Why) -> Vec<Job> {
        let now = self.clock.now();
        let (wanted, late): (Vec<Job>, Vec<Job>) =
            group.into_iter().filter(|job| !job.reply.is_closed()).partition(|job| now < job.deadline);
        for job in late {
            self.answer((job.reply, Written::Rejected(why.clone())));
        }
        wanted
    }

    /// Who has waited for an engine that is not there should not take that for a busy one.
    pub(crate) fn why_late(&self) -> Why {
        if self.is_failing.load(Ordering::Acquire) { Why::ReadOnly } else { Why::Busy }
    }

    /// The newest epoch among them. Handles of an older reign may still be about in this process.
    pub(crate) fn reign(group: &[Job]) -> Epoch {
        group.iter().map(|job| job.epoch).max().unwrap_or_default()
    }

    /// Somebody else's epoch stands in the shard; logged once.
    pub(crate) fn fenced(&self, current: Epoch) {
        if self.fenced_by.swap(current.0, Ordering::AcqRel) != current.0 {
            tracing::warn!(
                shard = self.name,
                current = current.0,
                "another writer took over, writes are fenced"
            );
        }
    }

    pub(crate) fn answer(&self, (reply, written): Answer) {
        if self.behind.load(Ordering::Relaxed) == usize::MAX {
            self.behind.store(self.writes.len(), Ordering::Relaxed);
        }
        // Refusals and doubts are counted by the caller, who may have come to another answer by now.
        if let Written::Committed { again, .. } = &written {
            if *again { &self.metrics.repeats } else { &self.metrics.batches }.inc();
        }
        // Whoever stopped waiting needs no answer.
        let _ = reply.send(written);
    }
}
