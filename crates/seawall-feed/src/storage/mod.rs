//! What the feed keeps by itself: who may log in, the queue, notices, models. Everything people see of each other is in
//! the graph. The only folder that knows tables and statements.

mod accounts;
mod lease;
mod models;
mod notices;
mod queue;
mod schema;

use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Fault, Host};
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use seawall_store::{
    Batch, Expect, Files, Freshness, Idem, Mismatch, Op, Position, ReadError, Rows, Shard, ShardSet, Sql,
    Value, Why, Written,
};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::refusal::Refusal;

pub use accounts::{Account, Claimed, make_token, token_user};
pub use models::{MODELS_MAX, Stored};
pub use notices::{Deed, NOTICES_KEPT, Notice};
pub use queue::{Behind, Done, Job, Priority, Queued};
pub use schema::{SCHEMA, SET};

/// How long one read may take. A point read takes microseconds.
const READ_PATIENCE: Duration = Duration::from_secs(1);
/// How long a write may take that nobody waits for.
const WRITE_PATIENCE: Duration = Duration::from_secs(2);
/// When a store that takes no writes may take some again.
const RETRY: Duration = Duration::from_secs(5);

/// Why the store did not do it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// Too much to do, or it took too long. Nothing was written.
    #[error("the store is busy")]
    Busy,
    /// It takes no writes: the disk is full.
    #[error("the store takes no writes")]
    ReadOnly,
    /// A statement met another state than it expects.
    #[error("the store met another state than expected")]
    Conflict,
    /// The key was used for another request.
    #[error("the key was used for another request")]
    KeyReused,
    /// Perhaps done; only writing again with the same key tells.
    #[error("it is not known whether the store did this")]
    Unknown,
    /// The engine failed, or we asked for something impossible; for the log.
    #[error("{0}")]
    Failed(String),
}

impl From<Why> for Trouble {
    fn from(why: Why) -> Trouble {
        match why {
            Why::Conflict { .. } => Trouble::Conflict,
            Why::KeyReused => Trouble::KeyReused,
            Why::ReadOnly => Trouble::ReadOnly,
            Why::Busy => Trouble::Busy,
            Why::Fenced { .. } | Why::TooLarge | Why::Invalid(_) => Trouble::Failed(why.to_string()),
        }
    }
}

impl From<ReadError> for Trouble {
    fn from(error: ReadError) -> Trouble {
        match error {
            ReadError::Busy | ReadError::Deadline => Trouble::Busy,
            other => Trouble::Failed(other.to_string()),
        }
    }
}

impl From<Mismatch> for Trouble {
    fn from(mismatch: Mismatch) -> Trouble {
        Trouble::Failed(mismatch.to_string())
    }
}

impl From<Trouble> for Refusal {
    fn from(trouble: Trouble) -> Refusal {
        match trouble {
            Trouble::Busy => Refusal::Busy,
            Trouble::ReadOnly => Refusal::ReadOnly { retry: RETRY },
            Trouble::KeyReused => Refusal::KeyReused,
            Trouble::Unknown => Refusal::Unknown,
            Trouble::Conflict | Trouble::Failed(_) => Refusal::Broken(trouble.to_string()),
        }
    }
}

/// The databases. Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    shards: Arc<ShardSet>,
    clock: Arc<dyn Clock>,
}

impl Storage {
    /// Opens the files, making those that are not there.
    ///
    /// # Errors
    /// They cannot be used; the fault says what to do.
    pub async fn open(files: Files, shards: u32, host: &Host) -> Result<Storage, Fault> {
        let opening = host.tasks.blocking(move || files.open(SET, shards, SCHEMA)).await;
        let set = opening.map_err(|e| Fault::because("cannot open the feed", e))?;
        let set = set.map_err(|e| Fault::because("cannot open the feed", e))?;
        Ok(Storage { shards: Arc::new(set), clock: host.clock.clone() })
    }

    /// How many databases there are.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.shards.len()
    }

    /// Wakes when something was committed to a database, by this process or another.
    #[must_use]
    pub fn changed(&self, shard: u32) -> watch::Receiver<Position> {
        self.shards.get(shard).changed()
    }

    fn soon(&self) -> Deadline {
        Deadline::after(self.clock.now(), WRITE_PATIENCE)
    }

    /// Does it or nothing of it. Where its fate is unknown it is written once more, which tells: everything written here
    /// may be written twice.
    async fn write(&self, batch: Batch, deadline: Deadline) -> Result<(Vec<Rows>, bool), Trouble> {
        let shard = self.shards.of(batch.hk);
        let mut last = shard.write(batch.clone(), deadline.at).await;
        if matches!(last, Written::Unknown) {
            last = match shard.write(batch, self.soon().at).await {
                // These have seen what the first try did. All others leave its fate as unknown as it was.
                known @ (Written::Committed { .. }
                | Written::Rejected(Why::Conflict { .. } | Why::KeyReused)) => known,
                _ => Written::Unknown,
            };
        }
        match last {
            Written::Committed { rows, again, .. } => Ok((rows, again)),
            Written::Rejected(why) => Err(why.into()),
            Written::Unknown => Err(Trouble::Unknown),
        }
    }

    async fn read(&self, sql: &'static Sql, hk: i64, rest: Vec<Value>) -> Result<Rows, Trouble> {
        let args = std::iter::once(hk.into()).chain(rest).collect();
        read_shard(self.shards.of(hk), sql, args).await
    }
}

async fn read_shard(shard: &Shard, sql: &'static Sql, args: Vec<Value>) -> Result<Rows, Trouble> {
    let reading = shard.read(Freshness::Primary, sql, args);
    let read = timeout(READ_PATIENCE, reading).await.unwrap_or(Err(ReadError::Deadline));
    Ok(read.map(|fresh| fresh.rows)?)
}

fn batch(hk: i64, key: Option<Idem>, ops: Vec<Op>) -> Batch {
    Batch { hk, key, owned: None, ops, tell: Vec::new() }
}

/// A statement that must touch exactly one row.
fn one(sql: &'static Sql, args: Vec<Value>) -> Op {
    Op { sql, args, expect: Expect::Rows(1) }
}

/// A statement that may touch any number of rows.
fn any(sql: &'static Sql, args: Vec<Value>) -> Op {
    Op { sql, args, expect: Expect::Any }
}
