//! Adaptive write throttling: how much time writers get between the steps of a move that they would otherwise
//! outpace.
//!
//! No fixed share works, because the same writers add more when their batches are large or the target is
//! slow.

use std::time::Duration;

/// Writers get at most their blocked time divided by this.
const DIVISOR_MIN: u32 = 2;
/// Writers get at least their blocked time divided by this. For a 100 ms step, that is about the time they
/// need to find the lock free.
const DIVISOR_MAX: u32 = 64;

/// Halves the writers' time while they add more than half of what a step moves, and doubles it while they add
/// at most a quarter.
pub(super) struct Throttle {
    divisor: u32,
    /// The backlog when writers were last released.
    last_backlog: Option<u64>,
    /// Rows that the last step moved.
    moved: u64,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle { divisor: DIVISOR_MIN, last_backlog: None, moved: 0 }
    }
}

impl Throttle {
    /// Called when writers are blocked, with the current backlog.
    pub(super) fn on_block(&mut self, backlog: u64) {
        match self.last_backlog.map(|last_backlog| backlog.saturating_sub(last_backlog)) {
            Some(added) if added > self.moved / 2 => self.divisor = (self.divisor * 2).min(DIVISOR_MAX),
            Some(added) if added <= self.moved / 4 => self.divisor = (self.divisor / 2).max(DIVISOR_MIN),
            _ => {}
        }
    }

    /// Called when writers are released, with the rows moved and the remaining backlog.
    pub(super) fn on_release(&mut self, moved: u64, backlog: u64) {
        (self.moved, self.last_backlog) = (moved, Some(backlog));
    }

    /// How long writers may run after being blocked for `blocked`.
    pub(super) fn writer_time(&self, blocked: Duration) -> Duration {
        blocked / self.divisor
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;

    const STEP: Duration = Duration::from_millis(128);

    /// The steps needed to drain a backlog of 25 steps while writers add `rate` changes per millisecond.
    fn steps(throttle: &mut Throttle, rate: u64, moved: u64) -> Option<u64> {
        let mut backlog = 25 * moved;
        (1..limits::CATCH_UP_STEPS_MAX).find(|_| {
            backlog += rate * throttle.writer_time(STEP).as_millis() as u64;
            throttle.on_block(backlog);
            backlog = backlog.saturating_sub(moved);
            throttle.on_release(moved, backlog);
            backlog == 0
        })
    }

    #[test]
    fn catches_up_with_slow_and_fast_writers() {
        for (rate, moved) in [(0, 2000), (30, 2000), (125, 2000), (500, 2000), (12, 500)] {
            let steps = steps(&mut Throttle::default(), rate, moved);
            assert!(steps.is_some_and(|steps| steps < 150), "{rate}: {steps:?}");
        }
    }

    #[test]
    fn writers_regain_time_when_their_rate_drops() {
        let mut throttle = Throttle::default();
        steps(&mut throttle, 500, 2000);
        assert_eq!(throttle.writer_time(STEP), STEP / DIVISOR_MAX);
        steps(&mut throttle, 10, 2000);
        assert_eq!(throttle.writer_time(STEP), STEP / DIVISOR_MIN);
    }
}
