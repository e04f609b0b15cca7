//! The feed's own tables: accounts, the job queue, notifications and ranking models. Social data lives in the
//! graph. This is the only module with SQL. Rows are routed by `hk`, the shard-key hash.

mod accounts;
mod activity;
mod deleted_posts;
mod deletions;
mod held;
mod locks;
mod models;
mod notifications;
mod people;
mod queue;
mod read_marks;
mod removals;
mod reports;
mod reserved_handles;
mod revocable;
mod revocations;
mod scan;
mod schema;
mod user_flags;
pub(crate) mod user_tables;

use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::ownership::Range;
use seawall_net::host::{Fault, Host};
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, ErrorClass, Files, Op, Position, Rows, Shard, ShardSet, Sql, Value};
use tokio::sync::watch;

use crate::error::FeedError;
use crate::id::Id;

pub use accounts::{Account, ClaimResult, format_token, token_user};
pub(crate) use activity::{ACTIVITY_DAYS, ActiveDay};
pub(crate) use deletions::NotificationKey;
pub use deletions::StoredDeletion;
pub use models::{MODELS_MAX, StoredModel};
pub use notifications::{NOTIFICATIONS_MAX, NotificationKind, StoredNotification};
pub use queue::{Job, JobOutcome, Priority, Queue, QueueCursor, QueuedJob, RangeFilter};
pub(crate) use removals::Removal;
pub(crate) use reports::{Filing, OPEN_REPORTS_PER_USER_MAX, StoredReport};
pub use revocable::CREDENTIALS;
pub use scan::RangeSet;
pub(crate) use scan::Scan;
pub use schema::{OWNERSHIP, SCHEMA, SET};
pub use seawall_store::StorageError;
pub(crate) use user_flags::UserFlag;

/// Timeout of one read. A point read takes microseconds.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a write that has no request deadline.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Suggested retry delay after the database has failed.
const UNAVAILABLE_RETRY_AFTER: Duration = Duration::from_secs(1);
/// Suggested retry delay while the store is read-only.
const READ_ONLY_RETRY_AFTER: Duration = Duration::from_secs(5);

impl From<StorageError> for FeedError {
    fn from(error: StorageError) -> FeedError {
        if error == StorageError::KeyReused {
            return FeedError::KeyReused;
        }

        match error.class() {
            ErrorClass::Overloaded => FeedError::Overloaded,
            ErrorClass::ReadOnly => FeedError::ReadOnly { retry_after: READ_ONLY_RETRY_AFTER },
            ErrorClass::OutcomeUnknown => FeedError::OutcomeUnknown,
            ErrorClass::Unavailable => {
                tracing::debug!(reason = %error, "the store is unavailable");
                FeedError::Unavailable { retry_after: UNAVAILABLE_RETRY_AFTER }
            }
            ErrorClass::Internal => FeedError::Internal(error.to_string()),
        }
    }
}

/// Handle to the feed's database shards. Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    pub(crate) shards: Arc<ShardSet>,
    clock: Arc<dyn Clock>,
}

impl Storage {
    /// Opens the database files, creating missing ones.
    ///
    /// # Errors
    /// The files cannot be used. The fault includes the fix.
    pub async fn open(files: Files, shards: u32, host: &Host) -> Result<Storage, Fault> {
        let opening = host.tasks.blocking(move || files.open(SET, shards, SCHEMA)).await;
        let set = opening.map_err(|e| Fault::because("cannot open the feed", e))?;
        let set = set.map_err(|e| Fault::because("cannot open the feed", e))?;
        Ok(Storage { shards: Arc::new(set), clock: host.clock.clone() })
    }

    #[must_use]
    pub fn shards(&self) -> u32 {
        self.shards.len()
    }

    /// Watches for commits to a shard, by this or another process.
    #[must_use]
    pub fn changed(&self, shard: u32) -> watch::Receiver<Position> {
        self.shards.get(shard).changed()
    }

    fn background_deadline(&self, hk: i64) -> Deadline {
        Deadline::after(self.clock.now(), self.shards.of(hk).time_limit(WRITE_TIMEOUT))
    }

    /// Commits a batch atomically. An unknown outcome is resolved by one retry, which is safe because every
    /// write here may be repeated.
    async fn write(&self, batch: Batch, deadline: Deadline) -> Result<Vec<Rows>, StorageError> {
        let shard = self.shards.of(batch.hk);
        let committed = match shard.commit(batch.clone(), deadline.at).await {
            Err(StorageError::OutcomeUnknown) => {
                let deadline = self.background_deadline(batch.hk);
                let retried = shard.commit(batch, deadline.at).await;
                retried.map_err(StorageError::after_unknown_outcome)?
            }
            result => result?,
        };
        Ok(committed.rows)
    }

    async fn read(&self, sql: &'static Sql, hk: i64, other_args: Vec<Value>) -> Result<Rows, StorageError> {
        let args = std::iter::once(hk.into()).chain(other_args).collect();
        read_shard(self.shards.of(hk), sql, args).await
    }

    /// See [`ShardSet::query_merged`].
    async fn merged(&self, sql: &'static Sql, args: Vec<Value>, max: usize) -> Result<Rows, StorageError> {
        self.shards.query_merged(sql, args, max, READ_TIMEOUT).await
    }
}

async fn read_shard(shard: &Shard, sql: &'static Sql, args: Vec<Value>) -> Result<Rows, StorageError> {
    shard.query(sql, args, READ_TIMEOUT).await
}

/// The range whose owner serves a user.
#[must_use]
pub fn range_of(user: Id) -> Range {
    Range::of(hk_user(user))
}

/// The shard-key hash of a user's rows.
pub(crate) fn hk_user(user: Id) -> i64 {
    seawall_store::hk(&user.get().to_be_bytes())
}

/// A statement whose first arguments are `hk` and the user. It may touch any number of rows.
fn user_op(sql: &'static Sql, user: Id, other_args: impl IntoIterator<Item = Value>) -> Op {
    Op::any(sql, [hk_user(user).into(), user.to_sql().into()].into_iter().chain(other_args).collect())
}

/// Like [`user_op`], but the batch conflicts unless it touches exactly one row.
fn user_condition(sql: &'static Sql, user: Id, other_args: impl IntoIterator<Item = Value>) -> Op {
    Op::one(sql, user_op(sql, user, other_args).args)
}
