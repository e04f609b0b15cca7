//! Health checking: derives an up or down state from consecutive check results (rise and fall thresholds).
//!
//! One failed check proves little. With 0.1 % random losses, a fleet of 1,000 checked every 5 s would have an
//! instance flap about every five seconds; three failures in a row have a chance of one in 10^9. The cost is
//! detection time. With the defaults, a hung instance is detected after 12 to 17 s: the first failing check
//! starts within 5 s, the third 10 s later, and each takes up to 2 s to fail. (The circuit breaker reacts to
//! failing requests within a second.)
//!
//! ## Checker failures
//!
//! If the checker itself cannot run (its network is down, it was paused), it reports
//! [`CheckResult::Unknown`], which changes neither the state nor the streak. Reporting a failure instead
//! would mark all of its targets down at once.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::duration;

/// Health check timing and thresholds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// From the start of one check to the start of the next.
    #[serde(with = "duration")]
    pub interval: Duration,
    /// How long one check may take.
    #[serde(with = "duration")]
    pub timeout: Duration,
    /// Consecutive successes that mark an instance up. Defaults to two, as in HAProxy: returning too early
    /// fails requests.
    pub rise: u32,
    /// Consecutive failures that mark an instance down.
    pub fall: u32,
}

impl Default for Policy {
    /// Checks every 5 s with a 2 s timeout; down after 3 failures.
    fn default() -> Policy {
        Policy { interval: Duration::from_secs(5), timeout: Duration::from_secs(2), rise: 2, fall: 3 }
    }
}

impl Policy {
    /// Checks every 1 s with a 1 s timeout: detects a failure within 5 s, at five times the check rate.
    #[must_use]
    pub fn fast() -> Policy {
        Policy { interval: Duration::from_secs(1), timeout: Duration::from_secs(1), rise: 2, fall: 3 }
    }

    /// Worst-case detection time: interval × fall + timeout. It occurs when the instance dies just after a
    /// check and every later check times out.
    #[must_use]
    pub fn detection(&self) -> Duration {
        self.interval.saturating_mul(self.fall).saturating_add(self.timeout)
    }

    /// Validates the policy. Returns one message, with a fix, per problem.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.interval.is_zero() {
            problems.push("interval: use 1s or more; 0 runs checks in a tight loop".to_owned());
        }
        if self.timeout.is_zero() {
            problems.push("timeout: use about 2s; with 0 every check fails".to_owned());
        }
        if self.timeout > self.interval {
            let interval = duration::format(self.interval);
            problems
                .push(format!("timeout: use at most the interval ({interval}); longer checks would overlap"));
        }
        for (key, value) in [("rise", self.rise), ("fall", self.fall)] {
            if value == 0 {
                problems.push(format!("{key}: use 1 or more; a state change needs at least one check"));
            }
        }
        problems
    }
}

/// The result of one health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckResult {
    /// The instance responded as expected.
    Pass,
    /// The instance failed the check.
    Fail,
    /// The check could not run, which says nothing about the instance.
    Unknown,
}

impl From<bool> for CheckResult {
    fn from(ok: bool) -> Self {
        if ok { Self::Pass } else { Self::Fail }
    }
}

/// A change of health state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthChange {
    /// The instance is now up.
    Up,
    /// The instance is now down.
    Down,
}

/// The health state of one instance.
#[derive(Debug, Clone)]
pub struct Core {
    rise: u32,
    fall: u32,
    up: bool,
    /// Consecutive results that contradict the current state.
    streak: u32,
}

impl Core {
    /// Starts in state `up`. Pass `true` for an instance just discovered through the registry, or restarting
    /// the checker would empty every pool.
    #[must_use]
    pub fn new(policy: &Policy, up: bool) -> Core {
        Core { rise: policy.rise, fall: policy.fall, up, streak: 0 }
    }

    /// Records one result (`true`, `false` or a [`CheckResult`]) and returns the state change, if any.
    pub fn step(&mut self, result: impl Into<CheckResult>) -> Option<HealthChange> {
        let needed = if self.up { self.fall } else { self.rise };
        match (self.up, result.into()) {
            (_, CheckResult::Unknown) => None,
            (true, CheckResult::Pass) | (false, CheckResult::Fail) => {
                self.streak = 0;
                None
            }
            (true, CheckResult::Fail) | (false, CheckResult::Pass) => {
                self.streak += 1;
                (self.streak >= needed).then(|| self.flip())
            }
        }
    }

    fn flip(&mut self) -> HealthChange {
        self.up = !self.up;
        self.streak = 0;
        if self.up { HealthChange::Up } else { HealthChange::Down }
    }

    /// Whether the instance is considered up.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.up
    }
}

#[doc(hidden)]
#[deprecated = "use `CheckResult`"]
pub use self::CheckResult as Seen;

#[doc(hidden)]
#[deprecated = "use `HealthChange`"]
pub use self::HealthChange as Changed;

#[cfg(test)]
mod tests {
    use super::*;

    fn run_checks(start: bool, checks: &[CheckResult]) -> (bool, Vec<HealthChange>) {
        let mut core = Core::new(&Policy::default(), start);
        let changes = checks.iter().filter_map(|result| core.step(*result)).collect();
        (core.is_up(), changes)
    }

    #[test]
    fn default_policy_detects_failure_in_17_seconds() {
        assert_eq!(Policy::default().detection(), Duration::from_secs(17));
        assert_eq!(run_checks(true, &[CheckResult::Fail; 2]), (true, vec![]));
        assert_eq!(run_checks(true, &[CheckResult::Fail; 3]), (false, vec![HealthChange::Down]));
    }

    #[test]
    fn fast_policy_detects_failure_in_4_seconds() {
        assert_eq!(Policy::fast().detection(), Duration::from_secs(4));
        assert!(Policy::fast().check().is_empty());
    }

    #[test]
    fn two_passing_checks_mark_instance_up() {
        let mut core = Core::new(&Policy::default(), false);
        assert_eq!([core.step(true), core.step(true)], [None, Some(HealthChange::Up)]);
    }

    #[test]
    fn success_resets_the_failure_streak() {
        use CheckResult::{Fail, Pass};
        assert_eq!(run_checks(true, &[Fail, Fail, Pass, Fail, Fail]), (true, vec![]));
    }

    #[test]
    fn unknown_result_keeps_state_and_streak() {
        use CheckResult::{Fail, Unknown};
        assert_eq!(run_checks(true, &[Unknown; 100]), (true, vec![]));
        assert_eq!(run_checks(false, &[Unknown; 100]), (false, vec![]));
        assert_eq!(
            run_checks(true, &[Fail, Unknown, Fail, Unknown, Fail]),
            (false, vec![HealthChange::Down])
        );
    }

    #[test]
    fn invalid_policy_is_rejected_with_a_hint() {
        let policy = Policy { interval: Duration::ZERO, timeout: Duration::ZERO, rise: 0, fall: 0 };
        assert_eq!(policy.check().len(), 4);
        let policy = Policy { timeout: Duration::from_secs(6), ..Policy::default() };
        assert!(policy.check()[0].contains("at most the interval (5s)"));
        assert!(toml::from_str::<Policy>("fal = 3").is_err());
    }
}
