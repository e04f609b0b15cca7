//! Packed encoding of consecutive edges of an association list, newest first.
//!
//! ```text
//! count: u32 | count × (time: 52 bits, id2: 63 bits, data length: 13 bits) | concatenated data
//! ```
//!
//! Little-endian. An edge takes 16 bytes plus its data and there are no pointers, so the buffer can be shared
//! between caches or sent as it is. An entry has no room for a data offset, so a range read sums the
//! preceding lengths, unless there is no data at all.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::call::Time;
use crate::id::Id;
use crate::limits::EDGE_DATA_MAX;

/// Bytes before the first entry.
const HEADER_LEN: usize = 4;
/// Bytes of an entry without its data.
const ENTRY_LEN: usize = 16;
/// Bits of an entry's `id2`, which sits above the length.
const ID_BITS: u32 = 63;
/// Bits of an entry's data length.
const LEN_BITS: u32 = 13;
/// The longest data that an entry can describe.
const LEN_MAX: usize = (1 << LEN_BITS) - 1;
const _: () = assert!(EDGE_DATA_MAX <= LEN_MAX);
/// Maximum total data bytes. Edges that do not fit are dropped from the end.
pub const DATA_MAX: usize = 64 << 20;

/// Edges of one list, ordered by descending time and then descending `id2`. Each `id2` appears at most once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct Edges(Bytes);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EdgeRef<'a> {
    pub id2: Id,
    /// The list's sort key.
    pub time: Time,
    pub data: &'a [u8],
}

/// The bytes are not a valid [`Edges`] encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed edge list encoding")]
pub struct Malformed;

impl EdgeRef<'_> {
    /// Compares list positions: `Greater` if this edge comes after (`time`, `id2`).
    #[must_use]
    pub fn cmp_position(&self, time: Time, id2: Id) -> Ordering {
        (time, id2).cmp(&(self.time, self.id2))
    }
}

impl Default for Edges {
    fn default() -> Edges {
        Edges(Bytes::from_static(&[0; HEADER_LEN]))
    }
}

impl Edges {
    /// Packs edges that are already in list order, as `ORDER BY` returns them. Truncates at [`DATA_MAX`]
    /// bytes of data.
    pub fn from_sorted<'a>(edges: impl IntoIterator<Item = EdgeRef<'a>>) -> Edges {
        let (mut entries, mut data) = (Vec::new(), Vec::new());
        for edge in edges {
            if data.len() + edge.data.len() > DATA_MAX || edge.data.len() > LEN_MAX {
                break;
            }
            data.extend_from_slice(edge.data);
            entries.extend_from_slice(&pack(edge));
        }
        let mut bytes = Vec::with_capacity(HEADER_LEN + entries.len() + data.len());
        bytes.extend_from_slice(&((entries.len() / ENTRY_LEN) as u32).to_le_bytes());
        bytes.extend_from_slice(&entries);
        bytes.extend_from_slice(&data);
        Edges(bytes.into())
    }

    /// Wraps bytes that were valid when they were cached, to avoid validating them on every hit.
    pub(crate) fn from_cached(bytes: Bytes) -> Edges {
        debug_assert!(Edges(bytes.clone()).is_valid(), "cached edges must be valid");
        Edges(bytes)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.u32_at(0) as usize
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The encoded size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// The n-th newest edge, counting from 0.
    #[must_use]
    pub fn get(&self, n: usize) -> Option<EdgeRef<'_>> {
        if n < self.len() { self.slice(n..n + 1).next() } else { None }
    }

    /// Iterates newest first.
    pub fn iter(&self) -> impl Iterator<Item = EdgeRef<'_>> {
        self.slice(0..self.len())
    }

    /// The edges at `indices`, which must be in bounds.
    #[inline]
    pub(crate) fn slice(&self, indices: Range<usize>) -> impl ExactSizeIterator<Item = EdgeRef<'_>> {
        let data = &self.0[HEADER_LEN + self.len() * ENTRY_LEN..];
        let before = if data.is_empty() { &[] } else { &self.entries()[..indices.start] };
        let mut start: usize = before.iter().map(|entry| unpack(entry).2).sum();
        self.entries()[indices].iter().map(move |entry| {
            let (time, id2, len) = unpack(entry);
            let id2 = Id::try_from(id2).expect("validated on construction");
            let data = &data[start..start + len];
            start += len;
            EdgeRef { id2, time: Time::from_micros(time), data }
        })
    }

    /// Index of the first edge whose time is at most `high`: the start of a time range.
    #[must_use]
    pub fn first_at_or_before(&self, high: Time) -> usize {
        self.entries().partition_point(|entry| unpack(entry).0 > high.as_micros())
    }

    /// Index of the first edge that follows this position.
    pub(crate) fn first_after(&self, time: Time, id2: Id) -> usize {
        self.entries().partition_point(|entry| {
            let (micros, id, _) = unpack(entry);
            (micros, id) >= (time.as_micros(), id2.get())
        })
    }

    /// Finds the edge to `id2` by linear scan.
    #[must_use]
    pub fn find(&self, id2: Id) -> Option<EdgeRef<'_>> {
        self.iter().find(|edge| edge.id2 == id2)
    }

    /// A copy with `edge` inserted in order, replacing any edge to the same `id2`.
    #[must_use]
    pub fn with(&self, edge: EdgeRef<'_>) -> Edges {
        let mut rest = self.iter().filter(|old| old.id2 != edge.id2).peekable();
        let mut new = Some(edge);
        Edges::from_sorted(std::iter::from_fn(|| {
            let is_next =
                rest.peek().is_none_or(|old| old.cmp_position(edge.time, edge.id2) == Ordering::Greater);
            if is_next && let Some(edge) = new.take() {
                return Some(edge);
            }
            rest.next()
        }))
    }

    /// A copy without the edge to `id2`.
    #[must_use]
    pub fn without(&self, id2: Id) -> Edges {
        Edges::from_sorted(self.iter().filter(|edge| edge.id2 != id2))
    }

    #[must_use]
    pub fn truncated(&self, max: usize) -> Edges {
        if self.len() <= max { self.clone() } else { Edges::from_sorted(self.iter().take(max)) }
    }

    #[inline]
    fn entries(&self) -> &[[u8; ENTRY_LEN]] {
        &self.0[HEADER_LEN..].as_chunks().0[..self.len()]
    }

    fn u32_at(&self, offset: usize) -> u32 {
        u32::from_le_bytes(self.0[offset..offset + 4].try_into().expect("four bytes"))
    }

    /// Whether the lengths, ids and order are valid, so that every index can be read.
    fn is_valid(&self) -> bool {
        let Some(header) = self.0.first_chunk::<HEADER_LEN>() else { return false };
        let count = u32::from_le_bytes(*header) as usize;
        let Some(data) = count.checked_mul(ENTRY_LEN).and_then(|n| self.0.len().checked_sub(HEADER_LEN + n))
        else {
            return false;
        };
        let (mut total, mut previous) = (0, None);
        for (time, id, len) in self.entries().iter().map(unpack) {
            if Id::try_from(id).is_err() || previous.is_some_and(|previous| previous <= (time, id)) {
                return false;
            }
            (total, previous) = (total + len, Some((time, id)));
        }
        total == data
    }
}

fn pack(edge: EdgeRef<'_>) -> [u8; ENTRY_LEN] {
    let key = u128::from(edge.time.as_micros()) << ID_BITS | u128::from(edge.id2.get());
    (key << LEN_BITS | edge.data.len() as u128).to_le_bytes()
}

/// Returns (time, `id2`, data length).
#[inline]
fn unpack(entry: &[u8; ENTRY_LEN]) -> (u64, u64, usize) {
    let entry = u128::from_le_bytes(*entry);
    let key = entry >> LEN_BITS;
    ((key >> ID_BITS) as u64, key as u64 & ((1 << ID_BITS) - 1), entry as usize & LEN_MAX)
}

impl TryFrom<Bytes> for Edges {
    type Error = Malformed;

    fn try_from(bytes: Bytes) -> Result<Edges, Malformed> {
        let edges = Edges(bytes);
        if edges.is_valid() { Ok(edges) } else { Err(Malformed) }
    }
}

impl From<Edges> for Bytes {
    fn from(edges: Edges) -> Bytes {
        edges.0
    }
}

impl std::fmt::Debug for Edges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// A range of an [`Edges`] buffer, which may be shared with the cache.
#[derive(Debug, Clone, PartialEq)]
pub struct EdgeSlice {
    pub edges: Edges,
    pub first: usize,
    pub len: usize,
}

impl EdgeSlice {
    /// Iterates newest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = EdgeRef<'_>> {
        self.edges.slice(self.first..self.first + self.len)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn edges() -> impl Strategy<Value = Vec<(u32, u64, Vec<u8>)>> {
        let edge = (0..20_u32, 1..30_u64, proptest::collection::vec(any::<u8>(), 0..5));
        proptest::collection::vec(edge, 0..40)
    }

    fn edge((time, id2, data): &(u32, u64, Vec<u8>)) -> EdgeRef<'_> {
        EdgeRef { time: Time::from_seconds(*time), id2: Id::try_from(*id2).unwrap(), data }
    }

    /// Naive reference implementation.
    fn model(inserts: &[(u32, u64, Vec<u8>)]) -> Vec<(u32, u64, Vec<u8>)> {
        let mut list: Vec<(u32, u64, Vec<u8>)> = Vec::new();
        for insert in inserts {
            list.retain(|old| old.1 != insert.1);
            list.push(insert.clone());
        }
        list.sort_by_key(|edge| std::cmp::Reverse((edge.0, edge.1)));
        list
    }

    #[test]
    fn largest_values_fit_in_an_entry() {
        let id2 = Id::try_from(i64::MAX).unwrap();
        let largest = EdgeRef { time: Time::MAX, id2, data: &[7; EDGE_DATA_MAX] };
        let next = EdgeRef { time: Time::MIN, id2: Id::try_from(1_u64).unwrap(), data: b"x" };
        let packed = Edges::from_sorted([largest, next]);
        assert_eq!((packed.get(0), packed.get(1)), (Some(largest), Some(next)));
    }

    proptest! {
        #[test]
        fn insert_and_remove_match_a_sorted_list(inserts in edges(), removed in 1..30_u64, high in 0..22_u32) {
            let packed = inserts.iter().fold(Edges::default(), |packed, insert| packed.with(edge(insert)));
            let expected = model(&inserts);
            let all = |packed: &Edges| packed.iter().map(|e| (e.time.seconds(), e.id2.get(), e.data.to_vec())).collect::<Vec<_>>();
            prop_assert_eq!(all(&packed), expected.clone());
            prop_assert_eq!(&Edges::from_sorted(expected.iter().map(edge)), &packed);
            let first = expected.iter().position(|e| e.0 <= high).unwrap_or(expected.len());
            prop_assert_eq!(packed.first_at_or_before(Time::from_seconds(high)), first);
            let without = packed.without(Id::try_from(removed).unwrap());
            prop_assert_eq!(all(&without), expected.iter().filter(|e| e.1 != removed).cloned().collect::<Vec<_>>());
            prop_assert_eq!(all(&packed.truncated(3)), expected.iter().take(3).cloned().collect::<Vec<_>>());
            prop_assert_eq!(Edges::try_from(Bytes::from(packed.clone())), Ok(packed));
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_iterable(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            if let Ok(packed) = Edges::try_from(Bytes::from(bytes)) {
                prop_assert_eq!(packed.iter().count(), packed.len());
            }
        }
    }
}
