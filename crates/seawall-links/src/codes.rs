//! Maps counter ids to unguessable short codes with a keyed permutation.
//!
//! ## Why not random codes
//!
//! A random code needs a lookup before use, and another after each collision. A counter needs none, but
//! sequential codes (`aaaaaaa`, `aaaaaab`) reveal how many links exist and invite enumeration. So the counter
//! goes through a keyed permutation of all 62^7 codes: two ids never share a code, and without the key the
//! next code cannot be predicted.
//!
//! ## Construction
//!
//! 62^7 is just below 2^42. A balanced Feistel network over 21 + 21 bits with six rounds of SipHash-2-4
//! permutes 2^42 values. A result outside 62^7 is permuted again until it falls inside (*cycle-walking*),
//! which yields a permutation of the smaller set. 2^42 / 62^7 is 1.25, so one code in five takes a second
//! step and one in twenty-five a third.
//!
//! [Long codes](Codes::long) are made in the same way, with 8 characters and 24 + 24 bits.
//!
//! Any change here makes new codes collide with existing ones. The golden test guards against that.

use siphasher::sip::SipHasher24;

use crate::name::{self, Name};

/// Length of a generated code.
pub const LEN: usize = 7;
/// Number of possible codes: 62^7, or 3.5 trillion.
pub const SPACE: u64 = 62u64.pow(LEN as u32);
/// Length of a long code. There are 218 trillion.
pub const LONG_LEN: usize = 8;
/// Maximum cycle-walking steps per id. Each succeeds with probability 0.77 or more, so all 64 fail once in 10^40.
const WALKS_MAX: usize = 64;

const ROUNDS: u8 = 6;
const ALPHABET: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Converts between ids and codes under one key.
#[derive(Clone)]
pub struct Codes {
    rounds: SipHasher24,
    len: usize,
}

impl Codes {
    /// Creates the permutation for `key`. All processes that share a store must use the same key.
    #[must_use]
    pub fn new(key: &[u8; 16]) -> Codes {
        Codes { rounds: SipHasher24::new_with_key(key), len: LEN }
    }

    /// Like [`Codes::new`], for codes of [`LONG_LEN`] characters.
    #[must_use]
    pub fn long(key: &[u8; 16]) -> Codes {
        Codes { rounds: SipHasher24::new_with_key(&key.map(|byte| !byte)), len: LONG_LEN }
    }

    /// The number of codes.
    #[must_use]
    pub fn space(&self) -> u64 {
        62u64.pow(self.len as u32)
    }

    /// The code for an id. `None` if the id is not below [`Codes::space`], cycle-walking hit its limit, or the code
    /// is a reserved word (`metrics` has seven letters); the caller skips such an id.
    #[must_use]
    pub fn code(&self, id: u64) -> Option<Name> {
        let text = base62(self.permute(id)?, self.len);
        if name::is_reserved(&text) { None } else { Name::parse(&text) }
    }

    /// The id that maps to `code`; `None` if no id does.
    #[must_use]
    pub fn id(&self, code: &str) -> Option<u64> {
        self.cycle_walk(from_base62(code, self.len)?, Codes::backward)
    }

    fn permute(&self, id: u64) -> Option<u64> {
        if id >= self.space() { None } else { self.cycle_walk(id, Codes::forward) }
    }

    /// A character holds just under 6 bits.
    fn half_bits(&self) -> usize {
        3 * self.len
    }

    fn low_half(&self, v: u64) -> u64 {
        v & ((1 << self.half_bits()) - 1)
    }

    fn forward(&self, v: u64) -> u64 {
        let halves = (v >> self.half_bits(), self.low_half(v));
        let (left, right) = (0..ROUNDS).fold(halves, |(left, right), i| (right, left ^ self.round(i, right)));
        (left << self.half_bits()) | right
    }

    fn backward(&self, v: u64) -> u64 {
        let halves = (v >> self.half_bits(), self.low_half(v));
        let (left, right) =
            (0..ROUNDS).rev().fold(halves, |(left, right), i| (right ^ self.round(i, left), left));
        (left << self.half_bits()) | right
    }

    fn round(&self, i: u8, half: u64) -> u64 {
        let [a, b, c, ..] = half.to_le_bytes();
        self.low_half(self.rounds.hash(&[i, a, b, c]))
    }

    /// Applies `step` until the value is inside the code space. This always terminates, since the start is inside
    /// and a permutation's cycles are closed; the bound is only a safeguard.
    fn cycle_walk(&self, start: u64, step: fn(&Codes, u64) -> u64) -> Option<u64> {
        let mut v = start;
        for _ in 0..WALKS_MAX {
            v = step(self, v);
            if v < self.space() {
                return Some(v);
            }
        }
        None
    }
}

fn base62(mut v: u64, len: usize) -> String {
    let mut digits = [b'0'; LONG_LEN];
    for digit in digits[..len].iter_mut().rev() {
        *digit = ALPHABET[(v % 62) as usize];
        v /= 62;
    }
    digits[..len].iter().map(|d| char::from(*d)).collect()
}

fn from_base62(code: &str, len: usize) -> Option<u64> {
    if code.len() != len {
        return None;
    }
    code.bytes().try_fold(0, |v, b| {
        let digit = match b {
            b'0'..=b'9' => b - b'0',
            b'A'..=b'Z' => b - b'A' + 10,
            b'a'..=b'z' => b - b'a' + 36,
            _ => return None,
        };
        Some(v * 62 + u64::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    const KEY: [u8; 16] = *b"sixteen bytes ok";

    #[test]
    fn codes_match_golden_values() {
        let codes = Codes::new(&KEY);
        let first: Vec<_> = (0..3).map(|id| codes.code(id).unwrap().to_string()).collect();
        assert_eq!(first, GOLDEN, "changing this makes new codes collide with existing ones");
        assert_eq!(Codes::long(&KEY).code(0).unwrap().as_str(), "SRh9B7LB");
    }
    const GOLDEN: [&str; 3] = ["M2jcd6D", "QMaOIHN", "Ho1VlxO"];

    #[test]
    fn consecutive_ids_have_distinct_codes() {
        let codes = Codes::new(&KEY);
        let all: HashSet<_> = (0..200_000).map(|id| codes.code(id).unwrap()).collect();
        assert_eq!(all.len(), 200_000);
    }

    #[test]
    fn consecutive_codes_are_uncorrelated() {
        let codes = Codes::new(&KEY);
        let matching_positions =
            |a: &Name, b: &Name| a.as_str().bytes().zip(b.as_str().bytes()).filter(|(x, y)| x == y).count();
        let all: Vec<_> = (0..10_000).map(|id| codes.code(id).unwrap()).collect();
        let shared: usize = all.windows(2).map(|w| matching_positions(&w[0], &w[1])).sum();
        // Two random codes match in 7/62 positions on average: 1,129 over 10,000 pairs.
        assert!((900..1_400).contains(&shared), "{shared}");
    }

    #[test]
    fn ids_outside_the_space_have_no_code() {
        let codes = Codes::new(&KEY);
        assert!(codes.code(SPACE - 1).is_some());
        assert_eq!(codes.code(SPACE), None);
        assert_eq!(codes.code(u64::MAX), None);
    }

    #[test]
    fn id_with_reserved_code_is_skipped() {
        let codes = Codes::new(&KEY);
        let id = codes.id("metrics").unwrap();
        assert_eq!(codes.permute(id).map(|v| base62(v, LEN)).as_deref(), Some("metrics"));
        assert_eq!(codes.code(id), None);
    }

    proptest! {
        #[test]
        fn id_round_trips_through_its_long_code(key: [u8; 16], id in 0..62u64.pow(8)) {
            let codes = Codes::long(&key);
            let code = codes.code(id).unwrap();
            prop_assert_eq!((code.as_str().len(), codes.id(code.as_str())), (LONG_LEN, Some(id)));
        }

        #[test]
        fn id_round_trips_through_its_code(key: [u8; 16], id in 0..SPACE) {
            let codes = Codes::new(&key);
            let value = codes.permute(id).unwrap();
            prop_assert!(value < SPACE);
            prop_assert_eq!(codes.id(&base62(value, LEN)), Some(id));
        }

        #[test]
        fn code_round_trips_through_its_id(key: [u8; 16], code in "[0-9A-Za-z]{7}") {
            let codes = Codes::new(&key);
            let id = codes.id(&code).unwrap();
            prop_assert_eq!(base62(codes.permute(id).unwrap(), LEN), code);
        }

        #[test]
        fn distinct_ids_have_distinct_codes(key: [u8; 16], a in 0..SPACE, b in 0..SPACE) {
            let codes = Codes::new(&key);
            prop_assert_eq!(a == b, codes.permute(a) == codes.permute(b));
        }

        #[test]
        fn codes_are_seven_alphanumeric_characters(id in 0..SPACE) {
            let code = Codes::new(&KEY).code(id).unwrap();
            prop_assert!(code.as_str().len() == 7 && code.as_str().bytes().all(|b| b.is_ascii_alphanumeric()));
        }

        #[test]
        fn malformed_code_has_no_id(text in "\\PC{0,12}") {
            let id = Codes::new(&KEY).id(&text);
            prop_assert_eq!(id.is_some(), text.len() == 7 && text.bytes().all(|b| b.is_ascii_alphanumeric()));
        }
    }
}
