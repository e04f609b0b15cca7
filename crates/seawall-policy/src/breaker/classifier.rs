//! Classifies call outcomes. Precomputed from the policy, so that no call has to search a list.

use std::time::Duration;

use super::policy::Policy;
use super::trip::Trip;
use crate::Outcome;
use crate::outcome::Class;

/// How the trip rules see one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallClass {
    /// Succeeded below every slow threshold.
    Success,
    /// Succeeded, but reached a slow rule's threshold.
    SlowSuccess,
    /// Failed with a class that counts.
    Failure,
    /// Says nothing about the callee's health.
    Ignored,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Classifier {
    /// One bit per failure class that counts.
    counted: u8,
    /// Whether the breaker can be held open externally.
    pub(super) external: bool,
    /// Whether any rule uses time buckets, in which case successes need a timestamp too.
    buckets: bool,
    /// The lowest slow threshold in nanoseconds, or `u64::MAX` without a slow rule.
    slow_ns: u64,
}

impl Classifier {
    pub(super) fn new(policy: &Policy) -> Classifier {
        Classifier {
            counted: policy.count.iter().fold(0, |bits, class| bits | bit(*class)),
            external: policy.rules().contains(&Trip::External),
            buckets: policy.has_ratio_rules(),
            slow_ns: policy.slow_thresholds().map(nanos).min().unwrap_or(u64::MAX),
        }
    }

    /// Whether any rule needs call latency.
    #[inline]
    pub(super) fn needs_latency(self) -> bool {
        self.slow_ns != u64::MAX
    }

    /// Whether any rule needs the time of a success.
    #[inline]
    pub(super) fn uses_buckets(self) -> bool {
        self.buckets
    }

    #[inline]
    pub(super) fn classify(self, outcome: Outcome, latency_ns: u64) -> CallClass {
        match (outcome, Class::of(outcome)) {
            (Outcome::Success, _) if latency_ns >= self.slow_ns => CallClass::SlowSuccess,
            (Outcome::Success, _) => CallClass::Success,
            (_, Some(class)) if self.counted & bit(class) != 0 => CallClass::Failure,
            (_, _) => CallClass::Ignored,
        }
    }
}

fn bit(class: Class) -> u8 {
    1 << class as u8
}

/// Saturating conversion to clock nanoseconds.
pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_class_is_counted_independently() {
        let outcomes = [Outcome::Failed, Outcome::Timeout, Outcome::Unreachable, Outcome::Overloaded];
        for (outcome, class) in outcomes.into_iter().zip(Class::ALL) {
            let classifier = Classifier::new(&Policy { count: vec![class], ..Policy::default() });
            let counted: Vec<_> =
                outcomes.into_iter().filter(|o| classifier.classify(*o, 0) == CallClass::Failure).collect();
            assert_eq!(counted, [outcome]);
        }
    }

    #[test]
    fn lowest_slow_threshold_applies() {
        let rule = |ms| Trip::Slow { slow: Duration::from_millis(ms), ratio: 0.5, min: 20 };
        let classifier = Classifier::new(&Policy { trip: vec![rule(200), rule(100)], ..Policy::default() });
        assert_eq!(classifier.classify(Outcome::Success, 99_999_999), CallClass::Success);
        assert_eq!(classifier.classify(Outcome::Success, 100_000_000), CallClass::SlowSuccess);
        assert_eq!(classifier.classify(Outcome::Abandoned, 100_000_000), CallClass::Ignored);
        let no_slow_rule = Classifier::new(&Policy::default());
        assert_eq!(no_slow_rule.classify(Outcome::Success, u64::MAX - 1), CallClass::Success);
    }
}
