//! Sharding schemes: each maps a key to its shard-key hash (`hk`, the first primary-key column) and that to a
//! shard.
//!
//! For the [CRC-32 ring](super::ring_crc32), `hk` holds the checksum in its upper half, so that the shard can
//! be derived from a row alone, as with ranges.

use serde::{Deserialize, Serialize};

use super::hash;
use super::presets;
use super::ranges::Ranges;
use super::ring_crc32::RingCrc32;

/// A sharding scheme. It cannot change once data is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Spread {
    /// Hash ranges of equal width.
    #[default]
    Ranges,
    /// The CRC-32 ring, for short codes already placed by it.
    RingCrc32,
}

/// Maps keys to a fixed number of shards.
#[derive(Debug, Clone)]
pub enum Shards {
    /// See [`Spread::Ranges`].
    Ranges(Ranges),
    /// See [`Spread::RingCrc32`].
    RingCrc32(RingCrc32),
}

impl Spread {
    /// The name used in configuration.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Spread::Ranges => "ranges",
            Spread::RingCrc32 => "ring-crc32",
        }
    }
}

impl Shards {
    /// Creates a mapping to `n` shards.
    ///
    /// # Panics
    /// If `n` is 0 or above the scheme's maximum. Callers validate configuration first.
    #[must_use]
    pub fn new(spread: Spread, n: u32) -> Shards {
        match spread {
            Spread::Ranges => Shards::Ranges(Ranges::even(n)),
            Spread::RingCrc32 => Shards::RingCrc32(presets::links_ring(n)),
        }
    }

    /// The shard-key hash of a key.
    #[must_use]
    #[inline]
    pub fn hk(&self, key: &[u8]) -> i64 {
        match self {
            Shards::Ranges(_) => hash::hk(key),
            Shards::RingCrc32(_) => hk_from_crc32(crc32fast::hash(key)),
        }
    }

    /// The shard for a shard-key hash.
    #[must_use]
    #[inline]
    pub fn shard_of(&self, hk: i64) -> u32 {
        match self {
            Shards::Ranges(ranges) => ranges.shard_of(hk),
            Shards::RingCrc32(ring) => ring.shard_at((hash::to_unsigned(hk) >> 32) as u32),
        }
    }

    /// The smallest hash on a shard.
    ///
    /// # Panics
    /// If the shard does not exist.
    #[must_use]
    pub fn hk_min(&self, shard: u32) -> i64 {
        match self {
            Shards::Ranges(ranges) => ranges.bounds(shard).0,
            Shards::RingCrc32(ring) => {
                // Each arc starts just after the previous point; the first point also owns 0.
                let points = ring.points().iter().map(|(point, _)| *point);
                let mut starts = [0].into_iter().chain(points.filter_map(|point| point.checked_add(1)));
                let first = starts.find(|first| ring.shard_at(*first) == shard);
                hk_from_crc32(first.expect("each shard has a part of the ring"))
            }
        }
    }
}

/// The smallest shard-key hash with this checksum.
fn hk_from_crc32(crc32: u32) -> i64 {
    hash::to_signed(u64::from(crc32) << 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: [Spread; 2] = [Spread::Ranges, Spread::RingCrc32];

    #[test]
    fn crc32_spread_matches_the_ring() {
        let (shards, ring) = (Shards::new(Spread::RingCrc32, 4), presets::links_ring(4));
        assert_eq!(shards.shard_of(shards.hk(b"aB7x3K")), 0);
        for code in 0..10_000u32 {
            let code = format!("code-{code}");
            assert_eq!(shards.shard_of(shards.hk(code.as_bytes())), ring.shard_of(code.as_bytes()));
        }
    }

    #[test]
    fn hk_min_is_the_start_of_each_shard() {
        for (spread, n) in BOTH.into_iter().flat_map(|spread| [1, 4, 16].map(|n| (spread, n))) {
            let shards = Shards::new(spread, n);
            let mut starts: Vec<i64> = (0..n).map(|shard| shards.hk_min(shard)).collect();
            assert!((0..n).all(|shard| shards.shard_of(starts[shard as usize]) == shard));
            starts.sort_unstable();
            assert_eq!(starts[0], i64::MIN);
            let below = |shard: u32| shards.hk_min(shard).checked_sub(1).map(|hk| shards.shard_of(hk));
            assert!((0..n).all(|shard| below(shard) != Some(shard)));
        }
    }

    #[test]
    fn names_match_the_serialized_values() {
        assert!(BOTH.iter().all(|spread| serde_json::to_value(spread).unwrap() == spread.as_str()));
    }
}
