//! One segment of the cache. Its lock makes each version check and replacement atomic. A list's *head* is its
//! cached prefix of newest edges.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use quick_cache::OptionsBuilder;
use quick_cache::unsync::{Cache as Items, DefaultLifecycle};

use super::entry::{BuildIdentityHasher, Entry, EntryWeighter, HashedKey, PackedKey, SLOT_BYTES};
use super::flight::Flight;
use super::{ApplyOutcome, CacheUsage};
use crate::call::{Key, Time, Version};
use crate::edges::{EdgeRef, Edges};
use crate::id::Id;
use crate::limits::{HEAD_INITIAL, HEAD_MAX};
use crate::message::{Change, KeyState, ListHead};

/// Evicted keys that are remembered, per cached item. A key that returns soon after eviction is then kept longer.
const GHOST_RATIO: f64 = 0.25;
/// An entry takes at most 1/N of the budget, so a long list cannot evict thousands of items.
const ENTRY_DIVISOR: u64 = 8;
/// The item capacity is adjusted in steps of 1/N of the budget.
const STEP_DIVISOR: u64 = 64;
/// The table is compacted once empty slots take 1/N of the budget, as when a few large items replace many
/// small ones.
const EMPTY_DIVISOR: u64 = 4;
/// Compaction leaves 1/N spare slots, so growing the table moves each item about N + 1 times in total.
const SPARE_DIVISOR: usize = 8;
/// Minimum spare slots after compaction.
const SPARE_MIN: usize = 16;

type Table = Items<PackedKey, Entry, EntryWeighter, BuildIdentityHasher, DefaultLifecycle<PackedKey, Entry>>;

/// One segment's entries and its fills in flight.
pub(super) struct Segment {
    items: Table,
    slots: usize,
    pub(super) flights: HashMap<PackedKey, Flight, BuildIdentityHasher>,
    budget: u64,
    /// Entry TTL in seconds.
    ttl: u32,
    hits: AtomicU64,
    pub(super) misses: u64,
    evicted: u64,
}

impl Segment {
    pub(super) fn new(budget: u64, ttl: u32) -> Segment {
        Segment {
            items: table(budget, 0),
            slots: 0,
            flights: HashMap::default(),
            budget,
            ttl,
            hits: AtomicU64::new(0),
            misses: 0,
            evicted: 0,
        }
    }

    /// The entry, and whether it is fresh: unexpired at `seconds` (now) and at least `min_version`.
    #[inline]
    pub(super) fn find(&self, key: &HashedKey, min_version: Version, seconds: u32) -> Option<(&Entry, bool)> {
        let entry = self.items.get(key)?;
        Some((entry, entry.version() >= min_version && !self.is_expired(entry, seconds)))
    }

    #[inline]
    pub(super) fn count_hit(&self, is_hit: bool) {
        self.hits.fetch_add(u64::from(is_hit), Ordering::Relaxed);
    }

    /// Looks up an entry without marking it as used.
    #[inline]
    pub(super) fn peek(&self, key: &HashedKey) -> Option<&Entry> {
        self.items.peek(key)
    }

    pub(super) fn is_expired(&self, entry: &Entry, seconds: u32) -> bool {
        seconds.saturating_sub(entry.seconds()) >= self.ttl
    }

    /// Caches a fill's result, unless the cached entry is newer. The caller must have tracked every change
    /// since the read began, or an invalidation could be lost.
    pub(super) fn insert_filled(&mut self, key: &HashedKey, state: &KeyState, seconds: u32) {
        if let Some(cached) = self.items.peek(key)
            && !self.is_expired(cached, seconds)
        {
            if cached.version() > state.version() {
                return;
            }
            // Keep the longer head of the same list version.
            if let KeyState::List(head) = state
                && cached.version() == head.version
                && cached.covers(head.edges.len() as u32)
                && !head.is_complete()
            {
                return;
            }
        }
        self.insert(key, state, seconds);
    }

    /// Replaces an older entry; never inserts. Even an expired entry is kept if its version is higher,
    /// because it may have been updated since `state` was read.
    pub(super) fn refresh(&mut self, key: &HashedKey, state: &KeyState, seconds: u32) {
        self.raise_floor(key, state.version());
        if self.items.peek(key).is_some_and(|cached| cached.version() <= state.version()) {
            self.insert_filled(key, state, seconds);
        }
    }

    pub(super) fn apply(&mut self, key: &HashedKey, change: &Change) -> ApplyOutcome {
        let version = change.version();
        self.raise_floor(key, version);
        let Some(entry) = self.items.peek(key) else { return ApplyOutcome::NotCached };
        let (cached, seconds) = (entry.version(), entry.seconds());
        if version <= cached {
            return ApplyOutcome::AlreadyApplied;
        }
        let is_next = version == cached.next();
        let state = match change {
            // A full state makes missed changes irrelevant.
            Change::Object { new: Some(object), .. } => Some(KeyState::Object(object.clone())),
            Change::Edge { version, count, id2, new, .. } if is_next => {
                let new = new.as_ref().map(|(time, data)| (*time, &data.bytes()[..]));
                apply_edge(&entry.head(), *version, *count, *id2, new).map(KeyState::List)
            }
            _ => None,
        };
        match state {
            // Keep the timestamp: receiving one change does not prove that none was lost.
            Some(state) if self.insert(key, &state, seconds) => ApplyOutcome::Updated,
            _ => {
                self.items.remove(key);
                ApplyOutcome::Invalidated { gap: !is_next }
            }
        }
    }

    /// Removes the keys that match `predicate` and makes their fills in flight retry.
    pub(super) fn invalidate_where(&mut self, predicate: &impl Fn(Key) -> bool) -> u64 {
        let before = self.items.len();
        self.items.retain(|key, _| !predicate(key.key()));
        for (_, flight) in self.flights.iter_mut().filter(|(key, _)| predicate(key.key())) {
            flight.is_invalidated = true;
        }
        self.adjust_capacity();
        (before - self.items.len()) as u64
    }

    pub(super) fn usage(&self) -> CacheUsage {
        CacheUsage {
            items: self.items.len() as u64,
            bytes: self.items.weight() + self.overhead_bytes(),
            hits: self.hits.load(Ordering::Relaxed),
            misses: self.misses,
            evicted: self.evicted,
        }
    }

    /// Makes a fill in flight for the key require at least this version.
    fn raise_floor(&mut self, key: &HashedKey, version: Version) {
        if !self.flights.is_empty()
            && let Some(flight) = self.flights.get_mut(&key.packed)
        {
            flight.floor = flight.floor.max(version);
        }
    }

    /// Inserts the state, evicting other entries if necessary. Returns whether it was cached.
    fn insert(&mut self, key: &HashedKey, state: &KeyState, seconds: u32) -> bool {
        let before = self.items.len();
        let Some(entry) = Entry::new(state, seconds, self.budget / ENTRY_DIVISOR) else {
            // The older state must not remain when the newer one is too large.
            self.items.remove(key);
            return false;
        };
        let is_new = self.items.peek(key).is_none();
        self.items.insert(key.packed, entry);
        self.adjust_capacity();
        self.evicted += (before + usize::from(is_new)).saturating_sub(self.items.len()) as u64;
        true
    }

    /// What the table takes beyond its items' weight.
    fn overhead_bytes(&self) -> u64 {
        let used = self.items.memory_used();
        (used.map + used.ghosts) as u64 + self.empty_slot_bytes()
    }

    fn empty_slot_bytes(&self) -> u64 {
        (self.slots as u64).saturating_sub(self.items.len() as u64) * SLOT_BYTES
    }

    /// Sets the item capacity to the budget minus the table overhead. quick_cache weighs only items. It does not
    /// report its slab's capacity, which never shrinks, so the table is rebuilt with a known number of slots.
    fn adjust_capacity(&mut self) {
        let has_grown = self.items.memory_used().entries as u64 > self.slots as u64 * SLOT_BYTES;
        if has_grown || self.empty_slot_bytes() > self.budget / EMPTY_DIVISOR {
            self.compact();
        }
        let step = self.budget / STEP_DIVISOR;
        let capacity = self.budget.saturating_sub(self.overhead_bytes()) / step * step;
        // Grow only by several steps at once, because each adjustment rounds quick_cache's internal quotas
        // down.
        if capacity < self.items.capacity() || capacity >= self.items.capacity() + 4 * step {
            self.items.set_capacity(capacity);
        }
    }

    /// Moves all entries into a new table with a few spare slots.
    fn compact(&mut self) {
        let slots = self.items.len() + self.items.len() / SPARE_DIVISOR + SPARE_MIN;
        let mut old = std::mem::replace(&mut self.items, table(self.budget, slots));
        self.slots = slots;
        for (key, entry) in old.drain() {
            self.items.insert(key, entry);
        }
    }
}

/// A table with slots for `items` entries.
fn table(budget: u64, items: usize) -> Table {
    let options = OptionsBuilder::new()
        .ghost_allocation(GHOST_RATIO)
        .weight_capacity(budget)
        .build()
        .expect("the capacity is given");
    let mut table =
        Table::with_options(options, EntryWeighter, BuildIdentityHasher, DefaultLifecycle::default());
    table.reserve(items);
    table
}

/// The head after one edge changed; `None` if the resulting counts are inconsistent.
fn apply_edge(
    head: &ListHead,
    version: Version,
    count: u64,
    id2: Id,
    new: Option<(Time, &[u8])>,
) -> Option<ListHead> {
    let is_complete = head.is_complete();
    let edges = match new {
        None => without(&head.edges, id2),
        Some((time, data)) => {
            let edge = EdgeRef { id2, time, data };
            // The edge sorts after the last cached one, so its position among the uncached edges is unknown.
            let is_past_head = || {
                head.edges
                    .len()
                    .checked_sub(1)
                    .and_then(|last| head.edges.get(last))
                    .is_none_or(|last| last.cmp_position(time, id2).is_lt())
            };
            if !is_complete && is_past_head() {
                without(&head.edges, id2)
            } else {
                let len_max =
                    if is_complete { HEAD_MAX as usize } else { head.edges.len().max(HEAD_INITIAL as usize) };
                // A truncated head keeps its length, or grows only to `HEAD_INITIAL`, because each insert
                // copies it.
                head.edges.with(edge).truncated(len_max)
            }
        }
    };
    let len = edges.len() as u64;
    let is_consistent = len <= count && (!is_complete || len == count || len == u64::from(HEAD_MAX));
    is_consistent.then_some(ListHead { version, count, edges })
}

fn without(edges: &Edges, id2: Id) -> Edges {
    if edges.find(id2).is_some() { edges.without(id2) } else { edges.clone() }
}

#[cfg(test)]
mod tests {
    use super::super::entry::FRAGMENTATION_BYTES;
    use super::*;
    use crate::message::ObjectState;

    #[test]
    fn slot_size_matches_quick_cache() {
        let mut segment = Segment::new(1 << 20, 60);
        for number in 1..=100_u64 {
            let key = Key::Object(Id::try_from(number).unwrap());
            segment.insert_filled(&key.into(), &KeyState::Object(ObjectState::default()), 0);
        }
        let used = segment.items.memory_used();
        assert_eq!(used.entries as u64, 100 * SLOT_BYTES);
        assert!(segment.slots >= 100, "{}", segment.slots);
        assert_eq!(
            segment.usage().bytes,
            segment.slots as u64 * SLOT_BYTES + used.map as u64 + 100 * FRAGMENTATION_BYTES
        );
    }
}
