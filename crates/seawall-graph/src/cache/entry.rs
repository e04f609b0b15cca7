//! The compact layout of cache keys and entries, and their memory accounting.
//!
//! Graph items are small (a 150-byte object, a list of four edges), so overhead decides how many fit. A key
//! takes 12 bytes. Version, count and timestamp share two words. Small data shares one allocation with its
//! reference count, rounded up to 16 bytes; a `Vec` inside a `Bytes` would take two allocations and keep the
//! parser's spare capacity. The copy costs tens of nanoseconds once, and makes the budget accurate.

use std::hash::{BuildHasher, Hash, Hasher};

use bytes::Bytes;
use quick_cache::{Equivalent, Weighter};

use crate::call::{AssocType, Key, ObjectType, Version};
use crate::edges::Edges;
use crate::id::Id;
use crate::limits::HEAD_MAX;
use crate::message::{KeyState, ListHead, ObjectState};

/// Size of one slot in quick_cache's slab: hash, key, entry, links and flags. A test checks it against quick_cache.
pub(super) const SLOT_BYTES: u64 = 80;
/// Bytes charged per item for allocator fragmentation. It also keeps items without data, which take only a
/// slot, from filling the whole budget with slots.
pub(super) const FRAGMENTATION_BYTES: u64 = 16;
/// Data up to this size shares an allocation with its reference count.
const INLINE_MAX: usize = 256;
const CACHE_LINE: usize = 64;
/// Versions and counts from here on do not fit next to the timestamp. That takes nine years at a million
/// changes a second.
const NUMBER_MAX: u64 = 1 << 48;

/// A key in 12 bytes: the id, then 0 for an object or the association type plus 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PackedKey([u32; 3]);

impl PackedKey {
    pub(super) fn key(self) -> Key {
        let [low, high, list] = self.0;
        let id = Id::try_from(u64::from(high) << 32 | u64::from(low)).expect("packed from an id");
        match list.checked_sub(1) {
            None => Key::Object(id),
            Some(atype) => Key::List(id, AssocType(atype as u16)),
        }
    }
}

impl From<Key> for PackedKey {
    fn from(key: Key) -> PackedKey {
        let id = key.id().get();
        let list = match key {
            Key::Object(_) => 0,
            Key::List(_, atype) => u32::from(atype.0) + 1,
        };
        PackedKey([id as u32, (id >> 32) as u32, list])
    }
}

impl Hash for PackedKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.key().hash());
    }
}

/// A key with its hash, computed once for both the segment and its table.
#[derive(Debug, Clone, Copy)]
pub(super) struct HashedKey {
    pub(super) packed: PackedKey,
    pub(super) hash: u64,
}

impl From<Key> for HashedKey {
    fn from(key: Key) -> HashedKey {
        HashedKey { packed: key.into(), hash: key.hash() }
    }
}

impl Hash for HashedKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl Equivalent<PackedKey> for HashedKey {
    fn equivalent(&self, key: &PackedKey) -> bool {
        self.packed == *key
    }
}

/// Builds hashers that pass a precomputed hash through.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BuildIdentityHasher;

#[derive(Debug, Default)]
pub(super) struct IdentityHasher(u64);

impl BuildHasher for BuildIdentityHasher {
    type Hasher = IdentityHasher;

    fn build_hasher(&self) -> IdentityHasher {
        IdentityHasher::default()
    }
}

impl Hasher for IdentityHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("keys supply a precomputed hash");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A cached value: 48 bytes plus its data.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    /// An object's fields, or encoded [`Edges`].
    bytes: Bytes,
    /// 48 bits of version, then the upper half of the timestamp.
    version: u64,
    /// 48 bits of count (for an object: 0 if absent, else its type plus 1), then the lower half of the
    /// timestamp.
    count: u64,
}

impl Entry {
    /// An entry for a state read at `seconds`. A list is truncated to `size_max` bytes; a larger object gives
    /// `None`.
    pub(super) fn new(state: &KeyState, seconds: u32, size_max: u64) -> Option<Entry> {
        let (version, count, bytes) = match state {
            KeyState::Object(ObjectState { version, object: None }) => (*version, 0, Bytes::new()),
            KeyState::Object(ObjectState { version, object: Some((otype, data)) }) => {
                if data.bytes().len() as u64 > size_max {
                    return None;
                }
                (*version, u64::from(otype.0) + 1, compact_copy(data.bytes()))
            }
            KeyState::List(head) => {
                let mut edges = head.edges.truncated(HEAD_MAX as usize);
                // Halving takes a logarithmic number of rounds.
                while edges.size() as u64 > size_max && !edges.is_empty() {
                    edges = edges.truncated(edges.len() / 2);
                }
                // An empty list needs no allocation.
                let bytes = if edges.is_empty() { Bytes::new() } else { compact_copy(&Bytes::from(edges)) };
                (head.version, head.count, bytes)
            }
        };
        if version.0 >= NUMBER_MAX || count >= NUMBER_MAX {
            return None;
        }
        let (upper, lower) = (u64::from(seconds >> 16), u64::from(seconds & 0xFFFF));
        Some(Entry { bytes, version: version.0 << 16 | upper, count: count << 16 | lower })
    }

    pub(super) fn version(&self) -> Version {
        Version(self.version >> 16)
    }

    /// When the state was read, in seconds.
    pub(super) fn seconds(&self) -> u32 {
        ((self.version & 0xFFFF) << 16 | self.count & 0xFFFF) as u32
    }

    /// A list's total number of edges.
    pub(super) fn count(&self) -> u64 {
        self.count >> 16
    }

    pub(super) fn object(&self) -> ObjectState {
        let object = self.fields().map(|(otype, _)| (otype, self.bytes.clone().into()));
        ObjectState { version: self.version(), object }
    }

    #[inline]
    pub(super) fn fields(&self) -> Option<(ObjectType, &[u8])> {
        self.count().checked_sub(1).map(|otype| (ObjectType(otype as u16), &self.bytes[..]))
    }

    /// The data length in bytes.
    #[inline]
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Reads the first cache lines of the data; the hardware prefetcher loads the rest.
    #[inline]
    pub(super) fn touch(&self) -> u8 {
        let Some(last) = self.bytes.len().checked_sub(1) else { return 0 };
        (0..4).fold(0, |all, line| all ^ self.bytes[last.min(line * CACHE_LINE)])
    }

    pub(super) fn head(&self) -> ListHead {
        let edges =
            if self.bytes.is_empty() { Edges::default() } else { Edges::from_cached(self.bytes.clone()) };
        ListHead { version: self.version(), count: self.count(), edges }
    }

    /// Decodes the entry as an object or a list, depending on `key`.
    pub(super) fn state(&self, key: Key) -> KeyState {
        match key {
            Key::Object(_) => KeyState::Object(self.object()),
            Key::List(..) => KeyState::List(self.head()),
        }
    }

    /// Whether the entry holds the `edges` newest edges, or the whole list.
    pub(super) fn covers(&self, edges: u32) -> bool {
        let cached = match self.bytes.first_chunk::<4>() {
            Some(len) => u32::from_le_bytes(*len),
            None => 0,
        };
        cached >= edges || u64::from(cached) >= self.count()
    }

    /// Bytes allocated outside the slot.
    pub(super) fn heap_bytes(&self) -> u64 {
        heap_bytes(self.bytes.len())
    }
}

/// Weighs an entry in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct EntryWeighter;

impl Weighter<PackedKey, Entry> for EntryWeighter {
    fn weight(&self, _: &PackedKey, entry: &Entry) -> u64 {
        SLOT_BYTES + FRAGMENTATION_BYTES + entry.heap_bytes()
    }
}

/// Heap bytes used for `len` bytes of data: glibc adds 8 bytes to each allocation and rounds up to 16.
fn heap_bytes(len: usize) -> u64 {
    let allocation = |len: usize| (len as u64 + 8).next_multiple_of(16);
    match len {
        0 => 0,
        1..=INLINE_MAX => allocation(len.next_multiple_of(16) + 8),
        // Plus 24 bytes for the separately allocated reference count.
        _ => allocation(len) + allocation(24),
    }
}

/// Copies into a tight allocation, so no spare capacity is kept alive and the weight is accurate. Cloning the
/// result never allocates.
fn compact_copy(bytes: &[u8]) -> Bytes {
    fn inline<const N: usize>(bytes: &[u8]) -> Bytes {
        let mut buffer = [0; N];
        buffer[..bytes.len()].copy_from_slice(bytes);
        let mut owned = Bytes::from_owner(buffer);
        owned.truncate(bytes.len());
        owned
    }
    match bytes.len().div_ceil(16) {
        0 => Bytes::new(),
        1 => inline::<16>(bytes),
        2 => inline::<32>(bytes),
        3 => inline::<48>(bytes),
        4 => inline::<64>(bytes),
        5 => inline::<80>(bytes),
        6 => inline::<96>(bytes),
        7 => inline::<112>(bytes),
        8 => inline::<128>(bytes),
        9 => inline::<144>(bytes),
        10 => inline::<160>(bytes),
        11 => inline::<176>(bytes),
        12 => inline::<192>(bytes),
        13 => inline::<208>(bytes),
        14 => inline::<224>(bytes),
        15 => inline::<240>(bytes),
        16 => inline::<256>(bytes),
        _ => {
            let owned = Bytes::from(bytes.to_vec());
            // The first clone allocates the reference count. Do it now instead of on a cache hit.
            drop(owned.clone());
            owned
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{Data, Time};
    use crate::edges::EdgeRef;

    fn id(number: u64) -> Id {
        Id::try_from(number).unwrap()
    }

    #[test]
    fn keys_round_trip_through_packing() {
        for number in [1, 77, 1 << 47, i64::MAX as u64] {
            for key in [
                Key::Object(id(number)),
                Key::List(id(number), AssocType(0)),
                Key::List(id(number), AssocType(u16::MAX)),
            ] {
                assert_eq!(PackedKey::from(key).key(), key);
            }
        }
    }

    #[test]
    fn states_round_trip_through_entries() {
        let edges = Edges::from_sorted([EdgeRef { id2: id(9), time: Time::from_seconds(5), data: b"abc" }]);
        for state in [
            KeyState::Object(ObjectState::default()),
            KeyState::Object(ObjectState { version: Version(7), object: None }),
            KeyState::Object(ObjectState {
                version: Version(8),
                object: Some((ObjectType(0), Data::default())),
            }),
            KeyState::Object(ObjectState {
                version: Version(9),
                object: Some((ObjectType(u16::MAX), vec![7; 5000].into())),
            }),
            KeyState::List(ListHead::default()),
            KeyState::List(ListHead { version: Version(3), count: 1 << 40, edges: Edges::default() }),
            KeyState::List(ListHead { version: Version(NUMBER_MAX - 1), count: 1, edges }),
        ] {
            let key = if matches!(state, KeyState::Object(_)) {
                Key::Object(id(1))
            } else {
                Key::List(id(1), AssocType(1))
            };
            for seconds in [0, 0xFFFF, 0x1_0000, u32::MAX] {
                let entry = Entry::new(&state, seconds, 10_000).unwrap();
                assert_eq!(
                    (entry.state(key), entry.version(), entry.seconds()),
                    (state.clone(), state.version(), seconds)
                );
            }
        }
        let too_large = KeyState::Object(ObjectState { version: Version(NUMBER_MAX), object: None });
        assert!(Entry::new(&too_large, 0, 10_000).is_none());
    }

    #[test]
    fn oversized_state_is_truncated_or_not_cached() {
        let object = KeyState::Object(ObjectState {
            version: Version(1),
            object: Some((ObjectType(1), vec![0; 101].into())),
        });
        assert!(Entry::new(&object, 0, 100).is_none());
        let edges = Edges::from_sorted((1..=100).rev().map(|n| EdgeRef {
            id2: id(n),
            time: Time::from_seconds(n as u32),
            data: b"",
        }));
        let list = KeyState::List(ListHead { version: Version(1), count: 100, edges: edges.clone() });
        let cached = Entry::new(&list, 0, 1000).unwrap().head();
        assert_eq!((cached.count, cached.edges.clone()), (100, edges.truncated(50)));
        assert!(!cached.is_complete());
    }

    #[test]
    fn weights_match_allocated_bytes() {
        for len in (0..300).chain([1000, 4096, 100_000]) {
            let bytes = vec![1; len];
            let mut owned = Bytes::new();
            let info = allocation_counter::measure(|| owned = compact_copy(&bytes));
            assert_eq!(owned, bytes);
            // The counter sees requested sizes, without the allocator's 8-byte header and rounding.
            let (requested, allocations) = (info.bytes_current as u64, info.count_current as u64);
            assert!(heap_bytes(len) >= requested + 8 * allocations, "{len}: {requested} in {allocations}");
            assert!(heap_bytes(len) <= requested + 24 * allocations, "{len}: {requested} in {allocations}");
            let on_clone = allocation_counter::measure(|| drop(owned.clone()));
            assert_eq!(on_clone.count_total, 0, "{len}: a hit does not allocate");
        }
    }
}
