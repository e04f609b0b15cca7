//! The units of ownership: equal ranges of the shard-key hash.

use std::fmt;

/// The number of ranges. It bounds the number of processes, and with 16 of them one range is 6 % of a share.
pub const RANGES: usize = 256;

const SHIFT: u32 = 56;

/// One of the [`RANGES`] ranges. It may overlap any number of storage shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Range(u8);

impl Range {
    /// The range whose owner does the work that only one process may do.
    pub const FIRST: Range = Range(0);

    /// The range that contains the shard-key hash `hk`.
    #[must_use]
    #[inline]
    pub fn of(hk: i64) -> Range {
        Range(((hk ^ i64::MIN).cast_unsigned() >> SHIFT) as u8)
    }

    /// All ranges, in hash order.
    pub fn all() -> impl Iterator<Item = Range> {
        (0..=u8::MAX).map(Range)
    }

    /// Its position in [`Range::all`].
    #[must_use]
    pub fn index(self) -> usize {
        self.0.into()
    }

    /// Its first and last hash, for `WHERE hk BETWEEN $1 AND $2`.
    #[must_use]
    pub fn bounds(self) -> (i64, i64) {
        let first = (u64::from(self.0) << SHIFT).cast_signed() ^ i64::MIN;
        (first, first + ((1 << SHIFT) - 1))
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::placement::ranges::Ranges;

    use super::*;

    #[test]
    fn ranges_are_the_even_partition_of_the_hashes() {
        let even = Ranges::even(RANGES as u32);
        for range in Range::all() {
            let (first, last) = range.bounds();
            assert_eq!((first, last), even.bounds(range.index() as u32));
            assert_eq!([Range::of(first), Range::of(last)], [range; 2]);
        }
    }
}
