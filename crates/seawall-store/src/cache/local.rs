//! The in-process (L1) cache, and its protection against stale fills.
//!
//! ## The stale fill race
//!
//! A request misses and reads the source. Before the result is inserted, another process deletes the row and
//! the invalidation arrives, with nothing to remove yet. The slow result would then stay cached for a full
//! TTL. To prevent this, every value carries the position it was read at, and every shard has a *floor*: the
//! position of its newest invalidation. A value from below the floor may be stale, so it serves the request
//! that read it but is not cached. Positions also order two values for one key: an older one never replaces a
//! newer one.
//!
//! Floors are per shard, not per key. That discards a few valid fills while invalidations stream in, but
//! costs only eight bytes per shard.
//!
//! ## Eviction
//!
//! quick_cache favours entries that were read more than once, so a scan of nonexistent keys evicts only other
//! such keys.
//!
//! ## Layout
//!
//! A large cache does not fit the CPU's, so each pointer that a hit follows costs about 100 ns. Short keys and
//! values are therefore stored in the entry.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quick_cache::sync::Cache;
use quick_cache::{DefaultHashBuilder, Lifecycle, UnitWeighter};
use seawall_net::telemetry::Counter;
use seawall_policy::cache::{Age, Expiry};
use seawall_policy::{Mono, Rng};

use crate::types::Position;

/// With its length and tag, such a key takes the same 24 bytes as a long one.
const SHORT_KEY_MAX: usize = 22;
/// Holds most URLs.
const SHORT_VALUE_MAX: usize = 118;

/// Up to `N` bytes without a pointer, or more in an `L`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Compact<const N: usize, L> {
    Short { len: u8, bytes: [u8; N] },
    Long(L),
}

type Key = Compact<SHORT_KEY_MAX, Arc<str>>;
type Value = Compact<SHORT_VALUE_MAX, Bytes>;

impl<const N: usize, L: Clone> Compact<N, L> {
    /// `long` holds `content`.
    fn new(content: &[u8], long: &L) -> Self {
        let mut bytes = [0; N];
        let Some(used) = bytes.get_mut(..content.len()) else { return Compact::Long(long.clone()) };
        used.copy_from_slice(content);
        Compact::Short { len: content.len() as u8, bytes }
    }
}

impl Borrow<[u8]> for Key {
    #[inline]
    fn borrow(&self) -> &[u8] {
        match self {
            Key::Short { len, bytes } => &bytes[..usize::from(*len)],
            Key::Long(key) => key.as_bytes(),
        }
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        <[u8]>::hash(self.borrow(), state);
    }
}

impl Value {
    #[inline]
    fn into_bytes(self) -> Bytes {
        match self {
            Value::Short { len, bytes } => Bytes::copy_from_slice(&bytes[..usize::from(len)]),
            Value::Long(value) => value,
        }
    }
}

#[derive(Debug, Clone)]
struct Entry {
    value: Option<Value>,
    /// The value reflects every commit up to this position.
    at: Position,
    expiry: Expiry,
}

type Entries = Cache<Key, Entry, UnitWeighter, DefaultHashBuilder, Evictions>;

/// Counts the entries that an insertion evicts, including the one it replaces.
#[derive(Clone, Copy)]
struct Evictions;

impl Lifecycle<Key, Entry> for Evictions {
    type RequestState = u64;

    fn on_evict(&self, evicted: &mut u64, _: Key, _: Entry) {
        *evicted += 1;
    }
}

/// A bounded in-process cache with a floor per shard.
pub(super) struct LocalCache {
    entries: Entries,
    evictions: Counter,
    /// Held for every change to the shard's entries, so that check and update are atomic.
    floors: Box<[Mutex<Floor>]>,
    ttl: Duration,
    absent_ttl: Duration,
}

struct Floor {
    at: Position,
    rng: Rng,
}

impl LocalCache {
    /// Creates an empty cache. Entries expire after `ttl`, negative entries after `absent_ttl`.
    pub(super) fn new(
        entries_max: usize,
        shards: u32,
        ttl: Duration,
        absent_ttl: Duration,
        seed: u64,
        evictions: Counter,
    ) -> LocalCache {
        let floor = |shard| Mutex::new(Floor { at: Position(0), rng: Rng::new(seed ^ u64::from(shard)) });
        let hasher = DefaultHashBuilder::default();
        LocalCache {
            entries: Entries::with(entries_max, entries_max as u64, UnitWeighter, hasher, Evictions),
            evictions,
            floors: (0..shards).map(floor).collect(),
            ttl,
            absent_ttl: absent_ttl.min(ttl),
        }
    }

    /// Returns the entry unless it has expired.
    #[inline]
    pub(super) fn get(&self, key: &str, now: Mono) -> Option<(Option<Bytes>, Age)> {
        let entry = self.entries.get(key.as_bytes())?;
        match entry.expiry.age(now) {
            Age::Over => None,
            age => Some((entry.value.map(Value::into_bytes), age)),
        }
    }

    /// Returns the last value, even if expired. Negative entries are excluded: they must not outlive their
    /// TTL.
    pub(super) fn get_stale(&self, key: &str) -> Option<Bytes> {
        self.entries.get(key.as_bytes()).and_then(|entry| entry.value).map(Value::into_bytes)
    }

    /// Claims the refresh of an entry that is close to expiry. Returns true for only one caller.
    pub(super) fn claim_refresh(&self, shard: u32, key: &Arc<str>, now: Mono) -> bool {
        let _floor = self.lock(shard);
        let Some(mut entry) = self.entries.peek(key.as_bytes()).filter(|e| e.expiry.age(now) == Age::Ageing)
        else {
            return false;
        };
        entry.expiry = entry.expiry.renewing(now);
        self.entries.insert(Key::new(key.as_bytes(), key), entry);
        true
    }

    /// Caches a value that was read or committed at position `at`. Returns false if a newer value is known or
    /// may exist.
    pub(super) fn insert(
        &self,
        shard: u32,
        key: &Arc<str>,
        value: Option<Bytes>,
        at: Position,
        now: Mono,
    ) -> bool {
        let mut floor = self.lock(shard);
        let cached_at = self.entries.peek(key.as_bytes()).map(|entry| entry.at);
        if at < floor.at || cached_at.is_some_and(|cached_at| at < cached_at) {
            return false;
        }
        let ttl = if value.is_some() { self.ttl } else { self.absent_ttl };
        let expiry = Expiry::new(now, ttl, &mut floor.rng);
        let mut evicted = 0;
        let entry = Entry { value: value.map(|value| Value::new(&value, &value)), at, expiry };
        self.entries.insert_with_lifecycle(Key::new(key.as_bytes(), key), entry, &mut evicted);
        self.evictions.inc_by(evicted.saturating_sub(u64::from(cached_at.is_some())));
        true
    }

    /// Raises the floor to `at`, and removes the key's entry if it was read before then.
    pub(super) fn invalidate(&self, shard: u32, key: &str, at: Position) {
        let mut floor = self.lock(shard);
        floor.at = at.max(floor.at);
        if self.entries.peek(key.as_bytes()).is_some_and(|e| e.at < at) {
            self.entries.remove(key.as_bytes());
        }
    }

    /// Clears the cache after invalidations up to `at` were missed.
    pub(super) fn invalidate_all(&self, shard: u32, at: Position) {
        let mut floor = self.lock(shard);
        floor.at = at.max(floor.at);
        self.entries.clear();
    }

    /// The position of the shard's newest invalidation.
    pub(super) fn floor(&self, shard: u32) -> Position {
        self.lock(shard).at
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    fn lock(&self, shard: u32) -> MutexGuard<'_, Floor> {
        self.floors[shard as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Mono = Mono(1_000_000_000);

    fn cache() -> LocalCache {
        cache_with_counter(&Counter::default())
    }

    fn cache_with_counter(evictions: &Counter) -> LocalCache {
        LocalCache::new(100, 2, Duration::from_secs(300), Duration::from_secs(10), 1, evictions.clone())
    }

    fn some(text: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(text.as_bytes()))
    }

    fn value(cache: &LocalCache, key: &str, now: Mono) -> Option<Option<Bytes>> {
        cache.get(key, now).map(|(value, _)| value)
    }

    #[test]
    fn fill_from_before_invalidation_is_not_cached() {
        let n = cache();
        // Read at 5; deleted elsewhere at 6, and the invalidation arrives first.
        n.invalidate(0, "abc", Position(6));
        assert!(!n.insert(0, &"abc".into(), some("old"), Position(5), NOW));
        assert_eq!(value(&n, "abc", NOW), None);
        // A read that saw the deletion can be cached.
        assert!(n.insert(0, &"abc".into(), some("deleted"), Position(6), NOW));
        assert_eq!(value(&n, "abc", NOW), Some(some("deleted")));
    }

    #[test]
    fn keys_and_values_of_any_length_are_kept_apart() {
        let n = cache();
        let sizes =
            [(0, 0), (1, 1), (SHORT_KEY_MAX, SHORT_VALUE_MAX), (SHORT_KEY_MAX + 1, SHORT_VALUE_MAX + 1)];
        // Zero bytes, like the padding of a short key.
        let entries = sizes.map(|(key, value)| (Arc::from("\0".repeat(key)), Bytes::from(vec![7; value])));
        for (key, stored) in &entries {
            n.insert(0, key, Some(stored.clone()), Position(1), NOW);
        }
        for (key, stored) in entries {
            assert_eq!(value(&n, &key, NOW), Some(Some(stored)));
            n.invalidate(0, &key, Position(2));
            assert_eq!(value(&n, &key, NOW), None);
        }
    }

    #[test]
    fn invalidation_does_not_affect_other_shards() {
        let n = cache();
        n.invalidate(0, "abc", Position(6));
        assert!(n.insert(1, &"xyz".into(), some("x"), Position(5), NOW));
    }

    #[test]
    fn older_value_never_replaces_newer() {
        let n = cache();
        assert!(n.insert(0, &"abc".into(), some("new"), Position(7), NOW));
        assert!(!n.insert(0, &"abc".into(), None, Position(3), NOW));
        assert_eq!(value(&n, "abc", NOW), Some(some("new")));
    }

    #[test]
    fn invalidation_keeps_entry_from_same_commit() {
        let n = cache();
        assert!(n.insert(0, &"abc".into(), some("deleted"), Position(7), NOW));
        n.invalidate(0, "abc", Position(7));
        assert_eq!(value(&n, "abc", NOW), Some(some("deleted")));
    }

    #[test]
    fn values_and_negative_entries_have_separate_ttls() {
        let n = cache();
        n.insert(0, &"abc".into(), some("x"), Position(1), NOW);
        n.insert(0, &"none".into(), None, Position(1), NOW);
        let after = |seconds| NOW + Duration::from_secs(seconds);
        assert!(n.get("abc", after(299)).is_some() && n.get("abc", after(300)).is_none());
        assert!(n.get("none", after(9)).is_some() && n.get("none", after(10)).is_none());
        // Expired values remain available as a fallback; expired negative entries do not.
        assert_eq!((n.get_stale("abc"), n.get_stale("none")), (some("x"), None));
    }

    #[test]
    fn only_one_caller_claims_a_refresh() {
        let n = cache();
        n.insert(0, &"abc".into(), some("x"), Position(1), NOW);
        let near_expiry = NOW + Duration::from_secs(280);
        assert_eq!(n.get("abc", near_expiry), Some((some("x"), Age::Ageing)));
        assert_eq!([1, 2, 3].map(|_| n.claim_refresh(0, &"abc".into(), near_expiry)), [true, false, false]);
        assert_eq!(n.get("abc", near_expiry), Some((some("x"), Age::Fresh)));
        assert!(!n.claim_refresh(0, &"gone".into(), near_expiry));
    }

    #[test]
    fn missed_invalidations_clear_cache_and_raise_floor() {
        let n = cache();
        n.insert(0, &"abc".into(), some("x"), Position(4), NOW);
        n.invalidate_all(0, Position(9));
        assert_eq!((n.len(), n.floor(0)), (0, Position(9)));
        assert!(!n.insert(0, &"abc".into(), some("x"), Position(8), NOW));
    }

    #[test]
    fn scan_of_missing_keys_does_not_evict_hot_keys() {
        let evictions = Counter::default();
        let n = cache_with_counter(&evictions);
        let hot_keys: Vec<Arc<str>> = (0..40).map(|i| format!("read-{i}").into()).collect();
        for key in &hot_keys {
            n.insert(0, key, some("x"), Position(1), NOW);
            assert!(n.get(key, NOW).is_some());
        }
        for i in 0..10_000 {
            n.insert(0, &format!("scan-{i}").into(), None, Position(1), NOW);
        }
        assert!(n.len() <= 100, "{}", n.len());
        assert!(evictions.get() >= 9_900);
        let remaining = hot_keys.iter().filter(|key| n.get(key, NOW).is_some()).count();
        assert!(remaining >= 36, "{remaining} of 40 are left");
    }

    proptest::proptest! {
        /// With reads and invalidations in any order, no stale value remains once all invalidations have
        /// arrived.
        #[test]
        fn fuzz_no_interleaving_leaves_a_stale_entry(
            deleted_at in 1u64..20,
            steps in proptest::collection::vec((0u64..20, proptest::bool::ANY), 0..30),
        ) {
            let n = cache();
            for (read_at, is_invalidation) in steps {
                if is_invalidation {
                    n.invalidate(0, "abc", Position(deleted_at));
                } else {
                    let seen = if read_at < deleted_at { some("x") } else { some("deleted") };
                    n.insert(0, &"abc".into(), seen, Position(read_at), NOW);
                }
            }
            n.invalidate(0, "abc", Position(deleted_at));
            proptest::prop_assert_ne!(value(&n, "abc", NOW), Some(some("x")));
        }
    }
}
