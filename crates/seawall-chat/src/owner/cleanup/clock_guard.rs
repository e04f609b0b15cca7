//! Keeps a wall clock that is ahead from expiring data. A process that is alone has no peers to compare its clock with.
//!
//! An [`ExpiryDelay`] for each policy or page would make each wait in turn. Here all waits begin together, when the job
//! started or the clock last stepped, and time that the job has seen pass needs no wait. So a backlog keeps moving.

use seawall_policy::{Mono, Wall};
use seawall_store::ExpiryDelay;

/// A larger difference between the two clocks, from one reading to the next, is a step.
const DRIFT_MAX_MS: u64 = 60_000;
/// A gap that needs no wait: the hour between two sweeps, and another for a restart.
const GAP_MAX_MS: i64 = 2 * 3_600_000;

#[derive(Debug, Clone, Copy)]
struct Reading {
    wall: Wall,
    mono: Mono,
}

#[derive(Debug)]
pub(super) struct ClockGuard {
    /// The first reading since the last step.
    first: Reading,
    last: Reading,
}

impl ClockGuard {
    pub(super) fn new(wall: Wall, mono: Mono) -> ClockGuard {
        let reading = Reading { wall, mono };
        ClockGuard { first: reading, last: reading }
    }

    /// Records a reading of both clocks, and returns `wall`.
    pub(super) fn observe(&mut self, wall: Wall, mono: Mono) -> Wall {
        let expected = self.last.wall.0 + mono.since(self.last.mono).as_millis() as i64;
        self.last = Reading { wall, mono };
        if wall.0.abs_diff(expected) > DRIFT_MAX_MS {
            self.first = self.last;
        }
        wall
    }

    /// Whether what expired between `since` and the last reading may be deleted.
    pub(super) fn allows(&self, since: Wall) -> bool {
        if self.first.wall.0 - since.0 <= GAP_MAX_MS {
            return true;
        }
        let mut delay = ExpiryDelay::default();
        [self.first, self.last].iter().any(|at| delay.confirm(Some(since), at.wall, at.mono).is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_time_that_the_job_did_not_see_pass_delays_deletion() {
        let wall = |hours: i64| Wall(hours * 3_600_000);
        // In hours since the last sweep: the wall clock at the start, then the uptime and the wall clock twice.
        for (case, start, readings, expected) in [
            ("a restart", 1, [(0, 1), (1, 2)], [true, true]),
            ("a backlog", 0, [(5, 5), (50, 50)], [true, true]),
            ("short downtime", 5, [(4, 9), (5, 10)], [false, true]),
            ("ahead from the start", 960, [(11, 971), (12, 972)], [false, true]),
            ("a step after long uptime", 0, [(50, 1010), (61, 1021)], [false, false]),
            ("a correction", 960, [(0, 960), (1, 1)], [false, true]),
        ] {
            let mut guard = ClockGuard::new(wall(start), Mono(0));
            let allowed = readings.map(|(uptime, hours): (u64, i64)| {
                guard.observe(wall(hours), Mono(0) + Duration::from_secs(uptime * 3600));
                guard.allows(wall(0))
            });
            assert_eq!(allowed, expected, "{case}");
        }
    }
}
