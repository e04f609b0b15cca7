//! Ids of users, posts and comments. These are graph object ids, which encode the object's shard.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

/// A graph object id. Serialised as a JSON string because ids exceed 2^53; numbers are also accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, ToSchema)]
#[schema(value_type = String, pattern = "^[1-9][0-9]{0,18}$")]
pub struct Id(NonZeroU64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an id is a whole number from 1 to 9223372036854775807")]
pub struct InvalidId;

impl Id {
    #[inline]
    #[must_use]
    pub fn get(self) -> u64 {
        self.0.get()
    }

    /// Returns the id as an SQL column value.
    #[must_use]
    pub fn to_sql(self) -> i64 {
        self.get().cast_signed()
    }
}

impl TryFrom<u64> for Id {
    type Error = InvalidId;

    #[inline]
    fn try_from(number: u64) -> Result<Id, InvalidId> {
        NonZeroU64::new(number).filter(|_| i64::try_from(number).is_ok()).map(Id).ok_or(InvalidId)
    }
}

impl TryFrom<i64> for Id {
    type Error = InvalidId;

    #[inline]
    fn try_from(number: i64) -> Result<Id, InvalidId> {
        u64::try_from(number).map_err(|_| InvalidId)?.try_into()
    }
}

impl FromStr for Id {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Id, InvalidId> {
        let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u64>().ok().filter(|_| is_digits).ok_or(InvalidId)?.try_into()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Id, D::Error> {
        struct IdVisitor;
        impl Visitor<'_> for IdVisitor {
            type Value = Id;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an id")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Id, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Id, E> {
                number.try_into().map_err(E::custom)
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<Id, E> {
                number.try_into().map_err(E::custom)
            }
        }
        deserializer.deserialize_any(IdVisitor)
    }
}

#[cfg(test)]
pub(crate) fn id(n: u64) -> Id {
    Id::try_from(n).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_parse_from_strings_or_numbers_within_range() {
        let id: Id = "8246337208320000001".parse().unwrap();
        assert_eq!(serde_json::to_string(&id).unwrap(), r#""8246337208320000001""#);
        for text in [r#""8246337208320000001""#, "8246337208320000001"] {
            assert_eq!(serde_json::from_str::<Id>(text).unwrap(), id);
        }
        for invalid in ["", "0", "-1", "+1", " 1", "1.0", "9223372036854775808", "x"] {
            assert_eq!(invalid.parse::<Id>(), Err(InvalidId), "{invalid:?}");
        }
        assert!(serde_json::from_str::<Id>("0").is_err() && serde_json::from_str::<Id>("-5").is_err());
    }
}
