//! The reads and writes that systems make: bounded in time, and with a `Result` for an outcome.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_policy::{Mono, Outcome};

use crate::files::ShardSet;
use crate::limits;
use crate::read_request::ReadError;
use crate::shard::Shard;
use crate::storage_error::StorageError;
use crate::types::{Batch, Freshness, Position, ReadResponse, Sql, WriteOutcome};
use crate::value::{Rows, Value};

/// A batch that is durable.
#[derive(Debug, Clone, PartialEq)]
pub struct Committed {
    /// The batch's position in commit order.
    pub at: Position,
    /// What each statement returned.
    pub rows: Vec<Rows>,
    /// Whether an earlier attempt with the same key had already committed it.
    pub replayed: bool,
}

impl Committed {
    /// Converts the outcome of any kind of write into a `Result`.
    pub fn from_written(written: WriteOutcome) -> Result<Committed, StorageError> {
        match written {
            WriteOutcome::Committed { at, rows, again: replayed } => Ok(Committed { at, rows, replayed }),
            WriteOutcome::Rejected(reason) => Err(reason.into()),
            WriteOutcome::Unknown => Err(StorageError::OutcomeUnknown),
        }
    }
}

impl Shard {
    /// Makes one attempt to [write](Shard::write) a batch.
    pub async fn commit(&self, batch: Batch, deadline: Mono) -> Result<Committed, StorageError> {
        Committed::from_written(self.write(batch, deadline).await)
    }

    /// Runs one read-only statement on the primary, within `limit`.
    pub async fn query(
        &self,
        sql: &'static Sql,
        args: Vec<Value>,
        limit: Duration,
    ) -> Result<Rows, StorageError> {
        Ok(self.read_within(Freshness::Primary, sql, args, limit).await?.rows)
    }

    /// A [read](Shard::read) that fails with [`ReadError::Deadline`] after `limit`.
    pub async fn read_within(
        &self,
        freshness: Freshness,
        sql: &'static Sql,
        args: Vec<Value>,
        limit: Duration,
    ) -> Result<ReadResponse<Rows>, ReadError> {
        // Pinned here, so that the timeout's future holds no copy of it.
        let read = pin!(self.read(freshness, sql, args));
        self.timeout(limit, read).await.unwrap_or(Err(ReadError::Deadline))
    }
}

impl ShardSet {
    /// Runs a statement on every shard, within `limit` on each, and returns the first `max` rows of all. They are
    /// ordered by those of their first two columns that are integers. `max` is bound as the last argument.
    pub async fn query_merged(
        &self,
        sql: &'static Sql,
        mut args: Vec<Value>,
        max: usize,
        limit: Duration,
    ) -> Result<Rows, StorageError> {
        args.push((max as i64).into());

        let mut all = Rows::new();
        let shards = Vec::from_iter(self.iter());
        // More at once would need new connections.
        for shards in shards.chunks(limits::IDLE_CONNECTIONS_KEPT) {
            let reads = Vec::from_iter(shards.iter().map(|shard| shard.query(sql, args.clone(), limit)));
            all.extend(try_join_all(reads).await?.into_iter().flatten());
            // The sort is stable, so a shard's rows that are equal in both columns keep their order.
            all.sort_by_key(|row| (row.int(0).ok(), row.int(1).ok()));
            all.truncate(max);
        }
        Ok(all)
    }
}

/// Classifies a read for a circuit breaker. An invalid statement is not a failure of the store.
#[must_use]
pub fn read_outcome<T>(read: &Result<T, ReadError>) -> Outcome {
    match read {
        Ok(_) | Err(ReadError::TooMany | ReadError::Invalid(_)) => Outcome::Success,
        Err(ReadError::Busy) => Outcome::Overloaded,
        Err(ReadError::Deadline) => Outcome::Timeout,
        Err(ReadError::Engine(_) | ReadError::Lost) => Outcome::Failed,
    }
}
