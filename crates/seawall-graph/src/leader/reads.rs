//! The leader's read path: the cache, then the store behind a read permit and the circuit breaker.
//!
//! Futures are pinned before they are wrapped: an `async fn` that takes one by value copies it and holds it twice.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use seawall_policy::Outcome;
use seawall_policy::deadline::Deadline;
use seawall_store::Freshness;
use tokio::time::timeout;

use super::Leader;
use crate::cache::Requirement;
use crate::call::{GraphError, Key, Version};
use crate::degradation::CallKind;
use crate::edges::Edges;
use crate::message::{FillRequest, FillResponse, KeyState, PointQuery, RangeQuery};
use crate::metrics::FillOutcome;
use crate::storage::StorageError;

/// Maximum wait for a read permit. Client requests have their own deadline; this bounds the reads that have
/// none.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

impl Leader {
    pub(super) async fn fill(
        &self,
        fill: FillRequest,
        deadline: Deadline,
    ) -> Result<FillResponse, GraphError> {
        if fill.critical {
            let state = self.with_deadline(deadline, pin!(self.load_state(fill.key, fill.edges))).await?;
            self.cache.refresh(fill.key, &state, self.clock.now());
            return Ok(FillResponse { state, is_stale: false });
        }
        let shard = self.storage.shard_of(fill.key.id());
        if self.degradation.serves_stale(shard)
            && let Some(response) = self.cached_fallback(&fill)
        {
            return Ok(response);
        }
        match self.with_deadline(deadline, pin!(self.read_through(fill))).await {
            Err(error @ (GraphError::Unavailable { .. } | GraphError::Busy)) => {
                self.cached_fallback(&fill).ok_or(error)
            }
            result => result,
        }
    }

    /// The cached state even if it has expired, provided it has the required version.
    fn cached_fallback(&self, fill: &FillRequest) -> Option<FillResponse> {
        let need = Requirement { edges: fill.edges, min_version: fill.min_version };
        let response = self.cache.fallback(fill.key, need, self.clock.now())?;
        (response.state.version() >= fill.min_version).then_some(response)
    }

    /// Reads from the cache, or fills it from the store once for all concurrent callers.
    pub(super) async fn read_through(&self, fill: FillRequest) -> Result<FillResponse, GraphError> {
        let need = Requirement { edges: fill.edges, min_version: fill.min_version };
        let load = |need: Requirement| async move {
            // Every change that the cache has applied is included, and later ones arrive by the change stream.
            let seen = self.storage.freshness_seen(fill.key.id());
            let mut state = self.load_state_at(fill.key, need.edges, seen).await?;
            // The ticket may be from a newer leader, whose writes this process has yet to see.
            if state.version() < need.min_version && seen != Freshness::Primary {
                state = self.load_state(fill.key, need.edges).await?;
            }
            Ok(FillResponse { state, is_stale: false })
        };
        self.cache.fetch(fill.key, need, self.clock.now(), load).await
    }

    /// Reads a key's state from the primary, bypassing the cache.
    pub(super) async fn load_state(&self, key: Key, edges: u32) -> Result<KeyState, GraphError> {
        self.load_state_at(key, edges, Freshness::Primary).await
    }

    async fn load_state_at(
        &self,
        key: Key,
        edges: u32,
        freshness: Freshness,
    ) -> Result<KeyState, GraphError> {
        let shard = self.storage.shard_of(key.id());
        match key {
            Key::Object(id) => {
                let (object, _) = self.read_store(shard, pin!(self.storage.object_at(id, freshness))).await?;
                Ok(KeyState::Object(object))
            }
            Key::List(id1, atype) => {
                let (head, _) =
                    self.read_store(shard, pin!(self.storage.head_at(id1, atype, edges, freshness))).await?;
                Ok(KeyState::List(head))
            }
        }
    }

    pub(super) async fn range(&self, range: RangeQuery, deadline: Deadline) -> Result<Edges, GraphError> {
        let shard = self.storage.shard_of(range.id1);
        self.with_deadline(deadline, self.read_store(shard, pin!(self.storage.range(&range)))).await
    }

    pub(super) async fn points(&self, points: PointQuery, deadline: Deadline) -> Result<Edges, GraphError> {
        let shard = self.storage.shard_of(points.id1);
        self.with_deadline(deadline, self.read_store(shard, pin!(self.storage.points(&points)))).await
    }

    pub(super) async fn source_version(&self, key: Key, deadline: Deadline) -> Result<Version, GraphError> {
        Ok(self.with_deadline(deadline, pin!(self.load_state(key, 1))).await?.version())
    }

    /// Runs a store read under a read permit, if the breaker admits it.
    pub(super) async fn read_store<T>(
        &self,
        shard: u32,
        read: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, GraphError> {
        let count_rejected = |error| {
            self.metrics.count_fill(FillOutcome::Rejected);
            error
        };
        let _permit = self.read_permits.acquire(shard, PERMIT_TIMEOUT).await.map_err(count_rejected)?;
        let start = self.clock.now();
        let classify = |read: &Result<T, StorageError>| outcome(read.as_ref().err());
        let read =
            self.degradation.call(shard, CallKind::Read, read, classify).await.map_err(count_rejected)?;
        self.metrics.store_read_seconds.observe(self.clock.now().since(start).as_secs_f64());
        let result = read.map_err(|error| self.read_error(shard, &error));
        self.metrics.count_fill(if result.is_ok() { FillOutcome::Succeeded } else { FillOutcome::Failed });
        result
    }

    pub(super) async fn with_deadline<T>(
        &self,
        deadline: Deadline,
        work: impl Future<Output = Result<T, GraphError>>,
    ) -> Result<T, GraphError> {
        let remaining = deadline.at.since(self.clock.now());
        timeout(remaining, work).await.unwrap_or(Err(GraphError::DeadlineExceeded))
    }
}

/// Classifies a read for the breaker.
fn outcome(error: Option<&StorageError>) -> Outcome {
    match error {
        None => Outcome::Success,
        Some(StorageError::Busy) => Outcome::Overloaded,
        Some(StorageError::Timeout) => Outcome::Timeout,
        Some(_) => Outcome::Failed,
    }
}
