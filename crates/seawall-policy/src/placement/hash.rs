//! Key hashing for placement: 64-bit xxh3.
//!
//! Not cryptographic: an attacker can choose keys that all map to one shard. It is fast (a few nanoseconds
//! for a short key), fixed by its specification, and statistically uniform.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Hashes a key for lookup in a [`Ring`](super::ring::Ring).
#[must_use]
#[inline]
pub fn of(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// The shard-key hash, which is the first column of every primary key in the store.
///
/// SQL has no unsigned 64-bit integer. Flipping the sign bit maps 0..2^64 onto `i64` in order, so a range of
/// hashes is one range of the column on every engine.
#[must_use]
#[inline]
pub fn hk(key: &[u8]) -> i64 {
    to_signed(xxh3_64(key))
}

/// Hashes `number` for a member, given as the hash of its name. `number` is a point's index (ring) or a key's
/// hash (rendezvous).
///
/// The name is hashed first because, for a short input, xxh3 only flips some bits of its seed. Seeded with
/// the index, `CS1` and `CS2` would get the same points in a different order, and one of them would own
/// everything.
pub(super) fn for_member(member: u64, number: u64) -> u64 {
    xxh3_64_with_seed(&number.to_le_bytes(), member)
}

/// Maps `u64` to `i64`, preserving order.
pub(super) const fn to_signed(hash: u64) -> i64 {
    (hash ^ (1 << 63)).cast_signed()
}

/// The inverse of `to_signed`.
pub(super) const fn to_unsigned(hk: i64) -> u64 {
    hk.cast_unsigned() ^ (1 << 63)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_flip_preserves_order() {
        assert_eq!([to_signed(0), to_signed(1 << 63), to_signed(u64::MAX)], [i64::MIN, 0, i64::MAX]);
    }

    #[test]
    fn hashes_are_stable_across_versions() {
        // The hash of the empty input is in the xxh3 specification. Changing either value makes all stored
        // data unreachable.
        assert_eq!(of(b""), 0x2D06_8005_38D3_94C2);
        assert_eq!(hk(b""), 0xAD06_8005_38D3_94C2_u64.cast_signed());
    }

    proptest::proptest! {
        #[test]
        fn signed_and_unsigned_hashes_sort_alike(a: u64, b: u64) {
            proptest::prop_assert_eq!(a.cmp(&b), to_signed(a).cmp(&to_signed(b)));
        }
    }
}
