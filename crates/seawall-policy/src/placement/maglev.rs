//! Maglev hashing: a flow-to-backend table that every machine computes identically without coordination
//! (Eisenbud et al. 2016).
//!
//! Each member has a preference list: a permutation of the table entries derived from its name. Members take
//! turns claiming the first free entry on their list. Their entry counts therefore differ by at most one, and
//! adding or removing a member changes few entries of the others.
//!
//! ## Compared with a ring
//!
//! A lookup is one multiplication and one read, and shares are exact where a ring's vary by a few percent.
//! But a membership change also moves some entries between other members. With 65,537 entries, losing one of
//! 100 backends changes 1.6 % of them. With 1,000 backends, as in the paper's figure 12, losing 1 % changes
//! 3.3 % and losing 5 % changes 8.3 % (1.6 % and 5.9 % with ten times the entries). Where that matters, a
//! connection-tracking table in front preserves open flows, as in the paper.
//!
//! Routers that distribute flows by `hash % n` move 80 % of them when going from 3 to 5 machines, where 40 %
//! would suffice. If those machines share one Maglev table, no connection breaks: each sends a flow to the
//! same backend as before.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fmt::Display;

use super::hash;
use super::ring::sorted_by_name;

/// Default table size, from the paper (section 5.3). Takes 256 KiB and keeps shares within 1 % of each other
/// for up to 655 members.
pub const SIZE_DEFAULT: u32 = 65_537;

/// Maximum table size: the paper's large table, 2.5 MiB, for up to 6,553 members.
pub const SIZE_MAX: u32 = 655_373;

/// An immutable Maglev lookup table. Build a new one when membership changes.
#[derive(Debug, Clone)]
pub struct Maglev<T> {
    members: Box<[T]>,
    /// An index into `members` per entry; empty if there are no members.
    table: Box<[u32]>,
}

impl<T: Clone + Display> Maglev<T> {
    /// Builds a table from weighted members. Entries are proportional to weight: weight 0 gets none, any
    /// other weight at least one. `size` is rounded up to a prime, at most [`SIZE_MAX`].
    ///
    /// A member's preference list derives from its `Display` output, so the same names give the same table in
    /// any order. With more members than entries, the last by name get none; the paper recommends 100 entries
    /// per member.
    #[must_use]
    pub fn new(members: &[(T, u32)], size: u32) -> Maglev<T> {
        let mut named = sorted_by_name(members);
        named.retain(|(_, _, weight)| *weight > 0);
        let size = next_prime(size);
        let mut permutations: Vec<Permutation> = named
            .iter()
            .map(|(name, _, weight)| {
                let member = hash::of(name.as_bytes());
                Permutation::new(hash::for_member(member, 0), hash::for_member(member, 1), *weight, size)
            })
            .collect();
        Maglev {
            members: named.iter().map(|(_, member, _)| (*member).clone()).collect(),
            table: fill(&mut permutations, size),
        }
    }
}

impl<T> Maglev<T> {
    /// The member for the flow with this hash, or `None` if no member has weight.
    #[must_use]
    #[inline]
    pub fn lookup(&self, hash: u64) -> Option<&T> {
        // For a good hash this is as uniform as modulo, without the division. The index is in range because
        // hash / 2^64 < 1.
        let entry = (u128::from(hash) * self.table.len() as u128) >> 64;
        self.table.get(entry as usize).map(|member| &self.members[*member as usize])
    }

    /// The entries as indices into [`members`](Maglev::members), for lookups done elsewhere, such as in the
    /// kernel.
    #[must_use]
    pub fn table(&self) -> &[u32] {
        &self.table
    }

    /// The members with non-zero weight, sorted by name.
    #[must_use]
    pub fn members(&self) -> &[T] {
        &self.members
    }
}

/// A cursor over one member's preference list.
struct Permutation {
    /// The next entry to try.
    next: u32,
    /// The stride between consecutive entries of the list.
    skip: u32,
    /// Virtual time between the member's turns, inversely proportional to its weight.
    interval: u128,
}

impl Permutation {
    fn new(offset: u64, skip: u64, weight: u32, size: u32) -> Permutation {
        // The size is prime, so any stride from 1 to size - 1 visits every entry.
        let (next, skip) = (offset % u64::from(size), skip % u64::from(size - 1) + 1);
        Permutation { next: next as u32, skip: skip as u32, interval: (1 << 64) / u128::from(weight) }
    }

    fn step(&mut self, size: u32) {
        self.next = (self.next + self.skip) % size;
    }
}

/// Members take turns claiming entries until the table is full.
fn fill(members: &mut [Permutation], size: u32) -> Box<[u32]> {
    const FREE: u32 = u32::MAX;
    if members.is_empty() {
        return Box::default();
    }
    let mut table = vec![FREE; size as usize];
    // Turns are ordered by time, then by name. All start at 0, so even the lightest member gets an entry.
    let mut queue: BinaryHeap<_> = (0..members.len()).map(|member| Reverse((0u128, member))).collect();
    for _ in 0..size {
        let Some(mut turn) = queue.peek_mut() else { break };
        let Reverse((time, member)) = &mut *turn;
        let permutation = &mut members[*member];
        while table[permutation.next as usize] != FREE {
            permutation.step(size);
        }
        table[permutation.next as usize] = *member as u32;
        *time += permutation.interval;
    }
    table.into()
}

/// The smallest prime at or above `size`, within 2..=[`SIZE_MAX`].
fn next_prime(size: u32) -> u32 {
    let is_prime = |n: u32| (2..).take_while(|d| d * d <= n).all(|d| !n.is_multiple_of(d));
    (size.clamp(2, SIZE_MAX)..=SIZE_MAX).find(|n| is_prime(*n)).unwrap_or(SIZE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table_of(pairs: &[(u64, u64)], size: u32) -> Vec<u32> {
        let mut permutations: Vec<Permutation> =
            pairs.iter().map(|(offset, skip)| Permutation::new(*offset, skip - 1, 1, size)).collect();
        fill(&mut permutations, size).into()
    }

    #[test]
    fn matches_table_1_of_the_paper() {
        assert_eq!(table_of(&[(3, 4), (0, 2), (3, 1)], 7), [1, 0, 1, 0, 2, 2, 0]);
        // The third backend now has index 1. Besides the removed backend's entries, only the last one moves.
        assert_eq!(table_of(&[(3, 4), (3, 1)], 7), [0, 0, 0, 0, 1, 1, 1]);
    }

    #[test]
    fn sizes_are_prime_and_bounded() {
        assert_eq!(
            [0, 2, 90, 65_536, 65_537, 655_360, u32::MAX].map(next_prime),
            [2, 2, 97, 65_537, 65_537, 655_373, 655_373]
        );
        assert_eq!((next_prime(SIZE_DEFAULT), next_prime(SIZE_MAX)), (SIZE_DEFAULT, SIZE_MAX));
    }

    #[test]
    fn extreme_hashes_map_to_first_and_last_entries() {
        let maglev = Maglev::new(&[("a", 1), ("b", 1), ("c", 1)], 7);
        let at = |entry: usize| Some(&maglev.members[maglev.table[entry] as usize]);
        assert_eq!((maglev.lookup(0), maglev.lookup(u64::MAX)), (at(0), at(6)));
    }

    #[test]
    fn entries_are_proportional_to_weight() {
        let maglev = Maglev::new(&[("a", 3), ("b", 1), ("c", 0), ("d", 1)], 1_009);
        let entries_of = |m: u32| maglev.table.iter().filter(|owner| **owner == m).count();
        assert_eq!(
            (maglev.members(), [entries_of(0), entries_of(1), entries_of(2)]),
            (&["a", "b", "d"][..], [605, 202, 202])
        );
    }

    #[test]
    fn lightest_member_still_gets_an_entry() {
        let maglev = Maglev::new(&[("heavy", u32::MAX), ("light", 1)], 1_009);
        assert_eq!(maglev.table.iter().filter(|m| **m == 1).count(), 1);
    }

    #[test]
    fn handles_no_members_and_more_members_than_entries() {
        assert_eq!(Maglev::<String>::new(&[], 7).lookup(1), None);
        let members: Vec<_> = (0..20).map(|i| (format!("node-{i:02}"), 1)).collect();
        let maglev = Maglev::new(&members, 7);
        let mut entries = maglev.table.to_vec();
        entries.sort_unstable();
        assert_eq!(entries, [0, 1, 2, 3, 4, 5, 6]);
    }
}
