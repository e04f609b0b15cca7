//! The Redis tier on its own, for a system that has its own in-process caches and event keys.
//!
//! The rules are those of [`shared`](super::shared), but the caller names the floor of each lookup. Invalidations are
//! applied in batches, because such a stream is mostly events that concern no entry.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;

use super::metrics::RedisMetrics;
use super::shared::SharedCache;
use super::{CacheError, Redis, key_prefix};
use crate::changes::ChangesError;
use crate::files::ShardSet;
use crate::shard::Shard;
use crate::types::{Event, Position};

/// Events read per poll.
const EVENTS_MAX: usize = 1000;
/// The least pause between two batches of invalidations.
const BATCH_DELAY: Duration = Duration::from_millis(250);
/// How often an idle shard's floor is written, which restores it after Redis has lost it.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Names the entry that an event invalidates, if any.
pub type KeyOf = fn(&Event) -> Option<String>;

/// Entries in Redis that the change stream invalidates. A failure of Redis is a miss.
#[derive(Clone)]
pub struct RedisTier(Arc<SharedCache>);

impl RedisTier {
    /// Connects in the background, and follows each shard from its position in `from`, which must be current. `name`
    /// is the prefix of the keys, and must differ between installations that share a Redis.
    ///
    /// # Errors
    /// The URL is invalid, or the password file is unreadable.
    pub fn open(
        config: &Redis,
        name: &str,
        shards: &ShardSet,
        from: &[Position],
        key_of: KeyOf,
        host: &Host,
    ) -> Result<RedisTier, CacheError> {
        let prefixes = shards.iter().map(|shard| key_prefix(name, shard, shards)).collect();
        let metrics = RedisMetrics::new(&host.metrics);
        let tier = RedisTier(Arc::new(SharedCache::new(config, prefixes, host.clock.clone(), metrics)?));
        host.tasks.critical("cache-redis", tier.0.clone().keep_connected(host.tasks.clone()));
        for (shard, from) in shards.iter().zip(from) {
            let follow = tier.clone().follow(shard.clone(), *from, key_of, host.tasks.clone());
            host.tasks.critical("cache-follow", follow);
        }
        Ok(tier)
    }

    /// Returns a value that is valid up to at least `floor`, with the position that it is valid up to.
    pub async fn get(&self, shard: u32, key: &str, floor: Position) -> Option<(Bytes, Position)> {
        let (value, at) = self.0.get(shard, key, floor).await?;
        Some((value?, at))
    }

    /// Stores a value that was read or committed at `at`, unless it may have changed since. `None` hides older values at
    /// once, without waiting for the change stream.
    pub async fn put(&self, shard: u32, key: &str, value: Option<Bytes>, at: Position, ttl: Duration) {
        self.0.fill_for(shard, key, value.as_ref(), at, ttl).await;
    }

    /// See [`Cache::observe_redis`](super::Cache::observe_redis).
    pub fn observe(&self, observer: impl Fn(Option<String>) + Send + Sync + 'static) {
        self.0.observe(Box::new(observer));
    }

    async fn follow(self, shard: Shard, mut from: Position, key_of: KeyOf, tasks: Tasks) {
        let mut changed = shard.changed();
        loop {
            let newest = *changed.borrow_and_update();
            let reached = self.poll(&shard, from, newest, key_of).await;
            let has_more = reached.is_some_and(|reached| reached != from && reached < newest);
            from = reached.unwrap_or(from);
            if has_more {
                continue;
            }
            if !tasks.sleep(BATCH_DELAY).await {
                return;
            }
            drop(tokio::time::timeout(IDLE_INTERVAL - BATCH_DELAY, changed.changed()).await);
        }
    }

    /// Applies one batch, and returns the position to resume from. `newest` was committed before the call.
    async fn poll(
        &self,
        shard: &Shard,
        mut from: Position,
        newest: Position,
        key_of: KeyOf,
    ) -> Option<Position> {
        let (mut to, mut is_gap, mut keys) = (from, false, Vec::new());
        // The second read usually finds the end of the stream, which lets the floor pass commits without events.
        for _ in 0..2 {
            match shard.changes(to, EVENTS_MAX).await {
                Ok(events) => {
                    to = events.last().map_or(newest.max(to), |(at, _)| *at);
                    keys.extend(events.iter().filter_map(|(_, event)| key_of(event)));
                }
                Err(ChangesError::TooOld { oldest }) => {
                    (from, to, is_gap) = (oldest, oldest, true);
                    break;
                }
                Err(ChangesError::Read(_)) => return None,
            }
            if to >= newest {
                break;
            }
        }
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        self.0.invalidate(shard.index(), (from, to), is_gap, &keys).await.ok()
    }
}
