//! Rendezvous (highest random weight) hashing: each member gets a pseudo-random score for the key, and the
//! highest owns it (Thaler and Ravishankar 1998).
//!
//! A ring needs thousands of points per member to approach even shares. Here shares are statistically even,
//! weights are exact, only the members are stored, and a lost member's keys go to the others in proportion to
//! their weights. But every lookup scores every member: about 4 ns each, or 15 ns with unequal weights,
//! against 10 ns in total for a ring. Use it for a handful of members, or where exact shares matter more than
//! speed.
//!
//! ## Weights
//!
//! A member with weight w and a hash u between 0 and 1 scores w / −ln u. It wins with probability w / Σw, and
//! changing its weight moves keys only to or from it (Schindelhauer and Schomaker 2005). The common shortcut
//! of multiplying u by the weight gives a member with twice the weight three times the keys.
//!
//! `f64::ln` comes from the platform's math library and may differ in the last bit, which would make two
//! nodes disagree permanently about an owner. The logarithm here uses only addition, multiplication and
//! division, which IEEE 754 specifies exactly and Rust never fuses. An integer logarithm would also work, but
//! needs a table or 40 squarings for the same 13 digits.

use std::cmp::Ordering;
use std::f64::consts::{LN_2, SQRT_2};
use std::fmt::Display;

use super::hash;
use super::ring::sorted_by_name;

/// An immutable rendezvous hash over weighted members. Build a new one when membership changes.
#[derive(Debug, Clone)]
pub struct Rendezvous<T> {
    members: Box<[T]>,
    name_hashes: Box<[u64]>,
    /// One per member; empty if all weights are equal, in which case the hashes alone decide.
    weights: Box<[f64]>,
}

impl<T: Clone + Display> Rendezvous<T> {
    /// Creates a placement in which shares are proportional to weight; weight 0 owns nothing.
    ///
    /// Scores derive from a member's `Display` output, so the same names give the same owners in any order.
    /// Names must be unique: a duplicate would own nothing.
    #[must_use]
    pub fn new(members: &[(T, u32)]) -> Rendezvous<T> {
        let mut named = sorted_by_name(members);
        named.retain(|(_, _, weight)| *weight > 0);
        let equal_weights = named.windows(2).all(|pair| pair[0].2 == pair[1].2);
        let weighted = if equal_weights { &[] } else { &named[..] };
        Rendezvous {
            members: named.iter().map(|(_, member, _)| (*member).clone()).collect(),
            name_hashes: named.iter().map(|(name, _, _)| hash::of(name.as_bytes())).collect(),
            weights: weighted.iter().map(|(_, _, weight)| f64::from(*weight)).collect(),
        }
    }
}

impl<T> Rendezvous<T> {
    /// The owner of the key with this hash (see [`hash::of`]), or `None` if no member has weight.
    #[must_use]
    #[inline]
    pub fn owner(&self, key_hash: u64) -> Option<&T> {
        let rank = |m: &usize| self.rank(key_hash, *m);
        let best =
            (0..self.members.len()).map(|m| (m, rank(&m))).reduce(|a, b| if b.1.beats(&a.1) { b } else { a });
        best.map(|(m, _)| &self.members[m])
    }

    /// Up to `n` distinct members in failover order, starting with the owner.
    #[must_use]
    pub fn owners(&self, key_hash: u64, n: usize) -> Vec<&T> {
        let mut ranked: Vec<_> = (0..self.members.len()).map(|m| (m, self.rank(key_hash, m))).collect();
        // A stable sort breaks ties by name, as `owner` does.
        ranked.sort_by(|a, b| b.1.compare(&a.1));
        ranked.into_iter().take(n).map(|(m, _)| &self.members[m]).collect()
    }

    /// The members with non-zero weight, sorted by name.
    #[must_use]
    pub fn members(&self) -> &[T] {
        &self.members
    }

    fn rank(&self, key_hash: u64, member: usize) -> Rank {
        let draw = hash::for_member(self.name_hashes[member], key_hash);
        let score = self.weights.get(member).map_or(0.0, |weight| weight / neg_ln(draw));
        Rank { score, draw }
    }
}

/// A member's rank for one key. With equal weights every score is 0.
struct Rank {
    score: f64,
    draw: u64,
}

impl Rank {
    fn compare(&self, other: &Rank) -> Ordering {
        self.score.total_cmp(&other.score).then(self.draw.cmp(&other.draw))
    }

    fn beats(&self, other: &Rank) -> bool {
        self.compare(other) == Ordering::Greater
    }
}

/// −ln(draw / 2^64) to 13 digits, at least 2^-64.
fn neg_ln(draw: u64) -> f64 {
    // draw = 2^exponent × mantissa, with the mantissa between √½ and √2, where the series converges fast.
    let zeros = (draw | 1).leading_zeros();
    let mantissa = ((draw | 1) << zeros) as f64 / 2f64.powi(63);
    let (mantissa, halvings) = if mantissa > SQRT_2 {
        (mantissa / 2.0, f64::from(zeros))
    } else {
        (mantissa, f64::from(zeros) + 1.0)
    };
    // ln m = 2 artanh((m − 1) / (m + 1)) = 2 (s + s³/3 + s⁵/5 + …), and s² < 0.03.
    let s = (mantissa - 1.0) / (mantissa + 1.0);
    let series = (0..9).rev().fold(0.0, |sum, i| sum * (s * s) + 1.0 / f64::from(2 * i + 1));
    (halvings * LN_2 - 2.0 * s * series).max(2f64.powi(-64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::report::sample;

    const KEYS: u64 = 100_000;

    fn share(placement: &Rendezvous<&str>, member: &str) -> f64 {
        sample(KEYS).filter(|k| placement.owner(*k) == Some(&member)).count() as f64 / KEYS as f64
    }

    #[test]
    fn shares_are_proportional_to_weight() {
        let members = Rendezvous::new(&[("a", 2), ("b", 1), ("c", 0)]);
        // Three standard deviations of a sample of 100,000.
        assert!((share(&members, "a") - 2.0 / 3.0).abs() < 0.0045, "{}", share(&members, "a"));
        assert_eq!((share(&members, "c"), members.owners(1, 9).len()), (0.0, 2));
    }

    #[test]
    fn weight_change_moves_only_that_members_keys() {
        let before = Rendezvous::new(&[("a", 2), ("b", 1), ("c", 3)]);
        let after = Rendezvous::new(&[("a", 2), ("b", 5), ("c", 3)]);
        for key in sample(KEYS) {
            let (old, new) = (before.owner(key), after.owner(key));
            assert!(old == new || new == Some(&"b"), "{old:?} to {new:?}");
        }
    }

    #[test]
    fn weighted_and_unweighted_paths_agree() {
        let even = Rendezvous::new(&[("a", 1), ("b", 1), ("c", 1)]);
        // The negligible fourth weight forces the weighted code path.
        let scored = Rendezvous::new(&[("a", u32::MAX), ("b", u32::MAX), ("c", u32::MAX), ("d", 1)]);
        assert!(sample(KEYS).all(|k| even.owner(k) == scored.owner(k)));
    }

    #[test]
    fn logarithm_matches_the_math_library() {
        let mut rng = crate::Rng::new(1);
        let draws = (0..100_000).map(|i| rng.next_u64() >> (i % 64));
        for draw in draws.chain([0, 1, 2, 3, 1 << 63, (1 << 63) + 1, (1 << 62) * 3]) {
            let exact = -(((draw | 1) as f64) / 2f64.powi(64)).ln();
            assert!(
                (neg_ln(draw) - exact).abs() <= 1e-13 * exact.max(1.0),
                "{draw}: {} for {exact}",
                neg_ln(draw)
            );
        }
    }

    #[test]
    fn logarithm_is_bit_exact_across_platforms() {
        // Cross-checked in another language. A platform with different bits would disagree about owners.
        let bits = [1, 12_345, 1 << 40, u64::MAX / 3, u64::MAX - 1].map(|draw| neg_ln(draw).to_bits());
        let expected = [
            4_631_440_132_077_664_751,
            4_630_114_243_298_898_869,
            4_625_375_703_758_252_659,
            4_607_626_529_066_517_258,
            4_318_952_042_648_305_664,
        ];
        assert_eq!(bits, expected);
    }

    #[test]
    fn second_owner_takes_over_when_first_is_removed() {
        let five = Rendezvous::new(&["a", "b", "c", "d", "e"].map(|name| (name, 1)));
        let four = Rendezvous::new(&["e", "d", "b", "a"].map(|name| (name, 1)));
        for key in sample(10_000) {
            let ranked = five.owners(key, 2);
            assert_eq!(five.owner(key), Some(ranked[0]));
            assert_eq!(four.owner(key), Some(if *ranked[0] == "c" { ranked[1] } else { ranked[0] }));
        }
    }

    #[test]
    fn empty_placement_has_no_owner() {
        let empty = Rendezvous::<String>::new(&[]);
        assert!(empty.owner(1).is_none() && empty.owners(1, 3).is_empty());
    }
}
