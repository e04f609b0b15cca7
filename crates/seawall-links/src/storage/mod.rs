//! Database access: the shards behind their guards. The submodules hold the tables and statements.

mod candidates;
mod counters;
mod counts;
mod follow_ups;
mod indexer;
mod links;
mod revocable;
mod row;
mod schema;
mod search;
mod segment;
mod signature;
mod terms;

use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Failpoints;
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use seawall_policy::{Clock, Mono, Outcome};
use seawall_store::{
    Batch, Committed, Freshness, ReadResponse, RejectReason, Row, Rows, Shard, ShardSet, Spread, Sql, Value,
    WriteOutcome, read_outcome,
};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::config::Config;
use crate::degradation::{Capability, Degradation};
use crate::guard::{Guard, GuardRejection};
use crate::metrics::Metrics;
use crate::name::Name;

pub use links::Written;
pub use revocable::CREDENTIALS;
pub use schema::{SCHEMA, SET};
pub(crate) use search::Search;
pub use search::{Cursor, Index, Scan};
pub use seawall_store::StorageError;
pub use segment::LINKS_MAX as SEGMENT_LINKS_MAX;
pub(crate) use terms::Term;

/// A slower read counts as a store failure. A point read takes microseconds; after a second a stale cache
/// entry serves the client better.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Leaves time within the request's 5 s deadline to resolve an unknown outcome.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The `slow-store` failpoint's concurrency and latency, which simulate a remote database.
const SLOW_READS: usize = 4;
const SLOW_READ: Duration = Duration::from_millis(20);

impl From<GuardRejection> for StorageError {
    fn from(rejection: GuardRejection) -> StorageError {
        match rejection {
            GuardRejection::BreakerOpen(remaining) => StorageError::BreakerOpen(remaining),
            GuardRejection::Full => StorageError::Busy,
        }
    }
}

/// The shards, each behind a read guard and a write guard.
pub struct Storage {
    shards: ShardSet,
    guards: Box<[Guards]>,
    /// Shard indexes in the order of a list.
    list_order: Box<[u32]>,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    /// The `slow-store` failpoint: limits concurrent reads and delays each by [`SLOW_READ`].
    slow: Option<Semaphore>,
    /// The `drop-invalidation` failpoint: an edit publishes no change event.
    drops_events: bool,
}

struct Guards {
    reads: Guard,
    writes: Guard,
}

impl Storage {
    /// Wraps each shard in its guards.
    #[must_use]
    pub fn new(
        shards: ShardSet,
        config: &Config,
        clock: &Arc<dyn Clock>,
        degradation: &Degradation,
        metrics: &Metrics,
        failpoints: &Failpoints,
    ) -> Storage {
        let guard =
            |capability, shard: &Shard| Guard::new(config, clock, degradation, capability, shard.index());
        let guards = shards
            .iter()
            .map(|s| Guards { reads: guard(Capability::Reads, s), writes: guard(Capability::Writes, s) });
        let slow = failpoints.has("slow-store").then(|| Semaphore::new(SLOW_READS));
        // By hash, so that a cursor means the same before and after a split.
        let mut list_order: Box<[u32]> = (0..shards.len()).collect();
        if config.spread == Spread::Ranges {
            list_order.sort_by_key(|index| shards.get(*index).hk_min());
        }
        Storage {
            guards: guards.collect(),
            list_order,
            shards,
            clock: clock.clone(),
            metrics: metrics.clone(),
            slow,
            drops_events: failpoints.has("drop-invalidation"),
        }
    }

    #[must_use]
    pub fn shards(&self) -> &ShardSet {
        &self.shards
    }

    /// The shard-key hash of a code, which is the same on every domain.
    #[must_use]
    pub fn hk(&self, name: &Name) -> i64 {
        self.shards.hk(name.as_str().as_bytes())
    }

    pub(crate) async fn read(
        &self,
        priority: Priority,
        shard: &Shard,
        sql: &'static Sql,
        args: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, StorageError> {
        self.read_with(Freshness::Primary, priority, shard, sql, args).await
    }

    async fn read_with(
        &self,
        freshness: Freshness,
        priority: Priority,
        shard: &Shard,
        sql: &'static Sql,
        args: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, StorageError> {
        let started = self.clock.now();
        let guard = &self.guards[shard.index() as usize].reads;
        let read = shard.timeout(READ_TIMEOUT, async {
            if let Some(slow) = &self.slow {
                let _permit = slow.acquire().await;
                sleep(SLOW_READ).await;
            }
            shard.read(freshness, sql, args).await
        });
        let classify =
            |read: &Result<_, _>| self.unless_outdated(read.as_ref().map_or(Outcome::Timeout, read_outcome));
        let read = guard.call(priority, read, classify).await?;
        self.metrics.store_read_seconds.observe(self.clock.now().since(started).as_secs_f64());
        read.map_err(|_| StorageError::Busy)?.map_err(StorageError::from)
    }

    /// An outdated set rejects every call, which says nothing about the store.
    fn unless_outdated(&self, outcome: Outcome) -> Outcome {
        if self.shards.outdated().is_some() { Outcome::Abandoned } else { outcome }
    }

    /// Writes `batch`, and retries once if the outcome is unknown and the deadline allows. The batch must be
    /// safe to repeat. Also returns whether it was retried.
    pub(crate) async fn write_with_retry(
        &self,
        shard: &Shard,
        batch: &Batch,
        deadline: Deadline,
    ) -> (Result<Committed, StorageError>, bool) {
        let first_attempt = self.write(shard, batch, deadline).await;
        if first_attempt != Err(StorageError::OutcomeUnknown) || deadline.is_past(self.clock.now()) {
            return (first_attempt, false);
        }

        let second = self.write(shard, batch, deadline).await;
        (second.map_err(StorageError::after_unknown_outcome), true)
    }

    pub(crate) async fn write(
        &self,
        shard: &Shard,
        batch: &Batch,
        deadline: Deadline,
    ) -> Result<Committed, StorageError> {
        let started = self.clock.now();
        if deadline.is_past(started) {
            return Err(StorageError::DeadlineExceeded);
        }
        // Before the breaker, because the store has not failed.
        if shard.holds_writes() {
            return Err(StorageError::Held);
        }
        let guard = &self.guards[shard.index() as usize].writes;
        let classify =
            |written: &WriteOutcome| self.unless_outdated(write_outcome(written, deadline, self.clock.now()));
        let write = async {
            // A timeout does not cancel the write, so the outcome is unknown.
            shard
                .timeout(WRITE_TIMEOUT, shard.write(batch.clone(), deadline.at))
                .await
                .unwrap_or(WriteOutcome::Unknown)
        };
        let written = guard.call(Priority::P0, write, classify).await?;
        let now = self.clock.now();
        self.metrics.store_write_seconds.observe(now.since(started).as_secs_f64());
        Committed::from_written(written).map_err(|error| match error {
            StorageError::OutcomeUnknown | StorageError::Busy if deadline.is_past(now) => {
                StorageError::DeadlineExceeded
            }
            error => error,
        })
    }
}

fn first_row(rows: &[Rows]) -> Result<&Row, StorageError> {
    rows.first()
        .and_then(|r| r.first())
        .ok_or_else(|| StorageError::Failed("the statement returned no row".to_owned()))
}

/// Classifies a write for the breaker. A conflict or an invalid statement is not a failure of the store.
fn write_outcome(written: &WriteOutcome, deadline: Deadline, now: Mono) -> Outcome {
    match written {
        WriteOutcome::Committed { .. } => Outcome::Success,
        // A caller with a short deadline must not open the breaker for all callers.
        WriteOutcome::Unknown | WriteOutcome::Rejected(RejectReason::Busy | RejectReason::ReadOnly)
            if deadline.is_past(now) =>
        {
            Outcome::Abandoned
        }
        WriteOutcome::Unknown => Outcome::Failed,
        WriteOutcome::Rejected(reason) => match reason {
            RejectReason::Conflict { .. }
            | RejectReason::KeyReused
            | RejectReason::TooLarge
            | RejectReason::Invalid(_) => Outcome::Success,
            RejectReason::ReadOnly | RejectReason::Fenced { .. } => Outcome::Failed,
            RejectReason::Busy => Outcome::Overloaded,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_past_caller_deadline_is_not_a_store_failure() {
        let deadline = Deadline { at: Mono(10) };
        for written in [WriteOutcome::Unknown, WriteOutcome::Rejected(RejectReason::ReadOnly)] {
            assert_eq!(write_outcome(&written, deadline, Mono(9)), Outcome::Failed);
            assert_eq!(write_outcome(&written, deadline, Mono(11)), Outcome::Abandoned);
        }
    }
}
