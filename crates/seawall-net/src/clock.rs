//! The operating system's clocks. No other module reads the time directly.
//!
//! | | source | cost | resolution |
//! |---|---|---|---|
//! | [`Clock::now`] | `CLOCK_MONOTONIC` | 21 ns | 1 ns |
//! | [`Clock::coarse`] | `CLOCK_MONOTONIC_COARSE`: the time at the kernel's last tick | 2 ns | a tick, 1 to 10 ms |
//!
//! Both share one origin, so their readings are comparable: the coarse one lags by less than a tick or two
//! and is never ahead. See [`Clock::coarse`] for when to use it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, Timespec, clock_gettime};
use seawall_policy::{Clock, Mono, Wall};

const SECOND_NS: u64 = 1_000_000_000;

/// Monotonic time since this clock was created, and the system's wall clock.
#[derive(Debug, Clone)]
pub struct SystemClock {
    /// The kernel's monotonic time one second before this clock was created, in nanoseconds.
    zero: u64,
}

impl SystemClock {
    /// Starts counting at one second, so that `Mono(0)` is always in the past, also for the coarse reading.
    #[must_use]
    pub fn new() -> SystemClock {
        // Wraps in the first second after boot; the subtraction in `since_zero` wraps back.
        SystemClock { zero: nanos(clock_gettime(ClockId::Monotonic)).wrapping_sub(SECOND_NS) }
    }

    #[inline]
    fn since_zero(&self, time: Timespec) -> Mono {
        Mono(nanos(time).wrapping_sub(self.zero))
    }
}

#[inline]
fn nanos(time: Timespec) -> u64 {
    // Neither field is negative: the clock counts from boot.
    time.tv_sec.cast_unsigned() * SECOND_NS + time.tv_nsec.cast_unsigned()
}

impl Default for SystemClock {
    fn default() -> Self {
        SystemClock::new()
    }
}

impl Clock for SystemClock {
    #[inline]
    fn now(&self) -> Mono {
        self.since_zero(clock_gettime(ClockId::Monotonic))
    }

    #[inline]
    fn coarse(&self) -> Mono {
        self.since_zero(clock_gettime(ClockId::MonotonicCoarse))
    }

    fn wall(&self) -> Wall {
        Wall(i64::try_from(since_epoch().as_millis()).unwrap_or(i64::MAX))
    }
}

/// The time since the machine booted, including suspension. Unlike a [`Mono`], processes can compare it.
#[must_use]
pub fn uptime() -> Duration {
    Duration::from_nanos(nanos(clock_gettime(ClockId::Boottime)))
}

/// The wall clock for spans, most of which are shorter than the millisecond of a [`Wall`].
pub(crate) fn unix_nanos() -> u64 {
    u64::try_from(since_epoch().as_nanos()).unwrap_or(u64::MAX)
}

#[expect(clippy::disallowed_methods, reason = "this is the clock that all other code uses")]
fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One tick of the slowest kernels (100 Hz).
    const TICK_MAX: Duration = Duration::from_millis(10);

    /// How far it lags is up to the kernel, whose ticks come late on a busy virtual machine.
    #[test]
    fn coarse_clock_is_the_kernels_and_shares_the_origin() {
        let clock = SystemClock::new();
        let kernel = |id| clock.since_zero(clock_gettime(id));
        for _ in 0..1000 {
            let readings = [
                kernel(ClockId::MonotonicCoarse),
                clock.coarse(),
                kernel(ClockId::MonotonicCoarse),
                kernel(ClockId::Monotonic),
                clock.now(),
                kernel(ClockId::Monotonic),
            ];
            assert!(readings.is_sorted(), "{readings:?}");
        }
    }

    #[test]
    fn both_clocks_are_monotonic_and_advance() {
        let clock = SystemClock::new();
        let first = clock.now();
        let (mut now, mut coarse) = (first, clock.coarse());
        while coarse.since(first) < 3 * TICK_MAX {
            let (next, next_coarse) = (clock.now(), clock.coarse());
            assert!(next >= now && next_coarse >= coarse, "{now:?} {next:?} {coarse:?} {next_coarse:?}");
            assert!(next.since(first) < Duration::from_secs(60), "the coarse clock stands still");
            (now, coarse) = (next, next_coarse);
        }
        assert!(clock.now() >= coarse);
    }

    #[test]
    fn both_clocks_start_at_one_second() {
        let clock = SystemClock::new();
        let (coarse, now) = (clock.coarse(), clock.now());
        assert!(now >= Mono(SECOND_NS) && now < Mono(10 * SECOND_NS), "{now:?}");
        assert!(coarse > Mono(SECOND_NS / 2), "{coarse:?}");
    }

    #[test]
    fn clones_show_the_same_time() {
        let clock = SystemClock::new();
        let clone = clock.clone();
        let (a, b, c) = (clock.now(), clone.now(), clock.now());
        assert!(a <= b && b <= c);
    }
}
