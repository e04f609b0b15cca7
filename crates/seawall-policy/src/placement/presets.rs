//! Placement presets.

use super::ring_crc32::RingCrc32;

/// Virtual nodes per shard in the link shortener's CRC-32 ring. Changing this moves stored data.
pub const LINKS_POINTS: u32 = 100;

/// The link shortener's CRC-32 ring with the given number of shards.
///
/// # Panics
/// If `shards` is 0 or above [`SHARDS_MAX`](super::ring_crc32::SHARDS_MAX).
#[must_use]
pub fn links_ring(shards: u32) -> RingCrc32 {
    RingCrc32::new(shards, LINKS_POINTS)
}

#[doc(hidden)]
#[deprecated = "use `LINKS_POINTS`"]
pub const S2_POINTS: u32 = LINKS_POINTS;

#[doc(hidden)]
#[deprecated = "use `links_ring`"]
pub fn s2_links(shards: u32) -> RingCrc32 {
    links_ring(shards)
}
