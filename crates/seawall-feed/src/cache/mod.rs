//! In-process cache of the home feeds of active readers.
//!
//! The cache can be lost at any time, because a missing feed is rebuilt from the graph. The fan-out worker
//! delivers posts only to feeds that are cached; a reader inactive for a week has none.
//!
//! Each process caches the readers of its own ranges: see [`crate::cluster`].

mod celebrities;
mod feed;
pub mod message;

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_policy::placement::hash;
use seawall_policy::{Clock, Mono};
use tokio::sync::watch;

use self::celebrities::AnnouncedCelebrities;
use self::feed::CachedFeed;
pub(crate) use self::feed::FRESH_MAX;
pub use self::feed::{RESHARE_WINDOW, Ttls};
use self::message::{Audience, BuildContext, BuiltFeed, CachePage, Entry, PageQuery, Push, PushResult};
use crate::id::Id;

/// A reader counts as online for this long after a read.
const ONLINE_WINDOW: Duration = Duration::from_secs(15 * 60);
/// Fixed overhead per feed: the struct, its lock and its table entry.
const FEED_OVERHEAD_BYTES: u64 = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Memory budget for all feeds, in bytes.
    pub budget: u64,
    pub ttls: Ttls,
    /// Feeds of readers inactive for this long are evicted.
    pub active_within: Duration,
    /// Readers following more users than this receive a sample of their posts.
    pub lossy_above: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CacheStats {
    pub feeds: u64,
    /// Memory used, in bytes.
    pub bytes: u64,
    /// Lookups that found a feed.
    pub hits: u64,
    /// Lookups that found none.
    pub misses: u64,
}

#[derive(Clone)]
struct FeedWeighter;

/// A feed with its weight at insertion. The cache weighs it again on eviction and must get the same value.
#[derive(Clone)]
struct WeightedFeed {
    feed: Arc<Mutex<CachedFeed>>,
    weight: u64,
}

impl WeightedFeed {
    fn new(feed: Arc<Mutex<CachedFeed>>) -> WeightedFeed {
        let weight = FEED_OVERHEAD_BYTES + feed.lock().size() as u64;
        WeightedFeed { feed, weight }
    }
}

impl Weighter<Id, WeightedFeed> for FeedWeighter {
    fn weight(&self, _: &Id, cached: &WeightedFeed) -> u64 {
        cached.weight
    }
}

pub struct FeedCache {
    feeds: Cache<Id, WeightedFeed, FeedWeighter>,
    /// Held to add or replace an entry of `feeds`.
    inserting: Mutex<()>,
    options: Options,
    clock: Arc<dyn Clock>,
    celebrities: AnnouncedCelebrities,
    last_build_id: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
    /// Multiplies the TTLs while the cache is degraded (level 2).
    ttl_multiplier: AtomicU64,
    /// Wake-up channels of readers with an open event stream.
    subscribers: Mutex<HashMap<Id, watch::Sender<()>>>,
}

impl FeedCache {
    #[must_use]
    pub fn new(options: Options, clock: Arc<dyn Clock>) -> Arc<FeedCache> {
        // A feed with four authors takes about 2 KiB.
        let expected = usize::try_from(options.budget / 2_048).unwrap_or(usize::MAX).clamp(64, 1 << 20);
        Arc::new(FeedCache {
            feeds: Cache::with_weighter(expected, options.budget, FeedWeighter),
            inserting: Mutex::new(()),
            options,
            clock,
            celebrities: AnnouncedCelebrities::default(),
            last_build_id: AtomicU64::new(0),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            ttl_multiplier: AtomicU64::new(1),
            subscribers: Mutex::default(),
        })
    }

    /// Returns a page of a reader's feed, or `None` on a miss.
    #[must_use]
    pub fn get_page(&self, query: &PageQuery) -> Option<CachePage> {
        let found = self.peek_page(query);
        self.record_lookup(found.is_some());
        found
    }

    /// Like [`FeedCache::get_page`], without counting the lookup.
    #[must_use]
    pub fn peek_page(&self, query: &PageQuery) -> Option<CachePage> {
        let multiplier = self.ttl_multiplier.load(Ordering::Relaxed) as u32;
        let Ttls { fresh_for, stale_max } = self.options.ttls;
        let ttls = Ttls { fresh_for: fresh_for * multiplier, stale_max: stale_max * multiplier };
        self.feeds.get(&query.reader).and_then(|cached| {
            let mut feed = cached.feed.lock();
            self.celebrities.update(&mut feed);
            let sampled = feed.follows() > self.options.lossy_above;
            let page = feed.get_page(query, self.clock.now(), ttls)?;
            Some(CachePage { sampled, ..page })
        })
    }

    pub fn record_lookup(&self, is_hit: bool) {
        let counter = if is_hit { &self.hits } else { &self.misses };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether a reader's feed is cached, however old.
    #[must_use]
    pub fn is_built(&self, reader: Id) -> bool {
        self.feeds.peek(&reader).is_some_and(|cached| cached.feed.lock().is_built())
    }

    /// Returns a page of a feed that was just built, even if it could not be cached.
    #[must_use]
    pub fn page_from_build(&self, built: &BuiltFeed, query: &PageQuery) -> CachePage {
        let mut feed = CachedFeed::default();
        let now = Mono::default();
        let context = feed.begin_build(0, now);
        feed.finish_build(context.build, built.clone(), now);
        let unlimited = Ttls { fresh_for: Duration::MAX, stale_max: Duration::MAX };
        let page = feed.get_page(query, now, unlimited).unwrap_or_default();
        if let Some(cached) = self.feeds.peek(&query.reader) {
            cached.feed.lock().record_shown(&page, query);
        }
        CachePage { sampled: built.follows > self.options.lossy_above, ..page }
    }

    /// Starts a build of a reader's feed. Posts pushed from now on are retained for it.
    #[must_use]
    pub fn begin_build(&self, reader: Id) -> BuildContext {
        let build_id = self.last_build_id.fetch_add(1, Ordering::Relaxed) + 1;
        self.get_or_insert(reader).feed.lock().begin_build(build_id, self.clock.now())
    }

    fn get_or_insert(&self, reader: Id) -> WeightedFeed {
        let empty = || Ok::<_, Infallible>(WeightedFeed::new(Arc::default()));
        let _inserting = self.inserting.lock();
        let Ok(cached) = self.feeds.get_or_insert_with(&reader, empty);
        cached
    }

    /// Updates a feed's weight. If another thread has dropped it meanwhile, it misses changes and must not return.
    fn reweigh(&self, reader: Id, feed: Arc<Mutex<CachedFeed>>) {
        let weighted = WeightedFeed::new(feed);
        let _inserting = self.inserting.lock();
        if self.feeds.peek(&reader).is_some_and(|current| Arc::ptr_eq(&current.feed, &weighted.feed)) {
            drop(self.feeds.replace(reader, weighted, false));
        }
    }

    /// Stores a built feed. Returns false if the build was superseded or invalidated while it ran.
    pub fn finish_build(&self, reader: Id, build_id: u64, built: BuiltFeed) -> bool {
        let Some(cached) = self.feeds.peek(&reader) else { return false };
        let is_stored = cached.feed.lock().finish_build(build_id, built, self.clock.now());
        if is_stored {
            self.reweigh(reader, cached.feed);
        }
        is_stored
    }

    /// Delivers a post to the cached feeds of the given readers.
    #[must_use]
    pub fn push(&self, push: &Push) -> PushResult {
        let (now, mut result) = (self.clock.now(), PushResult::default());
        for reader in &push.readers {
            // `peek`, not `get`: a delivery must not count as an access for eviction.
            let Some(cached) = self.feeds.peek(reader) else { continue };
            let mut feed = cached.feed.lock();
            let idle = now.since(feed.read_at());
            if idle >= self.options.active_within {
                drop(feed);
                self.feeds.remove(reader);
                continue;
            }
            let is_online = idle < ONLINE_WINDOW;
            if push.to == Audience::Online && !is_online {
                result.deferred += 1;
                continue;
            }
            if !self.is_sampled(push, *reader, feed.follows()) {
                continue;
            }
            let before = feed.size();
            if feed.push(push.entry) {
                result.delivered += 1;
                let has_grown = feed.size() != before;
                drop(feed);
                if has_grown {
                    self.reweigh(*reader, cached.feed);
                }
                self.wake(*reader);
            }
        }
        result
    }

    /// Makes the feeds of a user's followers pull that user's posts.
    pub(crate) fn add_celebrity(&self, user: Id) {
        self.celebrities.add(user);
    }

    /// Whether a reader's feed takes a user's posts; `None` if it is not built.
    pub(crate) fn has_source(&self, reader: Id, user: Id) -> Option<bool> {
        self.feeds.peek(&reader).and_then(|cached| cached.feed.lock().has_source(user))
    }

    /// The readers with an open event stream.
    pub(crate) fn subscribers(&self) -> Vec<Id> {
        let subscribers = self.subscribers.lock();
        subscribers
            .iter()
            .filter(|(_, sender)| sender.receiver_count() > 0)
            .map(|(reader, _)| *reader)
            .collect()
    }

    /// For a reader following too many users, samples posts uniformly and deterministically.
    fn is_sampled(&self, push: &Push, reader: Id, follows: u32) -> bool {
        let is_own = push.entry.author == reader || push.entry.shared_by == Some(reader);
        if is_own || follows <= self.options.lossy_above {
            return true;
        }
        let key = [push.entry.post.get().to_le_bytes(), reader.get().to_le_bytes()].concat();
        let sample = hash::of(&key) >> 32;
        sample * u64::from(follows) < u64::from(self.options.lossy_above) << 32
    }

    /// Invalidates a reader's feed after their follow list changed.
    pub fn invalidate(&self, reader: Id) {
        if let Some(cached) = self.feeds.peek(&reader) {
            cached.feed.lock().invalidate();
        }
    }

    pub fn remove_author(&self, reader: Id, author: Id) {
        if let Some(cached) = self.feeds.peek(&reader) {
            cached.feed.lock().remove_author(author);
        }
    }

    /// Replaces an invalid share in a reader's feed by another source of the same post, or removes it.
    pub fn replace_share(&self, reader: Id, share: &Entry, fallback: Option<Entry>) {
        if let Some(cached) = self.feeds.peek(&reader) {
            cached.feed.lock().replace_share(share, fallback);
        }
    }

    /// Drops a reader's feed and ends their event streams.
    pub fn remove_reader(&self, reader: Id) {
        self.feeds.remove(&reader);
        self.subscribers.lock().remove(&reader);
    }

    pub fn clear(&self) {
        self.feeds.clear();
    }

    /// Drops the feeds of some readers.
    pub fn forget(&self, is_affected: &dyn Fn(Id) -> bool) {
        self.feeds.retain(|reader, _| !is_affected(*reader));
    }

    /// Counts the posts delivered to a reader after `since`, in Unix seconds.
    #[must_use]
    pub fn count_newer(&self, reader: Id, since: u32) -> u32 {
        self.feeds.peek(&reader).map_or(0, |cached| cached.feed.lock().count_newer(since))
    }

    /// Returns a channel that is notified when a post or notification arrives for a reader.
    #[must_use]
    pub fn subscribe(&self, reader: Id) -> watch::Receiver<()> {
        // A stream that has moved here finds no feed, and posts are counted only in one.
        self.get_or_insert(reader).feed.lock().touch(self.clock.now());
        let mut subscribers = self.subscribers.lock();
        // Occasionally prune channels without receivers.
        if subscribers.len() > 64 && subscribers.len().is_power_of_two() {
            subscribers.retain(|_, sender| sender.receiver_count() > 0);
        }
        subscribers.entry(reader).or_insert_with(|| watch::Sender::new(())).subscribe()
    }

    pub fn wake(&self, reader: Id) {
        let mut subscribers = self.subscribers.lock();
        if subscribers.get(&reader).is_some_and(|sender| sender.send(()).is_err()) {
            subscribers.remove(&reader);
        }
    }

    pub fn set_ttl_multiplier(&self, multiplier: u32) {
        self.ttl_multiplier.store(u64::from(multiplier.max(1)), Ordering::Relaxed);
    }

    #[must_use]
    pub fn stats(&self) -> CacheStats {
        CacheStats {
            feeds: self.feeds.len() as u64,
            bytes: self.feeds.weight(),
            hits: self.hits.load(Ordering::Relaxed),
            misses: self.misses.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use seawall_net::clock::SystemClock;

    use super::*;

    #[test]
    fn feed_that_is_dropped_during_an_update_stays_dropped() {
        let ttls = Ttls { fresh_for: ONLINE_WINDOW, stale_max: ONLINE_WINDOW };
        let options = Options { budget: 1 << 20, ttls, active_within: ONLINE_WINDOW, lossy_above: 100 };
        let cache = FeedCache::new(options, Arc::new(SystemClock::new()));
        let reader: Id = "1".parse().unwrap();

        let old = cache.get_or_insert(reader).feed;
        cache.remove_reader(reader);
        cache.reweigh(reader, old.clone());
        assert_eq!(cache.stats().feeds, 0);

        let new = cache.get_or_insert(reader).feed;
        cache.reweigh(reader, old);
        assert!(Arc::ptr_eq(&cache.get_or_insert(reader).feed, &new));
    }
}
