//! A size-bounded, versioned cache of objects and association lists, used by both the follower and the
//! leader.
//!
//! - Every entry has a version. A change that is not newer is ignored. The next version is applied or
//!   invalidates the entry. A later version invalidates it, because a change was missed.
//! - A key enters the cache only through a fill ([`Cache::fetch`]) that is registered before its read starts,
//!   so a change that arrives meanwhile invalidates the result. A change never inserts a key, because earlier
//!   changes are unknown.
//! - The TTL is a backstop for lost changes. An expired entry stays until it is evicted: while a shard is
//!   unavailable, a stale response is better than none.
//!
//! The budget covers all memory taken from the system: data, hash tables, empty slots and allocator overhead
//! (`entry` and `segment` do the accounting). The cache is split into segments, each behind a read-write lock
//! that is held for one operation.

mod entry;
mod flight;
mod segment;
#[cfg(test)]
mod tests;

use std::hint::black_box;
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use seawall_policy::Mono;

use crate::call::{AssocType, Key, ObjectType, Version};
use crate::id::Id;
use crate::message::{Change, FillResponse, KeyState, ListHead, ObjectState};
use entry::{Entry, HashedKey};
use segment::Segment;

/// Maximum number of segments: 64 locks are rarely contended on 2 to 64 cores.
const SEGMENTS_MAX: u64 = 64;
/// Minimum budget per segment, if there are several. An entry may take an eighth of it, and a list head (its
/// newest edges) of 6,000 edges with 24 bytes each should fit.
const SEGMENT_MIN: u64 = 2 << 20;

/// Largest object that is read in place under the lock; copying this much takes 0.1 µs. For a larger one the
/// buffer is shared and the lock is released first.
const READ_IN_PLACE_MAX: usize = 4096;

/// Batch size of [`Cache::prefetch`]: about the number of cache misses that a core can have outstanding.
pub const PREFETCH_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq)]
pub enum Lookup<T> {
    /// Usable for a response.
    Fresh(T),
    /// Expired, or older than the requested version. Usable only as a fallback.
    Stale(T),
    Absent,
}

/// The effect of a change on the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyOutcome {
    NotCached,
    /// The entry already reflected the change.
    AlreadyApplied,
    Updated,
    /// The entry was removed.
    Invalidated {
        /// Whether an earlier change was missed. Otherwise this is an ordinary invalidation.
        gap: bool,
    },
}

/// What a reader requires of a key's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Requirement {
    /// For a list, the minimum number of newest edges, if it has that many.
    pub edges: u32,
    pub min_version: Version,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// Cached keys.
    pub items: u64,
    /// Bytes counted against the budget, including overhead.
    pub bytes: u64,
    /// Lookups that found a fresh entry.
    pub hits: u64,
    /// Lookups that needed a fill.
    pub misses: u64,
    pub evicted: u64,
}

/// A size-bounded cache of objects and list heads.
pub struct Cache {
    /// The length is a power of two.
    segments: Box<[RwLock<Segment>]>,
}

impl Cache {
    /// A cache of at most `budget` bytes, including overhead. Entries expire after `ttl`, rounded down to
    /// seconds.
    #[must_use]
    pub fn new(budget: u64, ttl: Duration) -> Cache {
        let count = (budget / SEGMENT_MIN).clamp(1, SEGMENTS_MAX);
        // Round down to a power of two.
        let count = 1_u64 << count.ilog2();
        let ttl = u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX);
        let segments = (0..count).map(|_| RwLock::new(Segment::new((budget / count).max(1), ttl))).collect();
        Cache { segments }
    }

    /// Looks up an object. Counts a hit; [`Cache::fetch`] counts misses.
    #[must_use]
    pub fn object(&self, id: Id, min_version: Version, now: Mono) -> Lookup<ObjectState> {
        let hashed = HashedKey::from(Key::Object(id));
        let segment = self.read(&hashed);
        let (found, is_hit) = match segment.find(&hashed, min_version, seconds(now)) {
            Some((entry, true)) => (Lookup::Fresh(entry.object()), true),
            Some((entry, false)) => (Lookup::Stale(entry.object()), false),
            None => (Lookup::Absent, false),
        };
        segment.count_hit(is_hit);
        found
    }

    /// Passes a fresh object and its version to `read` in place, which saves a copy of its state and two
    /// reference count updates. Counts hits like [`Cache::object`].
    #[inline]
    pub fn with_object<T>(
        &self,
        id: Id,
        min_version: Version,
        now: Mono,
        read: impl FnOnce(Version, Option<(ObjectType, &[u8])>) -> T,
    ) -> Option<T> {
        let hashed = HashedKey::from(Key::Object(id));
        let segment = self.read(&hashed);
        let (entry, true) = segment.find(&hashed, min_version, seconds(now))? else { return None };
        if entry.size() <= READ_IN_PLACE_MAX {
            let result = read(entry.version(), entry.fields());
            segment.count_hit(true);
            return Some(result);
        }
        let entry = entry.clone();
        segment.count_hit(true);
        drop(segment);
        Some(read(entry.version(), entry.fields()))
    }

    /// Loads the first [`PREFETCH_MAX`] of these objects into the CPU cache. Changes no state and no counter.
    ///
    /// An object's table bucket, slot and data are in different cache lines, and a lock stops the CPU from
    /// running ahead to the next object. Doing each step for all objects before the next step overlaps the
    /// memory stalls.
    pub fn prefetch(&self, ids: &[Id]) {
        let locked: [_; PREFETCH_MAX] = std::array::from_fn(|n| {
            let hashed = HashedKey::from(Key::Object(*ids.get(n)?));
            // Never block while holding other segments' locks.
            Some((self.segment(&hashed).try_read()?, hashed))
        });
        let mut found = [None; PREFETCH_MAX];
        for (found, (segment, hashed)) in found.iter_mut().zip(locked.iter().flatten()) {
            *found = segment.peek(hashed);
        }
        black_box(found.into_iter().flatten().fold(0, |all, entry| all ^ entry.touch()));
    }

    /// Looks up a list's head, which must hold the `edges` newest edges or the whole list. Counts hits like
    /// [`Cache::object`].
    #[must_use]
    pub fn head(
        &self,
        id1: Id,
        atype: AssocType,
        edges: u32,
        min_version: Version,
        now: Mono,
    ) -> Lookup<ListHead> {
        let hashed = HashedKey::from(Key::List(id1, atype));
        let segment = self.read(&hashed);
        let (found, is_hit) = match segment.find(&hashed, min_version, seconds(now)) {
            Some((entry, _)) if !entry.covers(edges) => (Lookup::Absent, false),
            Some((entry, true)) => (Lookup::Fresh(entry.head()), true),
            Some((entry, false)) => (Lookup::Stale(entry.head()), false),
            None => (Lookup::Absent, false),
        };
        segment.count_hit(is_hit);
        found
    }

    /// Looks up a list's length without touching its data. Counts hits like [`Cache::object`].
    #[must_use]
    pub fn count(&self, id1: Id, atype: AssocType, min_version: Version, now: Mono) -> Lookup<u64> {
        let hashed = HashedKey::from(Key::List(id1, atype));
        let segment = self.read(&hashed);
        let (found, is_hit) = match segment.find(&hashed, min_version, seconds(now)) {
            Some((entry, true)) => (Lookup::Fresh(entry.count()), true),
            Some((entry, false)) => (Lookup::Stale(entry.count()), false),
            None => (Lookup::Absent, false),
        };
        segment.count_hit(is_hit);
        found
    }

    /// The cached version of a key, for audits and tickets.
    #[must_use]
    pub fn version(&self, key: Key) -> Option<Version> {
        let hashed = HashedKey::from(key);
        self.read(&hashed).peek(&hashed).map(Entry::version)
    }

    /// Replaces an older entry with the result of a critical read. Never inserts a key, because a change may
    /// have been missed since the store was read.
    pub fn refresh(&self, key: Key, state: &KeyState, now: Mono) {
        let hashed = HashedKey::from(key);
        self.write(&hashed).refresh(&hashed, state, seconds(now));
    }

    /// Applies a change. A fill in flight for the key is retried unless its result is at least this new.
    pub fn apply(&self, change: &Change) -> ApplyOutcome {
        let hashed = HashedKey::from(change.key());
        self.write(&hashed).apply(&hashed, change)
    }

    /// Removes the keys that match `predicate` and makes their fills in flight retry. Returns the number
    /// removed.
    pub fn invalidate_where(&self, predicate: impl Fn(Key) -> bool) -> u64 {
        self.lock_each().map(|mut segment| segment.invalidate_where(&predicate)).sum()
    }

    /// The cached state even if it is stale, for when the next tier cannot serve the read.
    pub(crate) fn fallback(&self, key: Key, need: Requirement, now: Mono) -> Option<FillResponse> {
        let (state, is_stale) = match key {
            Key::Object(id) => match self.object(id, need.min_version, now) {
                Lookup::Fresh(state) => (KeyState::Object(state), false),
                Lookup::Stale(state) => (KeyState::Object(state), true),
                Lookup::Absent => return None,
            },
            Key::List(id1, atype) => match self.head(id1, atype, need.edges, need.min_version, now) {
                Lookup::Fresh(head) => (KeyState::List(head), false),
                Lookup::Stale(head) => (KeyState::List(head), true),
                Lookup::Absent => return None,
            },
        };
        Some(FillResponse { state, is_stale })
    }

    /// The current size and cumulative counters.
    #[must_use]
    pub fn usage(&self) -> CacheUsage {
        self.lock_each().map(|segment| segment.usage()).fold(CacheUsage::default(), |a, b| CacheUsage {
            items: a.items + b.items,
            bytes: a.bytes + b.bytes,
            hits: a.hits + b.hits,
            misses: a.misses + b.misses,
            evicted: a.evicted + b.evicted,
        })
    }

    fn lock_each(&self) -> impl Iterator<Item = RwLockWriteGuard<'_, Segment>> {
        self.segments.iter().map(|segment| segment.write())
    }

    #[inline]
    fn segment(&self, hashed: &HashedKey) -> &RwLock<Segment> {
        // Use hash bits that the segment's table uses for neither the bucket index nor the tag.
        &self.segments[(hashed.hash >> 40) as usize & (self.segments.len() - 1)]
    }

    #[inline]
    fn read(&self, hashed: &HashedKey) -> RwLockReadGuard<'_, Segment> {
        self.segment(hashed).read()
    }

    fn write(&self, hashed: &HashedKey) -> RwLockWriteGuard<'_, Segment> {
        self.segment(hashed).write()
    }
}

/// The cache's clock: whole seconds are precise enough for a TTL backstop, and fit four bytes.
fn seconds(now: Mono) -> u32 {
    (now.0 / 1_000_000_000) as u32
}
