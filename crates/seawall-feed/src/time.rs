//! Timestamps that the graph assigns to posts, comments, shares and follows.

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

const MICROS_PER_SECOND: u64 = 1_000_000;

/// Microseconds since the Unix epoch. The API shows seconds; the fraction orders items within a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The latest time that the graph stores.
    pub const MAX: Timestamp = Timestamp::end_of_second(u32::MAX);

    /// From seconds and the microseconds within that second.
    #[must_use]
    pub const fn new(seconds: u32, micros: u32) -> Timestamp {
        Timestamp(seconds as u64 * MICROS_PER_SECOND + micros as u64)
    }

    /// The last microsecond of a second.
    #[must_use]
    pub const fn end_of_second(seconds: u32) -> Timestamp {
        Timestamp::new(seconds, MICROS_PER_SECOND as u32 - 1)
    }

    /// From microseconds since 1970; `None` beyond [`Timestamp::MAX`].
    #[must_use]
    pub fn from_micros(micros: u64) -> Option<Timestamp> {
        (micros <= Timestamp::MAX.0).then_some(Timestamp(micros))
    }

    /// Microseconds since 1970.
    #[must_use]
    pub fn as_micros(self) -> u64 {
        self.0
    }

    /// Whole seconds since 1970.
    #[inline]
    #[must_use]
    pub fn seconds(self) -> u32 {
        (self.0 / MICROS_PER_SECOND) as u32
    }

    /// Microseconds within its second.
    #[must_use]
    pub fn subsec_micros(self) -> u32 {
        (self.0 % MICROS_PER_SECOND) as u32
    }
}

/// Converts a wall-clock time to Unix seconds.
pub(crate) fn unix_seconds(wall: Wall) -> u32 {
    u32::try_from(wall.0 / 1000).unwrap_or(u32::MAX)
}
