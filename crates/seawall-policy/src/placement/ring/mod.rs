//! A consistent-hash ring: maps keys to members so that few keys move when membership changes.
//!
//! ## Key movement
//!
//! A member added to N takes 1/(N+1) of the keys (9 % for 10 → 11), and k new members take k/(N+k). No keys
//! move between existing members.
//!
//! ## Why 8,192 points
//!
//! A member's share is the sum of its points' arcs, so it deviates from the mean by about 1/√points. With 100
//! CRC-32 points, the busiest of 4, 8 and 16 shards has 1.23, 1.40 and 1.45 times the mean, so 16 shards need
//! 45 % extra capacity. The minimum of 1,000 xxh3 points keeps this below 1.10, though one in ten rings of a
//! hundred members still exceeds it.
//!
//! The combined share of k of n members, which moves when they leave, deviates by √(k/n · (1 − k/n) / (n ·
//! points)), most for one of two. At 1,000 points that is 1.1 %, and one pair of names in 29 moves over 2 %
//! more than the minimum. At 8,192 points it is 0.4 %, and one pair in six million does. Points cost 13 bytes
//! each (1.7 MiB for 16 members) and no lookup time, because the hash indexes where to search.
//!
//! ## Hot keys
//!
//! Even arcs give even load only if keys are many and similar. [`Bound`] caps each member's load and passes
//! the excess on; see [`Ring::owner_below`] for requests and [`Ring::assign`] for a set of keys.

mod bounded;

use std::fmt::Display;

use super::hash;

pub use self::bounded::{Bound, BoundError};

/// Default number of points (virtual nodes) per unit of weight. See the module documentation.
pub const POINTS_DEFAULT: u32 = 8_192;

/// Minimum number of points per unit of weight. Smaller values are raised to this.
pub const POINTS_MIN: u32 = 1_000;

/// Maximum points in a ring (26 MiB): 256 members at the default. Above it, all members are scaled down
/// proportionally, to at least one point each. A membership change then alters every member's points: adding
/// one to n moves about 1/n of the keys between existing members.
pub const POINTS_MAX: u64 = 1 << 21;

/// An immutable ring of 2^64 hashes. Build a new one when membership changes.
#[derive(Debug, Clone)]
pub struct Ring<T> {
    members: Box<[T]>,
    /// One per member.
    weights: Box<[u32]>,
    weights_sum: u64,
    /// Ascending. Separate from `owners` so that the search reads nothing else.
    points: Box<[u64]>,
    /// An index into `members` per point.
    owners: Box<[u32]>,
    slice_index: SliceIndex,
}

/// For each of 2^bits equal slices of the ring, the first point at or after its start. A slice has about four
/// points, so a lookup takes three memory reads instead of the dozen of a full binary search.
#[derive(Debug, Clone)]
struct SliceIndex {
    /// One per slice, plus a final entry with the number of points.
    starts: Box<[u32]>,
    /// `hash >> shift` is the slice.
    shift: u32,
}

impl SliceIndex {
    fn new(points: &[u64]) -> SliceIndex {
        let bits = points.len().max(8).ilog2() - 2;
        let (shift, slices) = (64 - bits, 1u64 << bits);
        let mut at = 0;
        let first = |slice: u64| {
            at += points[at..].iter().take_while(|point| **point < slice << shift).count();
            at as u32
        };
        SliceIndex { starts: (0..slices).map(first).chain([points.len() as u32]).collect(), shift }
    }

    /// The index of the first point at or after `hash`, or `points.len()` if there is none.
    #[inline]
    fn find(&self, points: &[u64], hash: u64) -> usize {
        let slice = (hash >> self.shift) as usize;
        let (from, to) = (self.starts[slice] as usize, self.starts[slice + 1] as usize);
        from + points[from..to].partition_point(|point| *point < hash)
    }
}

impl<T: Clone + Display> Ring<T> {
    /// Builds a ring in which shares are proportional to weight; weight 0 owns nothing.
    ///
    /// A member's points derive from its `Display` output (`"10.0.0.3:7010"`, `"gateway-3"`), so the same
    /// names give the same ring in any order. Names must be unique: a duplicate would own nothing.
    #[must_use]
    pub fn new(members: &[(T, u32)], points_per_member: u32) -> Ring<T> {
        let points_max = u128::from(POINTS_MAX);
        let points_for = |weight: u32| u128::from(points_per_member.max(POINTS_MIN)) * u128::from(weight);
        let requested = members.iter().map(|(_, weight)| points_for(*weight)).sum::<u128>();
        let named = sorted_by_name(members);
        let mut points = Vec::with_capacity(requested.min(points_max) as usize + members.len());
        for (index, (name, _, weight)) in named.iter().enumerate() {
            let count =
                (points_for(*weight) * points_max / requested.max(points_max)).max(u128::from(*weight > 0));
            let member = hash::of(name.as_bytes());
            points.extend((0..count as u64).map(|i| (hash::for_member(member, i), index as u32)));
        }
        points.sort_unstable();
        let (points, owners): (Vec<u64>, Vec<u32>) = points.into_iter().unzip();
        Ring {
            members: named.iter().map(|(_, member, _)| (*member).clone()).collect(),
            weights: named.iter().map(|(_, _, weight)| *weight).collect(),
            weights_sum: named.iter().map(|(_, _, weight)| u64::from(*weight)).sum(),
            slice_index: SliceIndex::new(&points),
            points: points.into(),
            owners: owners.into(),
        }
    }
}

/// Sorts members by name, so that ties are broken the same way on every node.
pub(super) fn sorted_by_name<T: Display>(members: &[(T, u32)]) -> Vec<(String, &T, u32)> {
    let mut named: Vec<_> = members.iter().map(|(member, w)| (member.to_string(), member, *w)).collect();
    named.sort_by(|a, b| a.0.cmp(&b.0));
    named
}

impl<T> Ring<T> {
    /// The owner of the key with this hash (see [`hash::of`]): the member with the first point at or after
    /// it, wrapping around. `None` if the ring is empty.
    #[must_use]
    #[inline]
    pub fn owner(&self, key_hash: u64) -> Option<&T> {
        self.walk(key_hash).next().map(|member| &self.members[member])
    }

    /// Up to `n` distinct members in failover order, starting with the owner.
    #[must_use]
    pub fn owners(&self, key_hash: u64, n: usize) -> Vec<&T> {
        let n = n.min(self.members.len());
        let mut found: Vec<usize> = Vec::with_capacity(n);
        // At most one pass around the ring. Members with weight 0 have no points.
        for member in self.walk(key_hash) {
            if found.len() == n {
                break;
            }
            if !found.contains(&member) {
                found.push(member);
            }
        }
        found.into_iter().map(|member| &self.members[member]).collect()
    }

    /// The member of each point, once around the ring from `key_hash`.
    fn walk(&self, key_hash: u64) -> impl Iterator<Item = usize> {
        let at = self.slice_index.find(&self.points, key_hash);
        let (before, after) = self.owners.split_at(at);
        after.iter().chain(before).map(|member| *member as usize)
    }

    /// The members, sorted by name.
    #[must_use]
    pub fn members(&self) -> &[T] {
        &self.members
    }

    /// The exact fraction of the ring that each of [`members`](Ring::members) owns.
    #[must_use]
    pub fn shares(&self) -> Vec<f64> {
        let mut shares = vec![0.0; self.members.len()];
        let mut previous = self.points.last().copied().unwrap_or(0);
        for (point, owner) in self.points.iter().zip(&self.owners) {
            shares[*owner as usize] += point.wrapping_sub(previous) as f64 / 2f64.powi(64);
            previous = *point;
        }
        shares
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::report::sample;

    const KEYS: u64 = 100_000;

    fn ring(n: u32) -> Ring<String> {
        let members: Vec<_> = (0..n).map(|i| (format!("10.0.0.{i}:7010"), 1)).collect();
        Ring::new(&members, 1_000)
    }

    #[test]
    fn eleventh_member_takes_nine_percent_and_nothing_else_moves() {
        let (ten, eleven) = (ring(10), ring(11));
        let moved: Vec<u64> = sample(KEYS).filter(|k| ten.owner(*k) != eleven.owner(*k)).collect();
        let share = moved.len() as f64 / KEYS as f64;
        assert!((share - 1.0 / 11.0).abs() < 0.01, "moved {share}");
        assert!(moved.iter().all(|k| eleven.owner(*k).unwrap() == "10.0.0.10:7010"));
    }

    #[test]
    fn adding_a_member_moves_one_in_n_plus_one() {
        for n in [1, 2, 4, 8, 16, 32] {
            let (before, after) = (ring(n), ring(n + 1));
            let share =
                sample(KEYS).filter(|k| before.owner(*k) != after.owner(*k)).count() as f64 / KEYS as f64;
            let expected = 1.0 / f64::from(n + 1);
            assert!((share / expected - 1.0).abs() < 0.12, "{n}: moved {share}, expected {expected}");
        }
    }

    #[test]
    fn busiest_member_is_within_ten_percent_of_mean() {
        for n in [4, 8, 16] {
            let shares = ring(n).shares();
            assert!((shares.iter().sum::<f64>() - 1.0).abs() < 1e-9);
            let busiest = shares.iter().copied().fold(0.0, f64::max) * f64::from(n);
            assert!(busiest <= 1.10, "{n} members: {busiest}");
        }
    }

    #[test]
    fn shares_are_proportional_to_weight() {
        let ring = Ring::new(&[("a".to_owned(), 2), ("b".to_owned(), 1), ("c".to_owned(), 0)], 1_000);
        let shares = ring.shares();
        assert!((shares[0] - 2.0 / 3.0).abs() < 0.04 && shares[2] == 0.0, "{shares:?}");
        assert_eq!(ring.owners(7, 3).len(), 2);
    }

    #[test]
    fn member_order_does_not_matter() {
        let a = Ring::new(&[("x", 1), ("y", 1), ("z", 1)], 1_000);
        let b = Ring::new(&[("z", 1), ("x", 1), ("y", 1)], 1_000);
        assert!(sample(1_000).all(|k| a.owner(k) == b.owner(k)));
    }

    #[test]
    fn lookup_includes_the_point_and_wraps_around() {
        let ring = ring(4);
        for i in [0, 1, 2_000, ring.points.len() - 1] {
            let next = (i + 1) % ring.points.len();
            let owner_of = |i: usize| Some(&ring.members[ring.owners[i] as usize]);
            assert_eq!(ring.owner(ring.points[i]), owner_of(i));
            assert_eq!(ring.owner(ring.points[i].wrapping_add(1)), owner_of(next));
        }
        assert_eq!(ring.owner(u64::MAX), ring.owner(0));
    }

    #[test]
    fn second_owner_takes_over_when_first_is_removed() {
        let eleven = ring(11);
        let ten = Ring::new(&eleven.members[1..].iter().map(|m| (m.clone(), 1)).collect::<Vec<_>>(), 1_000);
        for key in sample(10_000) {
            let owners = eleven.owners(key, 2);
            let successor = if *owners[0] == eleven.members[0] { owners[1] } else { owners[0] };
            assert_eq!(ten.owner(key), Some(successor));
        }
    }

    #[test]
    fn empty_ring_has_no_owner() {
        let empty = Ring::<String>::new(&[], 1_000);
        assert!(empty.owner(1).is_none() && empty.owners(1, 3).is_empty() && empty.shares().is_empty());
    }

    #[test]
    fn extreme_weights_stay_bounded_and_include_every_member() {
        let ring = Ring::new(&[("a", u32::MAX), ("b", u32::MAX), ("c", 1)], u32::MAX);
        assert!(ring.points.len() as u64 <= POINTS_MAX + 3);
        assert_eq!(ring.owners(0, 3).len(), 3);
    }
}
