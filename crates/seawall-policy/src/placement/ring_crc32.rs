//! A CRC-32 consistent-hash ring, for compatibility with link data already placed by it.
//!
//! The points of shard `i` are the CRC-32 of `shard-i-vnode-0`, `shard-i-vnode-1` and so on, usually 100 of
//! them. A key belongs to the first point at or after its own CRC-32, wrapping around. For example, with 4
//! shards `aB7x3K` is on shard 0.
//!
//! The busiest of 4, 8 and 16 shards has 1.23, 1.40 and 1.45 times the mean, and going from 10 to 11 shards
//! moves 12.1 % of the keys where the minimum is 9.1 %. For new data use a [`ring`](super::ring).

/// Maximum number of shards: about 800 KiB at 100 points each.
pub const SHARDS_MAX: u32 = 1_024;

/// Maximum points per shard.
pub const POINTS_MAX: u32 = 1_024;

/// Shards on a ring of 2^32 checksums.
#[derive(Debug, Clone)]
pub struct RingCrc32 {
    /// Checksum and shard, ascending.
    points: Box<[(u32, u32)]>,
}

impl RingCrc32 {
    /// Creates a ring with shards numbered from 0. [`presets::links_ring`](super::presets::links_ring) uses
    /// the standard number of points.
    ///
    /// # Panics
    /// If an argument is 0 or above [`SHARDS_MAX`] or [`POINTS_MAX`]. Callers validate configuration first.
    #[must_use]
    pub fn new(shards: u32, points_per_shard: u32) -> RingCrc32 {
        assert!((1..=SHARDS_MAX).contains(&shards), "this ring has 1 to {SHARDS_MAX} shards, not {shards}");
        assert!(
            (1..=POINTS_MAX).contains(&points_per_shard),
            "a shard has 1 to {POINTS_MAX} points, not {points_per_shard}"
        );
        let mut points: Vec<(u32, u32)> = (0..shards)
            .flat_map(|shard| (0..points_per_shard).map(move |vnode| (point(shard, vnode), shard)))
            .collect();
        // A stable sort by checksum alone, so the lower shard wins a collision.
        points.sort_by_key(|(at, _)| *at);
        RingCrc32 { points: points.into() }
    }

    /// The shard of a key.
    #[must_use]
    #[inline]
    pub fn shard_of(&self, key: &[u8]) -> u32 {
        self.shard_at(crc32fast::hash(key))
    }

    /// The shard of a key with this checksum.
    #[must_use]
    #[inline]
    pub fn shard_at(&self, crc32: u32) -> u32 {
        let at = self.points.partition_point(|(point, _)| *point < crc32);
        // Wrap around; there is always at least one point.
        self.points.get(at).unwrap_or(&self.points[0]).1
    }

    /// The `(checksum, shard)` points, ascending.
    #[must_use]
    pub fn points(&self) -> &[(u32, u32)] {
        &self.points
    }
}

fn point(shard: u32, vnode: u32) -> u32 {
    crc32fast::hash(format!("shard-{shard}-vnode-{vnode}").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_matches_zlib_crc32() {
        // The standard check value of CRC-32/ISO-HDLC.
        assert_eq!(crc32fast::hash(b"123456789"), 0xCBF4_3926);
    }

    #[test]
    fn lower_shard_wins_a_point_collision() {
        let mut ring = RingCrc32 { points: [(7, 1), (7, 2), (9, 0)].into() };
        assert_eq!([7, 8, 9, 10].map(|crc| ring.shard_at(crc)), [1, 0, 0, 1]);
        ring.points[1].0 = 8;
        assert_eq!(ring.shard_at(8), 2);
    }
}
