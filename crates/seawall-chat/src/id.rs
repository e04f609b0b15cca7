//! Snowflake ids: they contain their creation time, so sorting by id sorts by age.
//!
//! ```text
//! 63                      22 21          12 11         0
//! [ milliseconds since 2015 |    worker    | increment ]
//! ```
//! The worker field replaces Discord's worker (5 bits) and process (5 bits) ids. It differs among the live processes and
//! changes with every lease, so two owners never generate the same id, regardless of their clocks. No stored counter is
//! involved, so a restore cannot bring back an id that was issued and lost.

use std::fmt;
use std::str::FromStr;

use seawall_policy::Wall;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Discord's epoch, 2015-01-01T00:00:00Z, in Unix milliseconds.
pub const EPOCH_MS: u64 = 1_420_070_400_000;

/// Bits of the increment within a millisecond.
const INCREMENT_BITS: u32 = 12;
/// Bits of the worker field.
const OWNER_BITS: u32 = 10;
/// Bits below the time.
const TIME_SHIFT: u32 = INCREMENT_BITS + OWNER_BITS;

/// The id of a user, guild, message or other object. A decimal string in JSON, because JavaScript integers
/// have only 53 bits; a number is accepted too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Id(pub u64);

impl Id {
    /// The creation time.
    #[must_use]
    pub fn time(self) -> Wall {
        Wall(((self.0 >> TIME_SHIFT) + EPOCH_MS).cast_signed())
    }

    /// The smallest id at the given time; for paging by time.
    #[must_use]
    pub fn at(wall: Wall) -> Id {
        let ms = u64::try_from(wall.0).unwrap_or(0);
        Id(ms.saturating_sub(EPOCH_MS) << TIME_SHIFT)
    }

    /// The value for a SQL column. Ids stay below the sign bit until the year 2084.
    #[must_use]
    pub fn to_sql(self) -> i64 {
        i64::try_from(self.0).unwrap_or(i64::MAX)
    }
}

/// Generates ids for one process. They increase monotonically, even when the clock steps back.
#[derive(Debug)]
pub struct IdGenerator {
    owner: u64,
    last: u64,
}

impl IdGenerator {
    /// A generator whose ids carry the low bits of `worker`.
    #[must_use]
    pub fn new(worker: u64) -> IdGenerator {
        IdGenerator { owner: (worker % (1 << OWNER_BITS)) << INCREMENT_BITS, last: 0 }
    }

    /// Changes the worker field. The ids keep increasing.
    pub fn set_worker(&mut self, worker: u64) {
        self.owner = IdGenerator::new(worker).owner;
    }

    /// Makes all further ids greater than `id`, which an earlier owner with a faster clock may have
    /// generated.
    pub fn advance_past(&mut self, id: Id) {
        self.last = self.last.max(id.0);
    }

    /// The next id. After 4,096 in one millisecond it borrows from the next.
    pub fn next(&mut self, wall: Wall) -> Id {
        let from_clock = Id::at(wall).0 | self.owner;
        let next = if from_clock > self.last { from_clock } else { self.successor() };
        self.last = next;
        Id(next)
    }

    fn successor(&self) -> u64 {
        let next = self.last + 1;
        let is_ours = next >> INCREMENT_BITS == self.last >> INCREMENT_BITS
            && next & (((1 << OWNER_BITS) - 1) << INCREMENT_BITS) == self.owner;
        if is_ours { next } else { ((self.last >> TIME_SHIFT) + 1) << TIME_SHIFT | self.owner }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Not a decimal number below 2^63.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a snowflake")]
pub struct ParseIdError;

impl FromStr for Id {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Id, ParseIdError> {
        // `parse` would also take a plus sign.
        let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        let id = if digits { text.parse::<i64>().ok() } else { None };
        id.map(|id| Id(id.unsigned_abs())).ok_or(ParseIdError)
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Id, D::Error> {
        struct IdVisitor;
        impl Visitor<'_> for IdVisitor {
            type Value = Id;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a snowflake")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Id, E> {
                text.parse().map_err(E::custom)
            }
            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Id, E> {
                i64::try_from(number).map(|_| Id(number)).map_err(|_| E::custom(ParseIdError))
            }
            fn visit_i64<E: de::Error>(self, number: i64) -> Result<Id, E> {
                u64::try_from(number).map(Id).map_err(|_| E::custom(ParseIdError))
            }
        }
        d.deserialize_any(IdVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wall(ms: u64) -> Wall {
        Wall((EPOCH_MS + ms).cast_signed())
    }

    #[test]
    fn id_contains_its_creation_time() {
        assert_eq!(IdGenerator::new(3).next(wall(41_944_705_796)).time(), wall(41_944_705_796));
    }

    #[test]
    fn ids_increase_despite_clock_steps_and_increment_overflow() {
        let mut generator = IdGenerator::new(1023);
        let mut last = generator.next(wall(5000));
        for ms in std::iter::repeat_n(5000, 10_000).chain([1, 4999, 5001, 9000]) {
            let next = generator.next(wall(ms));
            assert!(next > last, "{next} after {last}");
            assert_eq!(next.0 >> INCREMENT_BITS & 1023, 1023);
            last = next;
        }
    }

    #[test]
    fn successive_owners_generate_distinct_ids() {
        let mut first = IdGenerator::new(1);
        let mut second = IdGenerator::new(2);
        let ids = (0..5000).map(|_| first.next(wall(7))).collect::<Vec<_>>();
        second.advance_past(ids[4999]);
        for _ in 0..5000 {
            let id = second.next(wall(7));
            assert!(id > ids[4999]);
        }
    }

    #[test]
    fn serializes_as_string_and_parses_string_or_number() {
        assert_eq!(serde_json::to_string(&Id(10)).unwrap(), "\"10\"");
        assert_eq!(serde_json::from_str::<Id>("\"10\"").unwrap(), Id(10));
        assert_eq!(serde_json::from_str::<Id>("10").unwrap(), Id(10));
        for bad in ["\"\"", "\"+1\"", "\"-1\"", "-1", "\"9223372036854775808\"", "1.5", "\"a\"", "null"] {
            assert!(serde_json::from_str::<Id>(bad).is_err(), "{bad}");
        }
    }
}
