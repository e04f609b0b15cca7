//! Object ids: 63 bits that embed the object's logical shard.
//!
//! ```text
//! 0 | logical shard, 16 bits | number, 47 bits
//! ```
//!
//! An association is stored in the shard of its `id1`, so every list is on one shard and routing needs no
//! lookup. There are always 2^16 logical shards. The number of databases that hold them may change, and a
//! logical shard moves as a whole. The number is random: 2^47 values per shard make a collision rare, the
//! primary key makes it harmless, and there is no counter that a move could reset.

use std::fmt;
use std::str::FromStr;

use seawall_policy::Rng;
use seawall_store::hk;
use serde::{Deserialize, Serialize};

const NUMBER_BITS: u32 = 47;

/// One of the 2^16 logical shards. An object stays in the one it was created in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LogicalShard(pub u16);

impl LogicalShard {
    /// The shard-key hash of all its rows. It keeps them adjacent, and each database holds a range of hashes.
    #[must_use]
    pub fn hk(self) -> i64 {
        hk(&self.0.to_be_bytes())
    }
}

/// An object id, never reused. Between 1 and `i64::MAX`, so it fits a signed column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Id(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an id is a whole number from 1 to 9223372036854775807")]
pub struct InvalidId;

impl Id {
    /// Builds an id. `number` is truncated to 47 bits, and 0 becomes 1.
    #[must_use]
    pub fn new(shard: LogicalShard, number: u64) -> Id {
        let number = (number & ((1 << NUMBER_BITS) - 1)).max(1);
        Id(u64::from(shard.0) << NUMBER_BITS | number)
    }

    #[must_use]
    pub fn random(shard: LogicalShard, rng: &mut Rng) -> Id {
        Id::new(shard, rng.next_u64())
    }

    #[must_use]
    pub fn shard(self) -> LogicalShard {
        LogicalShard((self.0 >> NUMBER_BITS) as u16)
    }

    /// The shard-key hash of its rows.
    #[must_use]
    pub fn hk(self) -> i64 {
        self.shard().hk()
    }

    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }

    #[must_use]
    pub fn to_sql(self) -> i64 {
        self.0.cast_signed()
    }
}

impl TryFrom<u64> for Id {
    type Error = InvalidId;

    fn try_from(number: u64) -> Result<Id, InvalidId> {
        if (1..=i64::MAX as u64).contains(&number) { Ok(Id(number)) } else { Err(InvalidId) }
    }
}

impl TryFrom<i64> for Id {
    type Error = InvalidId;

    fn try_from(number: i64) -> Result<Id, InvalidId> {
        u64::try_from(number).map_err(|_| InvalidId)?.try_into()
    }
}

impl From<Id> for u64 {
    fn from(id: Id) -> u64 {
        id.0
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Id {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Id, InvalidId> {
        // `u64` accepts a plus sign and leading zeros, but an id has only one spelling.
        let is_canonical = text.bytes().all(|b| b.is_ascii_digit()) && !text.starts_with('0');
        text.parse::<u64>().ok().filter(|_| is_canonical).ok_or(InvalidId)?.try_into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_embeds_its_logical_shard() {
        for shard in [0, 1, 0x7FFF, u16::MAX] {
            let id = Id::new(LogicalShard(shard), 12345);
            assert_eq!(id.shard(), LogicalShard(shard));
            assert_eq!(Id::try_from(id.to_sql()), Ok(id));
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        assert_eq!(Id::new(LogicalShard(0), 0).get(), 1, "0 is no id");
        assert_eq!(Id::new(LogicalShard(u16::MAX), u64::MAX).get(), i64::MAX as u64);
    }

    #[test]
    fn invalid_ids_are_rejected() {
        for invalid in ["", "0", "-1", "+1", "01", "1.0", "9223372036854775808", "abc", " 1"] {
            assert_eq!(invalid.parse::<Id>(), Err(InvalidId), "{invalid:?}");
        }
        assert_eq!(Id::try_from(-1_i64), Err(InvalidId));
        assert!(serde_json::from_str::<Id>("0").is_err());
    }
}
