//! Clocks that a test controls. Both start at one second, as [`SystemClock`] does, so `Mono(0)` is in the past.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Mono, Wall};

/// Stands still until the test advances it. Its wall time is always the Unix epoch.
#[derive(Debug)]
pub struct ManualClock {
    nanos: AtomicU64,
    nanos_per_reading: u64,
}

impl ManualClock {
    /// A clock that only [`ManualClock::advance`] moves.
    #[must_use]
    pub fn new() -> Arc<ManualClock> {
        ManualClock::ticking(Duration::ZERO)
    }

    /// A clock that also advances by `step` after each reading, so that no two readings are equal.
    #[must_use]
    pub fn ticking(step: Duration) -> Arc<ManualClock> {
        Arc::new(ManualClock { nanos: AtomicU64::new(1_000_000_000), nanos_per_reading: nanos(step) })
    }

    /// Moves monotonic time forward.
    pub fn advance(&self, by: Duration) {
        self.nanos.fetch_add(nanos(by), Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Mono {
        Mono(self.nanos.fetch_add(self.nanos_per_reading, Ordering::SeqCst))
    }

    fn wall(&self) -> Wall {
        Wall(0)
    }
}

/// Runs with the system's clock, and jumps when the test tells it to.
#[derive(Debug)]
pub struct TestClock {
    system: SystemClock,
    speed: u64,
    monotonic_offset_ns: AtomicU64,
    wall_offset_ms: AtomicI64,
}

impl TestClock {
    /// A clock at normal speed.
    #[must_use]
    pub fn new() -> Arc<TestClock> {
        TestClock::with_speed(1)
    }

    /// A clock whose monotonic time runs `speed` times as fast as real time.
    #[must_use]
    pub fn with_speed(speed: u64) -> Arc<TestClock> {
        Arc::new(TestClock {
            system: SystemClock::new(),
            speed,
            monotonic_offset_ns: AtomicU64::new(0),
            wall_offset_ms: AtomicI64::new(0),
        })
    }

    /// Moves both monotonic and wall time forward.
    pub fn advance(&self, by: Duration) {
        self.advance_monotonic(by);
        self.advance_wall(by);
    }

    /// Moves monotonic time forward, which expires deadlines and timers.
    pub fn advance_monotonic(&self, by: Duration) {
        self.monotonic_offset_ns.fetch_add(nanos(by), Ordering::SeqCst);
    }

    /// Moves wall time forward, which ages stored timestamps and leaves deadlines alone.
    pub fn advance_wall(&self, by: Duration) {
        self.wall_offset_ms.fetch_add(by.as_millis() as i64, Ordering::SeqCst);
    }

    /// Moves wall time back, as an operator or NTP may.
    pub fn rewind_wall(&self, by: Duration) {
        self.wall_offset_ms.fetch_sub(by.as_millis() as i64, Ordering::SeqCst);
    }
}

impl Clock for TestClock {
    fn now(&self) -> Mono {
        Mono(self.system.now().0 * self.speed + self.monotonic_offset_ns.load(Ordering::SeqCst))
    }

    fn wall(&self) -> Wall {
        Wall(self.system.wall().0 + self.wall_offset_ms.load(Ordering::SeqCst))
    }
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn manual_clock_moves_only_when_advanced() {
        let clock = ManualClock::new();
        let start = clock.now();
        assert_eq!(clock.now(), start);
        clock.advance(DAY);
        assert_eq!(clock.now(), start + DAY);

        let ticking = ManualClock::ticking(DAY);
        assert_eq!([ticking.now(), ticking.now()], [start, start + DAY]);
    }

    #[test]
    fn monotonic_and_wall_time_jump_independently() {
        let clock = TestClock::new();
        let (mono, wall) = (clock.now(), clock.wall());
        let days = || {
            let rounded = |millis: i64| (millis as f64 / DAY.as_millis() as f64).round() as i64;
            (rounded(clock.now().since(mono).as_millis() as i64), rounded(clock.wall().0 - wall.0))
        };
        clock.advance_monotonic(DAY);
        assert_eq!(days(), (1, 0));
        clock.advance(2 * DAY);
        assert_eq!(days(), (3, 2));
        clock.rewind_wall(5 * DAY);
        assert_eq!(days(), (3, -3));
    }
}
