//! Time types. Policies never read a clock; the caller passes the time in.
//!
//! Use `Mono`, which never goes backwards, for durations and timeouts. Use `Wall` for timestamps that are
//! displayed, stored or sent to another machine.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use jiff::SignedDuration;
use jiff::civil::DateTime;

/// An instant on this process's monotonic clock, in nanoseconds since an arbitrary start.
///
/// It is meaningless in another process or after a restart, so never store or send it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Mono(pub u64);

impl Mono {
    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Mono) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Mono {
    type Output = Mono;
    /// Saturates, since a policy need not distinguish "in 600 years" from "never".
    fn add(self, d: Duration) -> Mono {
        Mono(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Mono> for Mono {
    type Output = Duration;
    fn sub(self, earlier: Mono) -> Duration {
        self.since(earlier)
    }
}

/// Wall-clock time in milliseconds since 1970-01-01T00:00:00Z. May jump in either direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Wall(pub i64);

/// 1970-01-01T00:00:00. Civil arithmetic reaches the end of the year 9999, which `jiff::Timestamp` does not.
pub(crate) const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// RFC 3339 in UTC, with milliseconds: `2026-11-20T14:03:07.250Z`.
impl fmt::Display for Wall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Saturates at the years -9999 and 9999.
        write!(f, "{:.3}Z", UNIX_EPOCH.saturating_add(SignedDuration::from_millis(self.0)))
    }
}

/// A source of monotonic and wall-clock time. Implemented by the system clock in `seawall-net` and by fake
/// clocks in tests and simulations.
pub trait Clock: Send + Sync + 'static {
    /// The current monotonic time.
    fn now(&self) -> Mono;
    /// A cheap reading of the monotonic clock: the time of its last tick, up to a few milliseconds old. It
    /// never exceeds [`Clock::now`] and never goes backwards. Defaults to `now`.
    ///
    /// Use it for decisions whose windows are far longer than a tick: breakers, retry budgets, most rate
    /// limits. **Never use it to measure latency**, which would come out as 0 or a whole tick.
    ///
    /// A rate limiter sees all requests within a tick as arriving at its start. An interval `t` that starts
    /// just before a tick therefore spans one extra tick, and up to `burst + rate × (t + tick)` requests are
    /// admitted instead of `burst + rate × t`. A limit whose burst refills in less than a tick rejects more
    /// than necessary, because quota only returns at the next tick.
    fn coarse(&self) -> Mono {
        self.now()
    }
    /// The current wall-clock time.
    fn wall(&self) -> Wall;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_time_formats_as_rfc3339() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (1_709_251_200_000, "2024-03-01T00:00:00.000Z"),
            (1_795_201_387_250, "2026-11-20T19:03:07.250Z"),
            (i64::MAX, "9999-12-31T23:59:59.999Z"),
            (-1, "1969-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(Wall(ms).to_string(), text);
        }
    }
}
