//! Association times, the sort key of association lists.
//!
//! Clients see 32 bits of seconds, as in TAO, and may choose them. A server-assigned time also has
//! microseconds, so associations added within one second keep their order; ids are random and cannot break
//! the tie.

use parking_lot::Mutex;
use seawall_policy::{Clock, Wall};
use serde::{Deserialize, Serialize};

const MICROS_PER_SECOND: u64 = 1_000_000;

/// Microseconds since 1970, at most [`Time::MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Time(u64);

impl Time {
    pub const MIN: Time = Time(0);
    /// The end of the last second that fits 32 bits. Below 2^52, so a double holds every time exactly.
    pub const MAX: Time = Time::from_seconds(u32::MAX).end_of_second();

    /// The start of a second.
    #[must_use]
    pub const fn from_seconds(seconds: u32) -> Time {
        Time(seconds as u64 * MICROS_PER_SECOND)
    }

    /// From microseconds since 1970, saturating at [`Time::MAX`].
    #[inline]
    #[must_use]
    pub fn from_micros(micros: u64) -> Time {
        Time(micros.min(Time::MAX.0))
    }

    /// From seconds and the microseconds within that second; `None` if `micros` is a second or more.
    #[must_use]
    pub fn from_parts(seconds: u32, micros: u32) -> Option<Time> {
        let micros = u64::from(micros);
        (micros < MICROS_PER_SECOND).then(|| Time(Time::from_seconds(seconds).0 + micros))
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

    /// Microseconds since 1970.
    #[inline]
    #[must_use]
    pub fn as_micros(self) -> u64 {
        self.0
    }

    /// The last microsecond of its second: what an inclusive upper bound in seconds means.
    #[must_use]
    pub const fn end_of_second(self) -> Time {
        Time(self.0 - self.0 % MICROS_PER_SECOND + MICROS_PER_SECOND - 1)
    }
}

/// Assigns times that strictly increase within a second, although the wall clock has only millisecond
/// resolution.
#[derive(Debug, Default)]
pub(crate) struct TimeSource(Mutex<Time>);

impl TimeSource {
    pub(crate) fn next(&self, clock: &dyn Clock) -> Time {
        let mut last = self.0.lock();
        *last = successor(*last, clock.wall());
        *last
    }
}

/// The seconds always follow the clock, so correcting a clock that ran ahead takes effect at once.
fn successor(last: Time, wall: Wall) -> Time {
    let now = Time::from_micros(u64::try_from(wall.0).unwrap_or(0).saturating_mul(1000));
    if now.seconds() == last.seconds() { Time(last.0 + 1).clamp(now, now.end_of_second()) } else { now }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigned_times_increase_and_follow_the_clock() {
        for (last, wall_ms, expected) in [
            (7_000_000, 7_250, 7_250_000),
            (7_250_000, 7_250, 7_250_001),
            (7_250_001, 7_100, 7_250_002),
            (7_999_999, 7_999, 7_999_999),
            (9_000_000, 7_100, 7_100_000),
        ] {
            assert_eq!(successor(Time(last), Wall(wall_ms)), Time(expected), "{last} {wall_ms}");
        }
    }
}
