//! Exponential backoff for restarting a system that exited unexpectedly.
//!
//! The delays are 1, 2, 4, 8, 16 and 32 s, then 60 s. A transient cause (a restarting peer, a file still
//! locked) usually clears within the first three attempts, or 7 seconds. A permanent one (a broken disk, a
//! bad schema) costs one start per minute, which keeps the log readable. The backoff resets after 5 minutes
//! of uptime, five times the longest delay, so a system that crashes hourly always returns within a second.
//!
//! There is no jitter, because this restarts one system in one process. Systems that call the same peer
//! during start-up have jitter in their own retries.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Mono, duration};

/// Restart backoff settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// The first delay. Each further delay doubles.
    #[serde(with = "duration")]
    pub base: Duration,
    /// The longest delay.
    #[serde(with = "duration")]
    pub max: Duration,
    /// Uptime after which the backoff resets.
    #[serde(with = "duration")]
    pub clear_after: Duration,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            base: Duration::from_secs(1),
            max: Duration::from_secs(60),
            clear_after: Duration::from_secs(5 * 60),
        }
    }
}

impl Policy {
    /// Validates the policy. Returns one message, with a fix, per problem.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.base.is_zero() {
            problems.push("base: use about 1s; 0 restarts a broken system in a tight loop".to_owned());
        }
        if self.max < self.base {
            problems.push(format!("max: use at least base ({})", duration::format(self.base)));
        }
        problems
    }
}

/// Backoff state, owned by the supervisor loop.
#[derive(Debug)]
pub struct Core {
    policy: Policy,
    started_at: Option<Mono>,
    next_delay: Duration,
}

impl Core {
    /// Starts at the base delay.
    #[must_use]
    pub fn new(policy: Policy) -> Core {
        Core { policy, started_at: None, next_delay: policy.base }
    }

    /// Records that the system started at `now`.
    pub fn started(&mut self, now: Mono) {
        self.started_at = Some(now);
    }

    /// Records an unexpected exit and returns the delay before the restart.
    pub fn ended(&mut self, now: Mono) -> Duration {
        let uptime = self.started_at.take().map_or(Duration::ZERO, |started_at| now.since(started_at));
        if uptime >= self.policy.clear_after {
            self.next_delay = self.policy.base;
        }
        let delay = self.next_delay.min(self.policy.max);
        self.next_delay = delay.saturating_mul(2);
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    /// Simulates a run of `uptime` seconds starting at `from`. Returns the delay in seconds.
    fn run(core: &mut Core, from: u64, uptime: u64) -> u64 {
        core.started(at(from));
        core.ended(at(from + uptime)).as_secs()
    }

    #[test]
    fn delay_doubles_up_to_sixty_seconds() {
        let mut core = Core::new(Policy::default());
        let delays: Vec<u64> = (0..9).map(|_| run(&mut core, 0, 0)).collect();
        assert_eq!(delays, [1, 2, 4, 8, 16, 32, 60, 60, 60]);
    }

    #[test]
    fn five_minutes_of_uptime_reset_the_backoff() {
        let mut core = Core::new(Policy::default());
        assert_eq!([run(&mut core, 0, 1), run(&mut core, 2, 1), run(&mut core, 5, 299)], [1, 2, 4]);
        assert_eq!(run(&mut core, 400, 300), 1);
    }

    #[test]
    fn hourly_crash_restarts_within_a_second() {
        let mut core = Core::new(Policy::default());
        assert!((0..24).all(|hour| run(&mut core, hour * 3600, 3590) == 1));
    }

    #[test]
    fn failed_start_counts_as_zero_uptime() {
        let mut core = Core::new(Policy::default());
        assert_eq!(core.ended(at(1_000)).as_secs(), 1);
        assert_eq!(core.ended(at(2_000)).as_secs(), 2);
    }

    #[test]
    fn rejects_zero_base_and_max_below_base() {
        let policy = Policy { base: Duration::ZERO, ..Policy::default() };
        assert_eq!(policy.check().len(), 1);
        let policy = Policy { max: Duration::from_millis(1), ..Policy::default() };
        assert!(policy.check()[0].contains("1s"), "{:?}", policy.check());
        assert!(Policy::default().check().is_empty());
    }
}
