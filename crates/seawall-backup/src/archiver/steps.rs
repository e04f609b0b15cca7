//! Notices steps of the wall clock. Each ends a series, so that the times within one rise at the true rate.

use seawall_policy::{Clock, Mono, Wall};

/// Smaller steps are routine on some virtual machines, and each new series costs a snapshot.
const STEP_MIN_MS: i64 = 5_000;

/// The wall clock, read between two readings of the monotonic one. A thread that stalls there sees no false step.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    before: Mono,
    wall: Wall,
    after: Mono,
}

impl Reading {
    pub(super) fn take(clock: &dyn Clock) -> Reading {
        Reading { before: clock.now(), wall: clock.wall(), after: clock.now() }
    }

    /// If the wall clock was stepped since `earlier`, returns what it would show otherwise.
    pub(super) fn without_step(&self, earlier: &Reading) -> Option<Wall> {
        let least = earlier.wall.0 + self.before.since(earlier.after).as_millis() as i64;
        let most = earlier.wall.0 + self.after.since(earlier.before).as_millis() as i64;
        (!(least - STEP_MIN_MS..most + STEP_MIN_MS).contains(&self.wall.0)).then_some(Wall(most))
    }
}
