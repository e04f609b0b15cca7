//! A read-through cache with two tiers, in-process and Redis, in front of a source.
//!
//! ```text
//! Cache::get      in-process lookup only; never waits                      local
//! Cache::fetch    after a miss, coalesced per key                          flight
//!                   Redis, shared by all processes                         shared
//!                   the source, behind the caller's admission control
//!                   the last known value, however stale
//! Cache::follow   invalidates both tiers from the change stream            follow
//! ```
//!
//! The TTLs (typically 5 minutes in-process and 24 hours in Redis) are only backstops. The store's change
//! stream keeps the tiers correct: each value carries the position it was read at, and no tier accepts a
//! value older than the invalidations it has applied.
//!
//! ## What is absent
//!
//! No admission control for the source: the caller knows its capacity and passes a loader that is already
//! limited. Keys are text and values are opaque bytes. Every change to a value must publish an event with the
//! entry's key. Only creation may omit the event; it becomes visible when the negative entry expires.

mod flight;
mod follow;
mod local;
mod metrics;
mod shared;
mod tier;

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::encoding::{EncodeLabelValue, LabelValueEncoder};
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_policy::cache::Age;
use seawall_policy::hottest::Hottest;
use seawall_policy::{Clock, Mono};

use crate::files::ShardSet;
use crate::shard::Shard;
use crate::storage_error::StorageError;
use crate::types::Position;
use flight::{Flight, Flights, JoinResult};
use follow::{Confirmation, Follower, Subscriber};
use local::LocalCache;
use metrics::Metrics;
use shared::SharedCache;

pub use shared::Config as Redis;
pub use tier::{Invalidation, RedisTier};

/// Number of hot keys tracked. Any key with more than 1/64 of the requests is among them.
pub const HOTTEST_MAX: usize = 64;
/// Without invalidations, only its age tells that a load may have missed a change.
const JOIN_AGE_MAX: Duration = Duration::from_secs(1);

/// The tier that served a request. Each request counts for exactly one tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Tier {
    /// The in-process cache.
    App,
    /// The Redis cache, shared by all processes.
    Redis,
    /// The database.
    Source,
}

impl EncodeLabelValue for Tier {
    fn encode(&self, encoder: &mut LabelValueEncoder) -> fmt::Result {
        let label = match self {
            Tier::App => "app",
            Tier::Redis => "redis",
            Tier::Source => "source",
        };
        label.encode(encoder)
    }
}

/// The result of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lookup {
    /// The value, or `None` if the key does not exist.
    pub value: Option<Bytes>,
    /// The tier that served it.
    pub tier: Tier,
    /// The source failed, and this is the last known value.
    pub is_stale: bool,
}

/// The task that was loading the key ended without a result, because of a panic or shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the cache load was aborted")]
pub struct LoadAborted;

impl From<LoadAborted> for StorageError {
    fn from(error: LoadAborted) -> StorageError {
        StorageError::Failed(error.to_string())
    }
}

/// Sizes and TTLs of the tiers.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Capacity of the in-process cache.
    pub entries_max: usize,
    /// TTL of in-process entries.
    pub ttl: Duration,
    /// TTL of negative entries, of which any client can create any number.
    pub absent_ttl: Duration,
    /// The shared tier.
    pub redis: Redis,
    /// Prefix of the Redis keys. Must differ between installations that share a Redis.
    pub name: String,
}

/// Why a cache cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The Redis URL is invalid.
    #[error("redis.url: {0}")]
    Url(&'static str),
    /// The Redis password file cannot be read.
    #[error("redis.password_file: cannot read it")]
    Password(#[source] io::Error),
}

/// The tiered cache. `E` is the source's error type.
pub struct Cache<E> {
    local: LocalCache,
    shared: Option<Arc<SharedCache>>,
    flights: Flights<Result<Lookup, E>>,
    /// One for each shard.
    confirmations: Box<[Confirmation]>,
    hottest: Mutex<Hottest<Arc<str>>>,
    absent_ttl: Duration,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    metrics: Metrics,
}

impl<E: Clone + From<LoadAborted> + Send + Sync + 'static> Cache<E> {
    /// Creates an empty cache in front of `shards`. Reads the Redis password file, if one is configured.
    pub fn open(settings: Settings, shards: &ShardSet, host: &Host) -> Result<Arc<Cache<E>>, CacheError> {
        let Settings { entries_max, ttl, absent_ttl, redis, name } = settings;
        let metrics = Metrics::new(&host.metrics);
        metrics.entries_max.set(entries_max as i64);
        let mut shared = None;
        if !redis.url.is_empty() {
            let names = shards.iter().map(|shard| key_prefix(&name, shard, shards)).collect();
            let tier = Arc::new(SharedCache::new(&redis, names, host.clock.clone(), metrics.redis.clone())?);
            host.tasks.critical("cache-redis", tier.clone().keep_connected(host.tasks.clone()));
            shared = Some(tier);
        }
        let evictions = metrics.evictions.clone();
        Ok(Arc::new(Cache {
            local: LocalCache::new(entries_max, shards.len(), ttl, absent_ttl, host.seed, evictions),
            shared,
            flights: Flights::new(),
            confirmations: shards.iter().map(|_| Confirmation::default()).collect(),
            hottest: Mutex::new(Hottest::new(HOTTEST_MAX)),
            absent_ttl,
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
            metrics,
        }))
    }

    /// Clears the in-process cache, then invalidates both tiers from the shard's changes after `from`. After
    /// each poll, `on_poll` is called with whether the change stream is readable.
    pub fn follow(
        self: &Arc<Cache<E>>,
        shard: &Shard,
        from: Position,
        on_poll: impl Fn(bool) + Send + Sync + 'static,
    ) {
        // Earlier invalidations will never arrive.
        self.invalidate_all(shard.index(), from);
        self.confirmations[shard.index() as usize].renew(self.clock.now());
        let mut subscribers = vec![Subscriber::Local(Arc::new(on_poll))];
        subscribers.extend(self.shared.clone().map(Subscriber::Shared));
        for subscriber in subscribers {
            let follower = Follower { cache: self.clone(), shard: shard.clone(), from, subscriber };
            self.tasks.critical("cache-follow", follower.run(self.tasks.clone()));
        }
    }

    /// Whether a poll that began in the last 3 s reached the end of the shard's change stream. Check it before
    /// [`Cache::get`], whose result may otherwise have missed any number of changes.
    #[inline]
    #[must_use]
    pub fn is_current(&self, shard: u32, now: Mono) -> bool {
        self.confirmations[shard as usize].is_valid(now)
    }

    /// Looks up `key` in the in-process cache. An entry close to expiry is still valid; see [`Cache::renew`].
    #[inline]
    #[must_use]
    pub fn get(&self, key: &str, now: Mono) -> Option<(Option<Bytes>, Age)> {
        self.local.get(key, now)
    }

    /// Refreshes an entry that is close to expiry in the background, once for all callers that noticed.
    pub fn renew<A, F>(self: &Arc<Cache<E>>, shard: u32, key: &Arc<str>, load: A)
    where
        A: FnOnce() -> F,
        F: Future<Output = Result<(Option<Bytes>, Position), E>> + Send + 'static,
    {
        let now = self.clock.now();
        if self.local.claim_refresh(shard, key, now)
            && let JoinResult::First(flight) = self.flights.join(key, self.local.floor(shard), now)
        {
            self.metrics.renewed.inc();
            self.spawn_load(flight, shard, key, true, load());
        }
    }

    /// Returns the value from the nearest tier that has it, coalescing concurrent requests for the key.
    /// `load` reads the source; if it fails, the last known value is returned. If `is_following` is false
    /// (invalidations are not arriving), cached values are used only when the source fails.
    ///
    /// # Errors
    /// The source's error, if no tier has a value.
    pub async fn fetch<F>(
        self: &Arc<Cache<E>>,
        shard: u32,
        key: &Arc<str>,
        is_following: bool,
        load: F,
    ) -> Result<Lookup, E>
    where
        F: Future<Output = Result<(Option<Bytes>, Position), E>> + Send + 'static,
    {
        let now = self.clock.now();
        if !is_following {
            self.flights.detach_if_older(key, JOIN_AGE_MAX, now);
        }
        let waiter = match self.flights.join(key, self.local.floor(shard), now) {
            JoinResult::First(flight) => {
                let waiter = flight.waiter();
                self.spawn_load(flight, shard, key, is_following, load);
                waiter
            }
            JoinResult::Waiting(waiter) => {
                self.metrics.joined.inc();
                waiter
            }
        };
        waiter.wait().await.unwrap_or_else(|| Err(LoadAborted.into()))
    }

    /// Loads in a separate task, because the first caller may be cancelled.
    fn spawn_load<F>(
        self: &Arc<Cache<E>>,
        flight: Flight<Result<Lookup, E>>,
        shard: u32,
        key: &Arc<str>,
        is_following: bool,
        load: F,
    ) where
        F: Future<Output = Result<(Option<Bytes>, Position), E>> + Send + 'static,
    {
        let (cache, key) = (self.clone(), key.clone());
        let fetch = async move {
            if let Some(lookup) = cache.get_shared(shard, &key, is_following).await {
                return flight.complete(Ok(lookup));
            }
            match load.await {
                Ok((value, at)) => {
                    cache.insert(shard, &key, value.clone(), at);
                    flight.complete(Ok(Lookup { value: value.clone(), tier: Tier::Source, is_stale: false }));
                    // Fill Redis after waking the waiters: it only benefits other processes.
                    if let Some(shared) = &cache.shared {
                        shared.fill(shard, &key, value.as_ref(), at, cache.absent_ttl).await;
                    }
                }
                Err(error) => flight.complete(cache.get_stale(shard, &key).await.ok_or(error)),
            }
        };
        self.tasks.connection("cache-fetch", seawall_net::trace::inherit(fetch));
    }

    async fn get_shared(&self, shard: u32, key: &Arc<str>, is_following: bool) -> Option<Lookup> {
        let shared = self.shared.as_ref().filter(|_| is_following)?;
        let (value, at) = shared.find(shard, key, self.local.floor(shard)).await?;
        // A negative entry already has its TTL in Redis; caching it here too would double that.
        if value.is_some() {
            self.insert(shard, key, value.clone(), at);
        }
        Some(Lookup { value, tier: Tier::Redis, is_stale: false })
    }

    /// The last known value from either tier, for when the source fails.
    async fn get_stale(&self, shard: u32, key: &str) -> Option<Lookup> {
        // Always release the load marker: other processes may be waiting for this load.
        let shared = match &self.shared {
            Some(shared) => shared.abort_load(shard, key, self.local.floor(shard)).await,
            None => None,
        };
        let app = self.local.get_stale(key).map(|value| (value, Tier::App));
        let (value, tier) = app.or(shared.map(|value| (value, Tier::Redis)))?;
        Some(Lookup { value: Some(value), tier, is_stale: true })
    }

    /// Caches a value that was read or committed at position `at`. Returns false if a newer value is known or
    /// may exist.
    pub fn insert(&self, shard: u32, key: &Arc<str>, value: Option<Bytes>, at: Position) -> bool {
        self.local.insert(shard, key, value, at, self.clock.now())
    }
}

/// The prefix of a shard's Redis keys. Entries and floors are ordered by position, so shards whose positions mean
/// different things must not share one. What is left under an old prefix expires.
fn key_prefix(name: &str, shard: &Shard, shards: &ShardSet) -> String {
    // A new epoch means a different database, whose positions may repeat those of the previous one.
    let mut prefix = format!("{name}:{}.{}", shard.index(), shard.epoch().0);
    if shard.history() != 0 {
        prefix += &format!(".h{}", shard.history());
    }
    // The lower half of a split keeps the index but lacks the upper half's events. Under the old prefix it would
    // raise the floor past them, and a process that has yet to reopen the set would trust the entries that they
    // invalidate. The end of the range differs after every split.
    if shard.parent().is_some() {
        let next = shards.iter().map(Shard::hk_min).filter(|hk| *hk > shard.hk_min()).min();
        prefix += &format!(".r{:x}", next.map_or(i64::MAX, |next| next - 1));
    }
    prefix
}

impl<E> Cache<E> {
    /// Calls `observer` with the cause whenever Redis becomes unusable or the cause changes, and with `None` when it
    /// works. A result that is already known is passed at once. Replaces the previous observer.
    pub fn observe_redis(&self, observer: impl Fn(Option<String>) + Send + Sync + 'static) {
        if let Some(shared) = &self.shared {
            shared.observe(Box::new(observer));
        }
    }

    /// Invalidates in-process values of `key` that were read before position `at`.
    pub fn invalidate(&self, shard: u32, key: &str, at: Position) {
        self.local.invalidate(shard, key, at);
        // Detach second: a load started between the two steps could still trust a Redis that has not seen the
        // change, and callers that arrive after this returns must not join it.
        self.flights.detach(key, at);
    }

    fn invalidate_all(&self, shard: u32, at: Position) {
        self.local.invalidate_all(shard, at);
        self.flights.detach_all();
    }

    /// Records a request for hot-key tracking. Call it for a sample of requests only: it takes a lock and may
    /// scan all counters.
    pub fn record_access(&self, key: &str) {
        self.hottest().record(&key.into());
    }

    /// The most requested recent keys, each with its share of the recorded requests; at most [`HOTTEST_MAX`].
    #[must_use]
    pub fn hot_keys(&self, max: usize) -> Vec<(Arc<str>, f64)> {
        self.hottest().top(max)
    }

    fn hottest(&self) -> MutexGuard<'_, Hottest<Arc<str>>> {
        self.hottest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest position of the shard that this process has applied an invalidation for. Reads from the
    /// source must be at least this fresh.
    #[must_use]
    pub fn invalidated_up_to(&self, shard: u32) -> Position {
        self.local.floor(shard)
    }

    /// The number of in-process entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.local.len()
    }

    /// Whether the in-process cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[doc(hidden)]
#[deprecated = "use `Lookup`"]
pub type Answer = Lookup;

#[doc(hidden)]
#[deprecated = "use `LoadAborted`"]
pub use self::LoadAborted as GivenUp;
