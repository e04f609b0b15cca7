//! The follower tier: serves reads from its cache, and forwards misses and writes to the leader.
//!
//! It reaches each key's leader, in this process or another, through [`Upstream`]. A
//! write's changeset is applied here before the response is sent, so clients of this follower read their own
//! writes. Other writers' changes arrive through each shard's change stream (`tail`).
//!
//! ## Staleness
//!
//! A read can be as stale as the change stream lags: milliseconds. A client that must see writes it made
//! elsewhere sends a [`Ticket`]. A client that tolerates no staleness makes a critical read, which goes to
//! the store. While a shard is unavailable, cached entries are served regardless of age and marked as stale.
//! Every read of a shard is marked while its change stream is unconfirmed (`streams`), unless no other process writes.

mod audit;
mod change_log;
mod find;
mod lists;
mod streams;
mod sync;
mod tail;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono};
use seawall_store::Position;
use tokio::time::timeout;

use crate::cache::{Cache, CacheUsage, Lookup, PREFETCH_MAX, Requirement};
use crate::call::{AssocType, GraphError, Key, ObjectType, Version, WriteRequest};
use crate::config::Config;
use crate::id::Id;
use crate::leader::Upstream;
use crate::limits::MULTI_GET_BYTES_MAX;
use crate::message::{
    Change, ChangeRecord, Changeset, FillRequest, FillResponse, KeyState, ListHead, ObjectState,
};
use crate::metrics::Metrics;
use crate::schema::Schema;
use crate::ticket::Ticket;

pub use self::change_log::{ChangeCursor, RecentChanges};

/// How long a read waits for a late confirmation before it is marked as stale.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(200);
const CONFIRMATION_POLL: Duration = Duration::from_millis(10);
/// Maximum concurrent fills per request.
const CONCURRENT_FILLS_MAX: usize = 32;
/// With the `drop-invalidation` failpoint, one key in this many never receives changes.
const DROPS_ONE_IN: u64 = 4;

#[derive(Clone, Copy)]
pub struct ReadOptions<'a> {
    /// The client's earlier writes, which the read must reflect.
    pub ticket: Option<&'a Ticket>,
    /// Bypass the caches and read the store.
    pub critical: bool,
    pub deadline: Deadline,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ReadResult<T> {
    pub value: T,
    /// Whether the value may be stale because the shard is unavailable.
    pub is_stale: bool,
}

/// A cache in front of a leader.
pub struct Follower {
    cache: Cache,
    upstream: Upstream,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    streams: streams::Streams,
    samples: audit::Samples,
    /// Recently changed keys, for `GRAPH.CHANGES`.
    change_log: change_log::ChangeLog,
    /// The `drop-invalidation` failpoint.
    drop_invalidations: bool,
}

/// How fresh a read's result must be.
#[derive(Clone, Copy)]
struct Freshness {
    min_version: Version,
    /// The caches must be bypassed.
    is_critical: bool,
}

impl Follower {
    /// A follower with an empty cache. It assumes that it is a shard's only writer until [`Follower::follow`] is
    /// called for it. `drop_invalidations` enables the `drop-invalidation` failpoint: one key in four never
    /// receives changes.
    #[must_use]
    pub fn new(
        config: &Config,
        upstream: Upstream,
        clock: Arc<dyn Clock>,
        metrics: Metrics,
        drop_invalidations: bool,
    ) -> Arc<Follower> {
        let cache = Cache::new(config.follower_cache, config.follower_ttl);
        let streams = streams::Streams::new(upstream.shards());
        let change_log = change_log::ChangeLog::new();
        Arc::new(Follower {
            cache,
            upstream,
            clock,
            metrics,
            streams,
            samples: audit::Samples::default(),
            change_log,
            drop_invalidations,
        })
    }

    /// Reads an object from the cache. On `None`, call [`Follower::object`].
    #[must_use]
    pub fn cached_object(&self, id: Id, options: &ReadOptions<'_>) -> Option<ObjectState> {
        let freshness = self.cache_freshness(Key::Object(id), options)?;
        // The coarse clock is cheaper than `now`, and its milliseconds of lag do not matter for a TTL in
        // seconds.
        fresh(self.cache.object(id, freshness.min_version, self.clock.coarse()))
    }

    /// Passes a cached object and its version to `read` in place; the hot path (see [`Cache::with_object`]).
    /// On `None`, call [`Follower::object`].
    #[inline]
    pub fn with_cached_object<T>(
        &self,
        id: Id,
        options: &ReadOptions<'_>,
        read: impl FnOnce(Version, Option<(ObjectType, &[u8])>) -> T,
    ) -> Option<T> {
        let freshness = self.cache_freshness(Key::Object(id), options)?;
        self.cache.with_object(id, freshness.min_version, self.clock.coarse(), read)
    }

    /// Iterates over `ids`, prefetching their cache entries in batches (see [`Cache::prefetch`]).
    pub fn prefetched(&self, ids: &[Id]) -> impl Iterator<Item = Id> {
        ids.chunks(PREFETCH_MAX).inspect(|next| self.cache.prefetch(next)).flatten().copied()
    }

    /// Reads an object, which may not exist.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`] if neither a cache nor the shard can serve it;
    /// [`GraphError::DeadlineExceeded`], [`GraphError::Busy`], [`GraphError::Standby`].
    pub async fn object(
        &self,
        id: Id,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<ObjectState>, GraphError> {
        let response = self.read(Key::Object(id), 0, options).await?;
        match response.state {
            KeyState::Object(value) => Ok(ReadResult { value, is_stale: response.is_stale }),
            KeyState::List(_) => Err(unexpected_response()),
        }
    }

    /// Reads objects in request order. Cache misses are filled concurrently.
    ///
    /// # Errors
    /// As [`Follower::object`]; [`GraphError::Invalid`] if the data exceeds [`MULTI_GET_BYTES_MAX`], counting
    /// repeated ids each time.
    pub async fn objects(
        &self,
        ids: &[Id],
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<Vec<ObjectState>>, GraphError> {
        let bytes = &AtomicUsize::new(0);
        let cached: Vec<_> = ids.iter().map(|id| self.cached_object(*id, options)).collect();
        cached.iter().flatten().try_for_each(|state| add_size(state, bytes))?;
        fill_missing(cached, |n| async move {
            let result = self.object(ids[n], options).await?;
            add_size(&result.value, bytes).map(|()| result)
        })
        .await
    }

    /// Forwards a write to the leader and applies its changeset to the cache before returning.
    ///
    /// # Errors
    /// Any [`GraphError`]. After [`GraphError::OutcomeUnknown`], retry with the same idempotency key.
    pub async fn write(&self, command: WriteRequest, deadline: Deadline) -> Result<Changeset, GraphError> {
        self.write_encoded(command, &self.upstream.schema(), deadline).await
    }

    pub(crate) async fn write_encoded(
        &self,
        command: WriteRequest,
        encoded_with: &Arc<Schema>,
        deadline: Deadline,
    ) -> Result<Changeset, GraphError> {
        let changeset = self.upstream.write_encoded(command, encoded_with, deadline).await?;
        self.apply_written(&changeset.changes, changeset.replayed);
        Ok(changeset)
    }

    /// Applies the changes of a write by one of this follower's clients.
    pub(crate) fn apply_written(&self, changes: &[ChangeRecord], replayed: bool) {
        for record in changes {
            self.apply(record.shard, record.position, &record.change);
        }
        if let Some(record) = changes.first().filter(|_| !replayed) {
            self.streams.get(record.shard).probe_lag(record.position, self.clock.now());
            self.observe_lag(record.shard);
        }
    }

    #[must_use]
    pub fn cached_version(&self, key: Key) -> Option<Version> {
        self.cache.version(key)
    }

    /// The keys that this follower has seen change since the cursor `from`.
    ///
    /// # Errors
    /// [`GraphError::Standby`] if no change stream is confirmed.
    pub fn changed_since(&self, from: Option<ChangeCursor>) -> Result<RecentChanges, GraphError> {
        match self.unconfirmed_shard() {
            None => Ok(self.change_log.since(from)),
            Some(_) if self.problem().is_some() => Err(GraphError::Standby),
            Some(_) => Ok(self.change_log.since(None)),
        }
    }

    /// Why this follower can serve no current read at this instant.
    #[inline]
    #[must_use]
    pub fn problem(&self) -> Option<&'static str> {
        let is_cut_off = !self.streams.are_confirmed(self.clock.coarse())
            && !(0..self.upstream.shards()).any(|shard| self.is_confirmed(shard));
        is_cut_off.then_some("cannot confirm the change stream in the store")
    }

    /// A shard whose confirmation is overdue, if there is one.
    #[must_use]
    pub fn unconfirmed_shard(&self) -> Option<u32> {
        if self.streams.are_confirmed(self.clock.coarse()) {
            return None;
        }
        (0..self.upstream.shards()).find(|shard| !self.is_confirmed(*shard))
    }

    #[cold]
    fn is_confirmed(&self, shard: u32) -> bool {
        let stream = self.streams.get(shard);
        self.clock.coarse().0 < stream.valid_until()
            || self.upstream.is_only_writer_since(stream.confirmed_at())
    }

    #[inline]
    fn is_current(&self, key: Key) -> bool {
        self.streams.are_fresh(self.clock.coarse()) || self.is_fresh(self.upstream.shard_of(key.id()))
    }

    #[cold]
    fn is_fresh(&self, shard: u32) -> bool {
        let stream = self.streams.get(shard);
        stream.is_fresh(self.clock.coarse()) || self.upstream.is_only_writer_since(stream.confirmed_at())
    }

    /// A shard that is beyond the staleness bound, if there is one.
    #[must_use]
    pub fn stale_shard(&self) -> Option<u32> {
        (0..self.upstream.shards()).find(|shard| !self.is_fresh(*shard))
    }

    /// Waits until `until` at most for the confirmations that are late, but not yet overdue.
    pub async fn wait_for_confirmations(&self, until: Mono) {
        let is_late = |shard: u32| !self.is_fresh(shard) && self.is_confirmed(shard);
        while !self.streams.are_fresh(self.clock.coarse())
            && (0..self.upstream.shards()).any(is_late)
            && self.clock.now() < until
        {
            tokio::time::sleep(CONFIRMATION_POLL).await;
        }
    }

    fn observe_lag(&self, shard: u32) {
        if let Some(lag) = self.streams.get(shard).take_lag(self.clock.now()) {
            self.metrics.invalidation_lag_seconds.observe(lag.as_secs_f64());
        }
    }

    /// The position up to which a shard's change stream has been applied.
    #[must_use]
    pub fn applied(&self, shard: u32) -> Position {
        Position(self.streams.get(shard).applied.load(Ordering::Acquire))
    }

    /// Time since the follower was last caught up with a shard; zero while it is.
    #[must_use]
    pub fn lag(&self, shard: u32) -> Duration {
        if self.applied(shard) >= *self.upstream.watch_position(shard).borrow() && self.is_confirmed(shard) {
            return Duration::ZERO;
        }
        let confirmed_at = Some(self.streams.get(shard).confirmed_at()).filter(|at| at.0 != u64::MAX);
        self.clock.now().since(confirmed_at.unwrap_or_default())
    }

    #[must_use]
    pub fn usage(&self) -> CacheUsage {
        self.cache.usage()
    }

    fn apply(&self, shard: u32, position: Position, change: &Change) {
        if self.drop_invalidations && change.key().hash().is_multiple_of(DROPS_ONE_IN) {
            return;
        }
        self.streams.get(shard).note_change(change.key(), position);
        self.cache.apply(change);
        // Log it even if the cache already had it: a client may have read the key before that.
        self.change_log.add(change.key());
    }

    /// The read's freshness requirement, or `None` if the cache may not serve it.
    fn cache_freshness(&self, key: Key, options: &ReadOptions<'_>) -> Option<Freshness> {
        if !self.is_current(key) {
            return None;
        }
        let freshness = self.required_freshness(key, options);
        (!freshness.is_critical).then_some(freshness)
    }

    fn required_freshness(&self, key: Key, options: &ReadOptions<'_>) -> Freshness {
        let Some(ticket) = options.ticket.filter(|ticket| ticket.may_constrain(key)) else {
            return Freshness { min_version: Version(0), is_critical: options.critical };
        };
        let wall = self.clock.wall();
        let shard = self.upstream.shard_of(key.id());
        let is_behind = ticket.position(shard, wall) > self.applied(shard);
        Freshness { min_version: ticket.version(key, wall), is_critical: options.critical || is_behind }
    }

    /// Reads a key's state, as fresh as `options` requires, from the cache or the leader.
    async fn read(
        &self,
        key: Key,
        edges: u32,
        options: &ReadOptions<'_>,
    ) -> Result<FillResponse, GraphError> {
        if !self.is_current(key) {
            self.wait_for_confirmations(options.deadline.at.min(self.clock.now() + CONFIRMATION_WAIT)).await;
        }
        let is_lapsed = !self.is_current(key);
        if self.upstream.shard_set().outdated().is_some() {
            return Err(GraphError::Standby);
        }
        let freshness = self.required_freshness(key, options);
        let now = self.clock.now();
        let remaining = options.deadline.at.since(now);
        let need = Requirement { edges, min_version: freshness.min_version };
        let result = if freshness.is_critical {
            self.read_critical(key, need, options).await
        } else if is_lapsed
            && let Some(cached) = self.cache.fallback(key, need, now)
            && cached.state.version() >= need.min_version
        {
            Ok(cached)
        } else {
            let load = |need: Requirement| {
                let fill =
                    FillRequest { key, edges: need.edges, min_version: need.min_version, critical: false };
                let seen = self.streams.get(self.upstream.shard_of(key.id())).last_change(key);
                self.upstream.fill_after(fill, seen, options.deadline)
            };
            // The shared fill may belong to a caller with a later deadline.
            timeout(remaining, pin!(self.cache.fetch(key, need, now, load)))
                .await
                .unwrap_or(Err(GraphError::DeadlineExceeded))
        };
        let mut response = match result {
            Err(error @ (GraphError::Unavailable { .. } | GraphError::Busy)) if !freshness.is_critical => {
                self.cache.fallback(key, need, self.clock.now()).ok_or(error)?
            }
            result => result?,
        };
        response.is_stale |= is_lapsed && !freshness.is_critical;
        if response.is_stale {
            // A ticket is a guarantee: fail instead of returning an older version.
            if response.state.version() < freshness.min_version || freshness.is_critical {
                let shard = self.upstream.shard_of(key.id());
                return Err(GraphError::Unavailable { shard, retry_ms: STALE_RETRY_MS });
            }
            self.metrics.stale_responses.inc();
        }
        Ok(response)
    }

    async fn read_critical(
        &self,
        key: Key,
        need: Requirement,
        options: &ReadOptions<'_>,
    ) -> Result<FillResponse, GraphError> {
        let fill = FillRequest { key, edges: need.edges, min_version: need.min_version, critical: true };
        let response = self.upstream.fill(fill, options.deadline).await?;
        if !response.is_stale {
            self.cache.refresh(key, &response.state, self.clock.now());
        }
        Ok(response)
    }

    /// Reads a list's head: at least its `edges` newest edges.
    async fn head(
        &self,
        id1: Id,
        atype: AssocType,
        edges: u32,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult<ListHead>, GraphError> {
        let response = self.read(Key::List(id1, atype), edges, options).await?;
        match response.state {
            KeyState::List(value) => Ok(ReadResult { value, is_stale: response.is_stale }),
            KeyState::Object(_) => Err(unexpected_response()),
        }
    }
}

/// Adds an object's size to a response's total, and fails above the limit.
fn add_size(state: &ObjectState, bytes: &AtomicUsize) -> Result<(), GraphError> {
    let size = state.object.as_ref().map_or(0, |(_, data)| data.bytes().len());
    if bytes.fetch_add(size, Ordering::Relaxed) + size <= MULTI_GET_BYTES_MAX {
        return Ok(());
    }
    let mib = MULTI_GET_BYTES_MAX >> 20;
    Err(GraphError::Invalid(format!("these objects total more than {mib} MiB; request fewer")))
}

/// Fills the gaps in `cached` with `load`, with bounded concurrency, preserving the order.
async fn fill_missing<T, F>(
    mut cached: Vec<Option<T>>,
    load: impl Fn(usize) -> F,
) -> Result<ReadResult<Vec<T>>, GraphError>
where
    T: Default,
    F: Future<Output = Result<ReadResult<T>, GraphError>>,
{
    let missing = (0..cached.len()).filter(|n| cached[*n].is_none()).collect::<Vec<_>>();
    let fetching = missing.into_iter().map(|n| {
        let future = load(n);
        async move { (n, future.await) }
    });
    let mut fetched = stream::iter(fetching).buffer_unordered(CONCURRENT_FILLS_MAX);
    let mut is_stale = false;
    while let Some((n, result)) = fetched.next().await {
        let result = result?;
        is_stale |= result.is_stale;
        cached[n] = Some(result.value);
    }
    Ok(ReadResult { value: cached.into_iter().map(Option::unwrap_or_default).collect(), is_stale })
}

/// Retry delay when only a stale result is available.
const STALE_RETRY_MS: u64 = 1000;

fn fresh<T>(found: Lookup<T>) -> Option<T> {
    match found {
        Lookup::Fresh(value) => Some(value),
        Lookup::Stale(_) | Lookup::Absent => None,
    }
}

fn unexpected_response() -> GraphError {
    GraphError::Internal("the leader returned the wrong kind of state".to_owned())
}
