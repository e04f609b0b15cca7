//! Durable job queue. A request's follow-up jobs are committed before its response is sent.
//!
//! A shard's queue is the rows at its first shard-key hash (`hk`). A split leaves it to the lower half. The rollback of
//! a split brings the upper half's queue back, so a shard can have further queues, which only shrink.
//!
//! All processes share the queues. The low byte of a job's id is a [`Range`], whose owner runs the job. That is the range
//! of the user who caused it, so the process that commits a job normally runs it too and needs no wake-up from another.
//! In the id of an earlier release, the byte is arbitrary.

use seawall_cluster::ownership::{Range, View};
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, IdempotencyKey, Op, Sql};
use serde::{Deserialize, Serialize};

use super::{Storage, StorageError, range_of, read_shard};
use crate::graph::RequestKey;
use crate::id::Id;

const ADD: Sql =
    Sql { name: "add a job", text: "INSERT INTO feed_jobs (hk, priority, id, body) VALUES ($1, $2, $3, $4)" };
const NEXT: Sql = Sql {
    name: "the next jobs",
    text: "SELECT priority, id, body FROM feed_jobs WHERE hk = $1 AND priority BETWEEN 0 AND 2
           AND (priority <> 0 OR id > $2) AND (priority <> 1 OR id > $3) AND (priority <> 2 OR id > $4)
           AND substr($6, CAST(id % 256 AS INTEGER) + 1, 1) = '1' ORDER BY priority, id LIMIT $5",
};
const DELETE: Sql =
    Sql { name: "delete a job", text: "DELETE FROM feed_jobs WHERE hk = $1 AND priority = $2 AND id = $3" };
const DEFER: Sql = Sql {
    name: "defer a job",
    text: "UPDATE feed_jobs SET priority = $4 WHERE hk = $1 AND priority = $2 AND id = $3",
};
const COUNT: Sql = Sql { name: "count jobs", text: "SELECT COUNT(*) FROM feed_jobs" };
const OTHER_QUEUES: Sql =
    Sql { name: "further job queues", text: "SELECT DISTINCT hk FROM feed_jobs WHERE hk > $1" };

/// Identifies a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Queue {
    hk: i64,
}

/// Selects the jobs of some ranges: a `1` or a `0` for each range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeFilter(String);

impl RangeFilter {
    /// The ranges that this process holds; `None` if there are none.
    #[must_use]
    pub fn held(view: &View) -> Option<RangeFilter> {
        RangeFilter::new(&|range| view.term(range).is_some_and(|term| term.is_held()))
    }

    fn new(is_selected: &dyn Fn(Range) -> bool) -> Option<RangeFilter> {
        let flags: String = Range::all().map(|range| if is_selected(range) { '1' } else { '0' }).collect();
        flags.contains('1').then_some(RangeFilter(flags))
    }
}

/// Job priority, most urgent first. Within a priority, the oldest job runs first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Priority {
    /// Feed warming for a user that just logged in.
    Login = 0,
    /// Fan-out to online readers, and notifications.
    Online = 1,
    /// Deferred fan-out to the other active readers.
    Active = 2,
}

impl Priority {
    fn from_sql(number: i64) -> Priority {
        match number {
            0 => Priority::Login,
            1 => Priority::Online,
            _ => Priority::Active,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Job {
    /// Delivers a post to the followers of its author or sharer.
    #[serde(rename = "spread")]
    FanOut {
        post: Id,
        author: Id,
        /// The sharer, or `None` for an original post.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "by")]
        shared_by: Option<Id>,
        /// Time of the post or share, in Unix seconds.
        at: u32,
        /// Microseconds within that second; 0 in jobs queued by an earlier version.
        #[serde(default)]
        micros: u32,
        /// Enqueue time in Unix milliseconds, for the latency metric.
        at_ms: i64,
    },
    /// Notifies a user of an action and counts it for ranking.
    #[serde(rename = "tell")]
    Notify {
        from: Id,
        to: Id,
        #[serde(rename = "what")]
        kind: super::NotificationKind,
        /// Time of the action, in Unix seconds.
        at: u32,
    },
    /// Builds a reader's feed ahead of their first request.
    Warm {
        reader: Id,
        /// When the job expires, in Unix milliseconds.
        until_ms: i64,
    },
    /// Discards a reader's cached feed, because its owner could not be told of a block or its removal.
    Invalidate { reader: Id },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedJob {
    pub id: i64,
    pub priority: Priority,
    /// `None` if the job cannot be parsed; it is then discarded.
    pub job: Option<Job>,
}

/// Skips failed jobs, up to one id per priority. With a single position for the whole queue, new urgent jobs
/// would sort before it and wait for the entire backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueCursor([i64; 3]);

impl QueueCursor {
    /// Skips this job and older ones of the same priority.
    pub fn skip(&mut self, priority: Priority, id: i64) {
        let skipped = &mut self.0[priority as usize];
        *skipped = id.max(*skipped);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobOutcome {
    Completed,
    /// The remaining work is requeued at this priority.
    Deferred(Priority),
}

impl Storage {
    /// Enqueues jobs atomically, at most once per idempotency key.
    pub async fn enqueue(
        &self,
        jobs: &[(Priority, Job)],
        key: Option<RequestKey>,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let Some((_, first)) = jobs.first() else { return Ok(()) };
        // The key is stored here and not with the queue, so that a retry finds it after a split.
        let key_hk = seawall_store::hk(&first.shard_key().to_be_bytes());
        let hk = self.shards.of(key_hk).hk_min();
        let add = |(priority, job): &(Priority, Job)| {
            // Serialising our own types cannot fail.
            let body = serde_json::to_string(job).unwrap_or_default();
            let id = self.next_job_id(range_of(job.user()));
            let row = vec![hk.into(), (*priority as i64).into(), id.into(), body.into()];
            Op::any(&ADD, row)
        };
        // The same key always means the same jobs. Their times can differ between attempts, so the
        // fingerprint is only their count.
        let key =
            key.map(|key| IdempotencyKey { hk: key_hk, key: key.bytes(), fingerprint: jobs.len() as u64 });
        let ops = jobs.iter().map(add).collect();
        self.write(Batch { key, ..Batch::new(hk, ops) }, deadline).await.map(|_| ())
    }

    /// The queue that a shard's new jobs go to.
    #[must_use]
    pub fn queue(&self, shard: u32) -> Queue {
        Queue { hk: self.shards.get(shard).hk_min() }
    }

    /// The shard's other queues that have jobs.
    pub async fn inherited_queues(&self, shard: u32) -> Result<Vec<Queue>, StorageError> {
        let rows = self.read(&OTHER_QUEUES, self.queue(shard).hk, Vec::new()).await?;
        rows.iter().map(|row| Ok(Queue { hk: row.int(0)? })).collect()
    }

    /// Returns up to `max` of a queue's next jobs after the cursor.
    pub async fn next_jobs(
        &self,
        queue: Queue,
        ranges: &RangeFilter,
        after: QueueCursor,
        max: usize,
    ) -> Result<Vec<QueuedJob>, StorageError> {
        let max = i64::try_from(max).unwrap_or(i64::MAX);
        let QueueCursor([login, online, active]) = after;
        let args = vec![login.into(), online.into(), active.into(), max.into(), ranges.0.as_str().into()];
        let rows = self.read(&NEXT, queue.hk, args).await?;
        let queued = rows.iter().map(|row| {
            let job = serde_json::from_str(row.text(2)?);
            if let Err(error) = &job {
                tracing::error!(%error, "cannot parse a queued job; discarding it");
            }
            Ok(QueuedJob { priority: Priority::from_sql(row.int(0)?), id: row.int(1)?, job: job.ok() })
        });
        queued.collect()
    }

    /// Deletes completed jobs and requeues deferred ones.
    /// On an error they run again, which is harmless.
    pub async fn finish_jobs(
        &self,
        Queue { hk }: Queue,
        outcomes: &[(Priority, i64, JobOutcome)],
    ) -> Result<(), StorageError> {
        let op = |(priority, id, outcome): &(Priority, i64, JobOutcome)| {
            let mut args = vec![hk.into(), (*priority as i64).into(), (*id).into()];
            match outcome {
                JobOutcome::Completed => Op::any(&DELETE, args),
                JobOutcome::Deferred(to) => {
                    args.push((*to as i64).into());
                    Op::any(&DEFER, args)
                }
            }
        };
        let ops = outcomes.iter().map(op).collect();
        self.write(Batch::new(hk, ops), self.background_deadline(hk)).await.map(|_| ())
    }

    /// The jobs in all of a shard's queues.
    pub async fn queue_len(&self, shard: u32) -> Result<u64, StorageError> {
        let rows = read_shard(self.shards.get(shard), &COUNT, Vec::new()).await?;
        Ok(rows.first().map_or(Ok(0), |row| row.int(0))?.cast_unsigned())
    }

    /// 44 bits of milliseconds, a 12-bit sequence and the range. The sequence starts at random, because a process can
    /// also add a job for a range that it does not own.
    pub(super) fn next_job_id(&self, range: Range) -> i64 {
        use std::sync::atomic::{AtomicI64, Ordering};
        static LAST: AtomicI64 = AtomicI64::new(0);
        let start = seawall_net::random::bytes().map_or(0, u16::from_le_bytes) & 0x7FF;
        let now = self.clock.wall().0 << 12 | i64::from(start);
        let next = |last: i64| now.max(last + 1);
        let last = LAST.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
        last.map_or(now, next) << 8 | range.index() as i64
    }
}

impl Job {
    /// The user whose owner runs the job.
    fn user(&self) -> Id {
        match *self {
            Job::FanOut { author, shared_by, .. } => shared_by.unwrap_or(author),
            Job::Notify { from, .. } => from,
            Job::Warm { reader, .. } | Job::Invalidate { reader } => reader,
        }
    }

    /// The value that selects the job's shard.
    fn shard_key(&self) -> u64 {
        match self {
            Job::FanOut { post, .. } => post.get(),
            Job::Notify { to, .. } => to.get(),
            Job::Warm { reader, .. } | Job::Invalidate { reader } => reader.get(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use seawall_net::clock::SystemClock;
    use seawall_store::{Failpoints, Files, Options};

    use super::Priority::{Active, Login, Online};
    use super::*;
    use crate::storage::{SCHEMA, SET};

    fn open(data: &Path) -> Storage {
        let clock = Arc::new(SystemClock::new());
        let options =
            Options { data: data.to_owned(), clock: clock.clone(), seed: 1, plants: Failpoints::default() };
        Storage { shards: Arc::new(Files::new(options).open(SET, 1, SCHEMA).unwrap()), clock }
    }

    fn all() -> RangeFilter {
        RangeFilter::new(&|_| true).unwrap()
    }

    fn job(n: u64) -> Job {
        Job::Warm { reader: Id::try_from(n).unwrap(), until_ms: 0 }
    }

    async fn add(storage: &Storage, jobs: &[(Priority, Job)]) {
        let deadline = Deadline::after(storage.clock.now(), Duration::from_secs(30));
        storage.enqueue(jobs, None, deadline).await.unwrap();
    }

    async fn waiting(storage: &Storage, cursor: QueueCursor) -> Vec<Job> {
        storage
            .next_jobs(storage.queue(0), &all(), cursor, 10)
            .await
            .unwrap()
            .into_iter()
            .filter_map(|queued| queued.job)
            .collect()
    }

    #[tokio::test]
    async fn jobs_survive_restart_in_priority_and_age_order() {
        let data = tempfile::tempdir().unwrap();
        let storage = open(data.path());
        add(&storage, &[(Online, job(1)), (Active, job(2)), (Online, job(3)), (Login, job(4))]).await;
        assert_eq!(waiting(&storage, QueueCursor::default()).await, [4, 1, 3, 2].map(job));
        let first = storage.next_jobs(storage.queue(0), &all(), QueueCursor::default(), 2).await.unwrap();
        let outcomes = [
            (Login, first[0].id, JobOutcome::Completed),
            (Online, first[1].id, JobOutcome::Deferred(Active)),
        ];
        storage.finish_jobs(storage.queue(0), &outcomes).await.unwrap();
        drop(storage);
        assert_eq!(waiting(&open(data.path()), QueueCursor::default()).await, [3, 1, 2].map(job));
    }

    #[tokio::test]
    async fn new_urgent_jobs_precede_the_remaining_backlog() {
        let data = tempfile::tempdir().unwrap();
        let storage = open(data.path());
        add(&storage, &[(Online, job(1)), (Active, job(2)), (Active, job(3))]).await;
        let mut cursor = QueueCursor::default();
        for failed in storage.next_jobs(storage.queue(0), &all(), cursor, 2).await.unwrap() {
            cursor.skip(failed.priority, failed.id);
        }
        add(&storage, &[(Online, job(4)), (Login, job(5))]).await;
        assert_eq!(waiting(&storage, cursor).await, [5, 4, 3].map(job));
    }
}
