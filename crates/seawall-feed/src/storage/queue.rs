//! The queue: what is to be done after an answer was given, on disk before that answer.

use seawall_policy::deadline::Deadline;
use seawall_store::{Idem, Sql};
use serde::{Deserialize, Serialize};

use super::{Storage, Trouble, any, batch, read_shard};
use crate::graph::Key;
use crate::id::Id;

const ADD: Sql =
    Sql { name: "add a job", text: "INSERT INTO feed_jobs (hk, priority, id, body) VALUES ($1, $2, $3, $4)" };
const NEXT: Sql = Sql {
    name: "the next jobs",
    text: "SELECT priority, id, body FROM feed_jobs WHERE hk = $1 AND priority BETWEEN 0 AND 2
           AND (priority <> 0 OR id > $2) AND (priority <> 1 OR id > $3) AND (priority <> 2 OR id > $4)
           ORDER BY priority, id LIMIT $5",
};
const DELETE: Sql =
    Sql { name: "delete a job", text: "DELETE FROM feed_jobs WHERE hk = $1 AND priority = $2 AND id = $3" };
const MOVE: Sql = Sql {
    name: "put a job off",
    text: "UPDATE feed_jobs SET priority = $4 WHERE hk = $1 AND priority = $2 AND id = $3",
};
const WAITING: Sql = Sql { name: "how many jobs wait", text: "SELECT COUNT(*) FROM feed_jobs WHERE hk = $1" };

/// What goes first. Within one, the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Priority {
    /// Somebody has just logged in and will look at their feed in a second.
    Login = 0,
    /// Posts for those who are reading now; notices.
    Online = 1,
    /// The same posts for everybody else who is active.
    Active = 2,
}

impl Priority {
    fn of(number: i64) -> Priority {
        match number {
            0 => Priority::Login,
            1 => Priority::Online,
            _ => Priority::Active,
        }
    }
}

/// What is to be done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Job {
    /// A post is to reach those who follow its author, or whoever shared it.
    Spread {
        /// The post.
        post: Id,
        /// Whose.
        author: Id,
        /// Who shared it; nobody where the author posted it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        by: Option<Id>,
        /// When, in seconds since 1970.
        at: u32,
        /// Microseconds within that second; 0 in jobs queued by an earlier version.
        #[serde(default)]
        micros: u32,
        /// When it was queued, in milliseconds since 1970, for how long it took.
        at_ms: i64,
    },
    /// Somebody did something towards somebody: it is counted for ranking, and told.
    Tell {
        /// Who did it.
        from: Id,
        /// Towards whom.
        to: Id,
        /// What.
        what: super::Deed,
        /// When, in seconds since 1970.
        at: u32,
    },
    /// Somebody's feed is to be ready.
    Warm {
        /// Whose.
        reader: Id,
        /// When that is of no use any more, in milliseconds since 1970.
        until_ms: i64,
    },
}

/// A job that waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Queued {
    /// Of all jobs there ever were.
    pub id: i64,
    /// When it is done.
    pub priority: Priority,
    /// What it is; `None` for one that cannot be read, which is thrown away.
    pub job: Option<Job>,
}

/// What is passed over because it could not be done: up to an id of each priority. With one place for the whole queue, what
/// is urgent and new would lie before it, and wait for everything behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Behind([i64; 3]);

impl Behind {
    /// Passes over this job, and older ones of its priority.
    pub fn pass(&mut self, priority: Priority, id: i64) {
        let passed = &mut self.0[priority as usize];
        *passed = id.max(*passed);
    }
}

/// What became of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// All of it.
    All,
    /// The rest is for later.
    Later(Priority),
}

impl Storage {
    /// Puts jobs into the queue together. With the same key they are put there once.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn jobs_add(
        &self,
        jobs: &[(Priority, Job)],
        key: Option<Key>,
        deadline: Deadline,
    ) -> Result<(), Trouble> {
        let Some((_, first)) = jobs.first() else { return Ok(()) };
        let shard = self.shards.of(seawall_store::hk(&first.spread_by().to_be_bytes()));
        let hk = shard.hk_min();
        let add = |(priority, job): &(Priority, Job)| {
            // Our own types serialise.
            let body = serde_json::to_string(job).unwrap_or_default();
            any(&ADD, vec![hk.into(), (*priority as i64).into(), self.job_id().into(), body.into()])
        };
        // The same key always means the same jobs; their times may differ from try to try.
        let key = key.map(|key| Idem { hk, key: key.bytes(), fingerprint: jobs.len() as u64 });
        self.write(batch(hk, key, jobs.iter().map(add).collect()), deadline).await.map(|_| ())
    }

    /// The jobs of a database that come next behind a place, at most `max`.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn jobs(&self, shard: u32, after: Behind, max: usize) -> Result<Vec<Queued>, Trouble> {
        let shard = self.shards.get(shard);
        let max = i64::try_from(max).unwrap_or(i64::MAX);
        let Behind([login, online, active]) = after;
        let args = vec![shard.hk_min().into(), login.into(), online.into(), active.into(), max.into()];
        let rows = read_shard(shard, &NEXT, args).await?;
        let queued = rows.iter().map(|row| {
            let job = serde_json::from_str(row.text(2)?);
            if let Err(error) = &job {
                tracing::error!(%error, "a job in the queue cannot be read; it is thrown away");
            }
            Ok(Queued { priority: Priority::of(row.int(0)?), id: row.int(1)?, job: job.ok() })
        });
        queued.collect()
    }

    /// Takes jobs out of the queue, or puts them off.
    ///
    /// # Errors
    /// See [`Trouble`]; they are done again then, which does no harm.
    pub async fn jobs_done(&self, shard: u32, done: &[(Priority, i64, Done)]) -> Result<(), Trouble> {
        let hk = self.shards.get(shard).hk_min();
        let op = |(priority, id, done): &(Priority, i64, Done)| {
            let mut args = vec![hk.into(), (*priority as i64).into(), (*id).into()];
            match done {
                Done::All => any(&DELETE, args),
                Done::Later(to) => {
                    args.push((*to as i64).into());
                    any(&MOVE, args)
                }
            }
        };
        self.write(batch(hk, None, done.iter().map(op).collect()), self.soon()).await.map(|_| ())
    }

    /// How many jobs wait in a database.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn jobs_waiting(&self, shard: u32) -> Result<u64, Trouble> {
        let shard = self.shards.get(shard);
        let rows = read_shard(shard, &WAITING, vec![shard.hk_min().into()]).await?;
        Ok(rows.first().map_or(Ok(0), |row| row.int(0))?.cast_unsigned())
    }

    /// Rises with time and never repeats within this process; two processes share 2^20 places in each millisecond.
    fn job_id(&self) -> i64 {
        use std::sync::atomic::{AtomicI64, Ordering};
        static LAST: AtomicI64 = AtomicI64::new(0);
        let now = self.clock.wall().0 << 20 | i64::from(std::process::id() & 0xFFFFF);
        let next = |last: i64| Some(now.max(last + 1));
        LAST.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).map_or(now, |last| now.max(last + 1))
    }
}

impl Job {
    /// By what jobs are spread over databases.
    fn spread_by(&self) -> u64 {
        match self {
            Job::Spread { post, .. } => post.get(),
            Job::Tell { to, .. } => to.get(),
            Job::Warm { reader, .. } => reader.get(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use seawall_net::clock::SystemClock;
    use seawall_store::{Files, Options, Plants};

    use super::Priority::{Active, Login, Online};
    use super::*;
    use crate::storage::{SCHEMA, SET};

    fn open(data: &Path) -> Storage {
        let clock = Arc::new(SystemClock::new());
        let options =
            Options { data: data.to_owned(), clock: clock.clone(), seed: 1, plants: Plants::default() };
        Storage { shards: Arc::new(Files::new(options).open(SET, 1, SCHEMA).unwrap()), clock }
    }

    fn job(n: u64) -> Job {
        Job::Warm { reader: Id::try_from(n).unwrap(), until_ms: 0 }
    }

    async fn add(storage: &Storage, jobs: &[(Priority, Job)]) {
        let deadline = Deadline::after(storage.clock.now(), Duration::from_secs(30));
        storage.jobs_add(jobs, None, deadline).await.unwrap();
    }

    async fn waiting(storage: &Storage, behind: Behind) -> Vec<Job> {
        storage.jobs(0, behind, 10).await.unwrap().into_iter().filter_map(|queued| queued.job).collect()
    }

    #[tokio::test]
    async fn jobs_outlast_their_process_and_come_by_priority_and_age() {
        let data = tempfile::tempdir().unwrap();
        let storage = open(data.path());
        add(&storage, &[(Online, job(1)), (Active, job(2)), (Online, job(3)), (Login, job(4))]).await;
        assert_eq!(waiting(&storage, Behind::default()).await, [4, 1, 3, 2].map(job));
        let first = storage.jobs(0, Behind::default(), 2).await.unwrap();
        let done = [(Login, first[0].id, Done::All), (Online, first[1].id, Done::Later(Active))];
        storage.jobs_done(0, &done).await.unwrap();
        drop(storage);
        assert_eq!(waiting(&open(data.path()), Behind::default()).await, [3, 1, 2].map(job));
    }

    #[tokio::test]
    async fn what_is_urgent_and_new_comes_before_the_rest_of_a_backlog() {
        let data = tempfile::tempdir().unwrap();
        let storage = open(data.path());
        add(&storage, &[(Online, job(1)), (Active, job(2)), (Active, job(3))]).await;
        let mut behind = Behind::default();
        for failed in storage.jobs(0, behind, 2).await.unwrap() {
            behind.pass(failed.priority, failed.id);
        }
        add(&storage, &[(Online, job(4)), (Login, job(5))]).await;
        assert_eq!(waiting(&storage, behind).await, [5, 4, 3].map(job));
    }
}
