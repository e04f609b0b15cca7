//! Hash-range sharding: shard `i` of `n` holds the `i`-th of `n` equal ranges of the hash space.
//!
//! `hash % n` is just as even but scatters a shard's keys over the whole table, so moving or splitting a
//! shard reads every row. With ranges a shard is `WHERE hk BETWEEN ? AND ?`, and a split picks a midpoint
//! without touching other shards.

use super::hash::to_signed;

/// Maximum number of shards in a set. At a few GiB per shard this exceeds any single installation; the table
/// takes 512 KiB.
pub const SHARDS_MAX: u32 = 65_536;

/// A partition of all 2^64 hashes into consecutive ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranges {
    /// The first hash of each range, ascending; the first is `i64::MIN`.
    starts: Box<[i64]>,
}

impl Ranges {
    /// Creates `n` ranges that differ in size by at most one hash.
    ///
    /// # Panics
    /// If `n` is 0 or above [`SHARDS_MAX`]. Callers validate configuration first.
    #[must_use]
    pub fn even(n: u32) -> Ranges {
        assert!((1..=SHARDS_MAX).contains(&n), "a shard set has 1 to {SHARDS_MAX} shards, not {n}");
        let start = |i: u32| to_signed(((u128::from(i) << 64) / u128::from(n)) as u64);
        Ranges { starts: (0..n).map(start).collect() }
    }

    /// The number of ranges.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.starts.len() as u32
    }

    /// The index of the range that contains the shard-key hash `hk`.
    #[must_use]
    #[inline]
    pub fn shard_of(&self, hk: i64) -> u32 {
        // The first start is `i64::MIN`, so the partition point is at least 1.
        (self.starts.partition_point(|start| *start <= hk) - 1) as u32
    }

    /// The first and last hash of range `i`, both inclusive.
    ///
    /// # Panics
    /// If `i` is out of range.
    #[must_use]
    pub fn bounds(&self, i: u32) -> (i64, i64) {
        let i = i as usize;
        (self.starts[i], self.starts.get(i + 1).map_or(i64::MAX, |next| next - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::super::hash::hk;
    use super::*;

    #[test]
    fn single_shard_covers_all_hashes() {
        assert_eq!(Ranges::even(1).bounds(0), (i64::MIN, i64::MAX));
    }

    #[test]
    fn four_shards_split_hashes_into_quarters() {
        let four = Ranges::even(4);
        assert_eq!(four.bounds(1), (i64::MIN / 2, -1));
        assert_eq!([i64::MIN, -1, 0, i64::MAX].map(|hk| four.shard_of(hk)), [0, 1, 2, 3]);
    }

    #[test]
    fn keys_spread_within_two_percent_over_four_shards() {
        let four = Ranges::even(4);
        let mut counts = [0u32; 4];
        for code in 0..100_000u32 {
            counts[four.shard_of(hk(format!("code-{code}").as_bytes())) as usize] += 1;
        }
        assert!(counts.iter().all(|n| (24_500..25_500).contains(n)), "{counts:?}");
    }

    proptest::proptest! {
        #[test]
        fn bounds_cover_all_of_i64_exactly_once(n in 1u32..2_000) {
            let ranges = Ranges::even(n);
            let mut next = i128::from(i64::MIN);
            for i in 0..n {
                let (first, last) = ranges.bounds(i);
                proptest::prop_assert!(i128::from(first) == next && first <= last);
                proptest::prop_assert_eq!((ranges.shard_of(first), ranges.shard_of(last)), (i, i));
                next = i128::from(last) + 1;
            }
            proptest::prop_assert_eq!(next, i128::from(i64::MAX) + 1);
        }

        #[test]
        fn every_hash_is_within_its_shard_bounds(n in 1u32..2_000, hk: i64) {
            let ranges = Ranges::even(n);
            let (first, last) = ranges.bounds(ranges.shard_of(hk));
            proptest::prop_assert!((first..=last).contains(&hk));
        }
    }
}
