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
use serde_json::Value;

/// Discord's epoch, 2015-01-01T00:00:00Z, in Unix milliseconds.
pub const EPOCH_MS: u64 = 1_420_070_400_000;

/// Bits of the increment within a millisecond.
const INCREMENT_BITS: u32 = 12;
/// Bits of the worker field.
const OWNER_BITS: u32 = 10;
/// Bits below the time.
const TIME_SHIFT: u32 = INCREMENT_BITS + OWNER_BITS;
/// Bits of the increment that count. The others name one of the generator's sequences.
const COUNT_BITS: u32 = 8;
const SEQUENCES: usize = 1 << (INCREMENT_BITS - COUNT_BITS);
/// A sequence stays in use while it is at most 10 s ahead, which covers the difference between two owners' clocks.
const LEAD_MAX: u64 = 10_000 << TIME_SHIFT;

/// The id of a user, guild, message or other object. A decimal string in JSON, because JavaScript integers
/// have only 53 bits; a number is accepted too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Id(pub u64);

impl Id {
    /// The worker field, which differs between processes that run at the same time.
    pub(crate) fn worker(self) -> u64 {
        (self.0 >> INCREMENT_BITS) % (1 << OWNER_BITS)
    }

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

/// Generates ids for one process.
///
/// A single increasing sequence would carry one id from the future, or one wrong reading of the clock, into every
/// guild. So there are several, which each increase and share no id. Half follow the clock, and a fresh one takes over
/// when it steps back. The other half serve the guilds whose ids are already ahead.
#[derive(Debug)]
pub struct IdGenerator {
    owner: u64,
    last: [u64; SEQUENCES],
}

impl IdGenerator {
    /// A generator whose ids carry the low bits of `worker`.
    #[must_use]
    pub fn new(worker: u64) -> IdGenerator {
        IdGenerator { owner: (worker % (1 << OWNER_BITS)) << INCREMENT_BITS, last: [0; SEQUENCES] }
    }

    /// Changes the worker field.
    pub fn set_worker(&mut self, worker: u64) {
        self.owner = IdGenerator::new(worker).owner;
    }

    /// A new id that is greater than `previous`, and otherwise near `wall`. After 256 in one millisecond it borrows from
    /// the next.
    pub fn next_after(&mut self, previous: Id, wall: Wall) -> Id {
        let now = Id::at(wall).0;
        let sequence = self.choose(previous.0, now);
        let tag = self.owner | (sequence as u64) << COUNT_BITS;

        let floor = self.last[sequence].max(previous.0);
        let first_of_millisecond = floor >> TIME_SHIFT << TIME_SHIFT | tag;
        let has_room = (floor + 1) >> COUNT_BITS == first_of_millisecond >> COUNT_BITS;
        let successor = if has_room { floor + 1 } else { first_of_millisecond + (1 << TIME_SHIFT) };
        self.last[sequence] = if now | tag > floor { now | tag } else { successor };
        Id(self.last[sequence])
    }

    /// The nearest sequence, and if possible one that is not too far ahead.
    fn choose(&self, previous: u64, now: u64) -> usize {
        let half = SEQUENCES / 2;
        let candidates = if previous.saturating_sub(now) > LEAD_MAX { half..SEQUENCES } else { 0..half };
        let wanted = previous.max(now);
        let rank = |last: u64| (last.saturating_sub(wanted) > LEAD_MAX, last.abs_diff(wanted));
        candidates.min_by_key(|sequence| rank(self.last[*sequence])).unwrap_or(0)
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

/// Parses an id from a string or a number.
pub(crate) fn parse_id(value: &Value) -> Option<Id> {
    match value {
        Value::String(text) => text.parse().ok(),
        Value::Number(number) => number.as_u64().filter(|n| i64::try_from(*n).is_ok()).map(Id),
        _ => None,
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
        assert_eq!(IdGenerator::new(3).next_after(Id(0), wall(41_944_705_796)).time(), wall(41_944_705_796));
    }

    #[test]
    fn ids_increase_despite_clock_steps_and_increment_overflow() {
        let mut generator = IdGenerator::new(1023);
        let mut last = generator.next_after(Id(0), wall(5000));
        for ms in std::iter::repeat_n(5000, 10_000).chain([1, 4999, 5001, 9000]) {
            let next = generator.next_after(last, wall(ms));
            assert!(next > last, "{next} after {last}");
            assert_eq!(next.0 >> INCREMENT_BITS & 1023, 1023);
            last = next;
        }
    }

    #[test]
    fn successive_owners_generate_distinct_ids() {
        let mut first = IdGenerator::new(1);
        let mut second = IdGenerator::new(2);
        let ids = (0..5000).map(|_| first.next_after(Id(0), wall(7))).collect::<Vec<_>>();
        for _ in 0..5000 {
            let id = second.next_after(ids[4999], wall(7));
            assert!(id > ids[4999]);
        }
    }

    const DAY: u64 = 86_400_000;

    #[test]
    fn id_from_the_future_affects_only_its_own_guild() {
        let mut generator = IdGenerator::new(1);
        let mut ahead = generator.next_after(Id(0), wall(2 * DAY));
        let mut other = Id(0);
        for ms in DAY..DAY + 100 {
            let previous = ahead;
            ahead = generator.next_after(previous, wall(ms));
            other = generator.next_after(other, wall(ms));
            assert!(ahead > previous);
            assert_eq!(other.time(), wall(ms));
        }
    }

    #[test]
    fn ids_are_unique_and_ordered_in_each_guild_whatever_the_clock_does() {
        let mut generator = IdGenerator::new(1);
        let mut guilds = [Id(0); 23];
        let mut issued = std::collections::HashSet::new();
        for step in 0..20_000_u64 {
            let random = seawall_policy::placement::hash::of(&step.to_le_bytes());
            let newest = &mut guilds[random as usize % 23];
            let previous = if step % 3 == 0 { Id(0) } else { *newest };
            *newest = generator.next_after(previous, wall((random >> 32) % (step / 500 + 2) * DAY));
            assert!(*newest > previous && issued.insert(*newest), "step {step}");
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
