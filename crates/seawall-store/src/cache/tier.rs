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
use crate::files::ShardSet;
use crate::read_request::ChangesError;
use crate::selective::SelectiveReader;
use crate::shard::Shard;
use crate::types::{Event, Position};

/// Pages of events read per poll.
const PAGES_MAX: usize = 4;
/// The least pause between two batches of invalidations.
const BATCH_DELAY: Duration = Duration::from_millis(250);
/// How often an idle shard's floor is written, which restores it after Redis has lost it.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// How events invalidate entries.
#[derive(Clone, Copy)]
pub struct Invalidation {
    /// Names the entry that an event invalidates, if any.
    pub key_of: fn(&Event) -> Option<String>,
    /// Whether `key_of` needs the body of an event with this topic and key. Otherwise the body may be empty.
    pub needs_body: fn(&str, &[u8]) -> bool,
}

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
        invalidation: Invalidation,
        host: &Host,
    ) -> Result<RedisTier, CacheError> {
        let prefixes = shards.iter().map(|shard| key_prefix(name, shard, shards)).collect();
        let metrics = RedisMetrics::new(&host.metrics);
        let tier = RedisTier(Arc::new(SharedCache::new(config, prefixes, host.clock.clone(), metrics)?));
        host.tasks.critical("cache-redis", tier.0.clone().keep_connected(host.tasks.clone()));
        for (shard, from) in shards.iter().zip(from) {
            let follow = tier.clone().follow(shard.clone(), *from, invalidation, host.tasks.clone());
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

    async fn follow(self, shard: Shard, mut from: Position, invalidation: Invalidation, tasks: Tasks) {
        let (mut changed, mut reader) = (shard.changed(), SelectiveReader::new(&shard));
        loop {
            let newest = *changed.borrow_and_update();
            let reached = self.poll(shard.index(), &mut reader, from, newest, invalidation).await;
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
        shard: u32,
        reader: &mut SelectiveReader,
        mut from: Position,
        newest: Position,
        invalidation: Invalidation,
    ) -> Option<Position> {
        let (mut to, mut is_gap, mut keys) = (from, false, Vec::new());
        for _ in 0..PAGES_MAX {
            match reader.read(to, &invalidation.needs_body).await {
                Ok(page) => {
                    to = page.through;
                    keys.extend(
                        page.changes.iter().filter_map(|change| (invalidation.key_of)(&change.event)),
                    );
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
        self.0.invalidate(shard, (from, to), is_gap, &keys).await.ok()
    }
}
