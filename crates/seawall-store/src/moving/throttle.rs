//! How much time writers get between the steps of a move that they would outrun.
//!
//! No fixed share does: the same writers add more in it when their batches are large, or the target is slow.

use std::time::Duration;

/// Writers get at most this part of the time that they waited.
const PART_MIN: u32 = 2;
/// And at least this one: of a step of 100 ms, about as long as they take to find the lock free.
const PART_MAX: u32 = 64;

/// Halves the writers' time while they add more than half of what a step moves, and doubles it while twice as much would do.
pub(super) struct Throttle {
    part: u32,
    /// The backlog when they were last let go.
    left: Option<u64>,
    /// Rows that the last step moved.
    moved: u64,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle { part: PART_MIN, left: None, moved: 0 }
    }
}

impl Throttle {
    /// Writers wait from now on, and have brought the backlog to this.
    pub(super) fn hold(&mut self, backlog: u64) {
        match self.left.map(|left| backlog.saturating_sub(left)) {
            Some(added) if added > self.moved / 2 => self.part = (self.part * 2).min(PART_MAX),
            Some(added) if added <= self.moved / 4 => self.part = (self.part / 2).max(PART_MIN),
            _ => {}
        }
    }

    /// They go on, after so many rows were moved and this backlog is left.
    pub(super) fn release(&mut self, moved: u64, backlog: u64) {
        (self.moved, self.left) = (moved, Some(backlog));
    }

    /// How long they have to themselves after they waited so long.
    pub(super) fn rest(&self, waited: Duration) -> Duration {
        waited / self.part
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;

    const STEP: Duration = Duration::from_millis(128);

    /// Steps until a backlog of 25 steps is worked off beside writers who add so many changes a millisecond.
    fn steps(throttle: &mut Throttle, rate: u64, moved: u64) -> Option<u64> {
        let mut backlog = 25 * moved;
        (1..limits::CATCH_UP_STEPS_MAX).find(|_| {
            backlog += rate * throttle.rest(STEP).as_millis() as u64;
            throttle.hold(backlog);
            backlog = backlog.saturating_sub(moved);
            throttle.release(moved, backlog);
            backlog == 0
        })
    }

    #[test]
    fn slow_and_fast_writers_are_caught_up_with() {
        for (rate, moved) in [(0, 2000), (30, 2000), (125, 2000), (500, 2000), (12, 500)] {
            let steps = steps(&mut Throttle::default(), rate, moved);
            assert!(steps.is_some_and(|steps| steps < 150), "{rate}: {steps:?}");
        }
    }

    #[test]
    fn writers_who_calm_down_get_their_time_back() {
        let mut throttle = Throttle::default();
        steps(&mut throttle, 500, 2000);
        assert_eq!(throttle.rest(STEP), STEP / PART_MAX);
        steps(&mut throttle, 10, 2000);
        assert_eq!(throttle.rest(STEP), STEP / PART_MIN);
    }
}
