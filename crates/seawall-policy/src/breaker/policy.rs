//! Circuit breaker configuration: trip rules, open period and half-open probing.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::trip::Trip;
use crate::counter::SHARDS_MAX;
use crate::outcome::Class;
use crate::{alias, duration};

/// Largest threshold of a count rule. One timestamp is kept per failure, so this is 8 KiB per breaker.
pub const FAILURES_MAX: u32 = 1_024;

/// Maximum number of rules in a policy. Further rules are ignored.
pub const RULES_MAX: usize = 8;

/// Names accepted by [`preset`].
pub const PRESETS: &[&str] = &[
    "failure-count",
    "failure-count-fixed-open",
    "failure-count-slow-close",
    "failure-count-slow-close-fixed-open",
    "consecutive-failures",
    "consecutive-failures-fixed-open",
    "failure-ratio",
    "failure-ratio-fixed-open",
    "ratio-or-consecutive",
    "ratio-or-consecutive-fixed-open",
    "failure-count-slow-close-fast-probe",
    "consecutive-failures-fast-probe",
];

/// Looks up a preset by its configuration name, one of [`PRESETS`].
#[must_use]
pub fn preset(name: &str) -> Option<Policy> {
    let name = alias::resolve("breaker", name);
    let fixed_open = name.strip_suffix("-fixed-open");
    let policy = match fixed_open.unwrap_or(name) {
        "failure-count" => Policy::failure_count(),
        "failure-count-slow-close" => Policy::failure_count_slow_close(),
        "consecutive-failures" => Policy::consecutive_failures(),
        "failure-ratio" => Policy::failure_ratio(),
        "ratio-or-consecutive" => Policy::ratio_or_consecutive(),
        "failure-count-slow-close-fast-probe" if fixed_open.is_none() => {
            Policy::failure_count_slow_close().fast_probe()
        }
        "consecutive-failures-fast-probe" if fixed_open.is_none() => {
            Policy::consecutive_failures().fast_probe()
        }
        _ => return None,
    };
    Some(if fixed_open.is_some() { policy.fixed_open() } else { policy })
}

/// A breaker's configuration. The default is [`Policy::failure_count`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// The sliding window. Count rules are exact; ratio and slow rules may drop outcomes up to a tenth of it
    /// early.
    #[serde(with = "duration")]
    pub window: Duration,
    /// Trip rules, any of which opens the breaker; at most [`RULES_MAX`].
    pub trip: Vec<Trip>,
    /// The failure classes that count. All rules ignore the others, and a probe that ends with one returns
    /// its slot.
    pub count: Vec<Class>,
    /// How long the breaker stays open.
    pub open: Open,
    /// How it probes for recovery.
    pub half_open: HalfOpen,
    /// Shards of the success counter: 4 if all threads call one dependency, 1 with a breaker per instance.
    /// Rounded up to a power of two.
    pub shards: u8,
}

/// The open period and its backoff.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Open {
    /// The initial open period.
    #[serde(rename = "for", with = "duration")]
    pub for_: Duration,
    /// Each repeated trip multiplies the period by this; 1 keeps it constant.
    pub growth: f64,
    /// The longest open period.
    #[serde(with = "duration")]
    pub max: Duration,
}

/// Probing in the half-open state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HalfOpen {
    /// Total probes admitted.
    pub admit: u32,
    /// Successful probes needed to close.
    pub close_after: u32,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy::failure_count()
    }
}

impl Default for Open {
    fn default() -> Open {
        Policy::default().open
    }
}

impl Default for HalfOpen {
    fn default() -> HalfOpen {
        Policy::default().half_open
    }
}

impl Policy {
    /// Validates the policy. Returns one message, with a fix, per problem. A breaker built from an invalid
    /// policy uses the nearest valid values.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |ok: bool, message: String| problems.extend((!ok).then_some(message));
        require(!self.window.is_zero(), "window: use about 10s; a window of 0 never trips".to_owned());
        self.check_rules(&mut require);
        require(!self.open.for_.is_zero(), "open.for: use about 30s; 0 never rejects a call".to_owned());
        let growth = self.open.growth;
        require((1.0..=10.0).contains(&growth), format!("open.growth: use 1 (constant) to 10; got {growth}"));
        let for_ = duration::format(self.open.for_);
        require(self.open.max >= self.open.for_, format!("open.max: use at least open.for ({for_})"));
        let HalfOpen { admit, close_after } = self.half_open;
        require(admit >= 1, "half_open.admit: use 1 or more; with 0 it never closes again".to_owned());
        let message = format!("half_open.close_after: use 1 to half_open.admit ({admit}); got {close_after}");
        require(close_after >= 1 && close_after <= admit.max(1), message);
        let message = format!("shards: use 1 to {SHARDS_MAX}, typically 1 or 4");
        require((1..=SHARDS_MAX).contains(&self.shards), message);
        problems
    }

    fn check_rules(&self, require: &mut impl FnMut(bool, String)) {
        let rules = self.trip.len();
        require(rules > 0, "trip: use at least one rule, such as { failures = 5 }".to_owned());
        require(rules <= RULES_MAX, format!("trip: use at most {RULES_MAX} rules; there are {rules}"));
        for (index, rule) in self.rules().iter().enumerate() {
            rule.check(index, require);
        }
        let counts_failures = |rule: &Trip| !matches!(rule, Trip::Slow { .. } | Trip::External);
        require(
            !self.count.is_empty() || !self.rules().iter().any(counts_failures),
            "count: use at least one failure class, such as \"timeout\"; otherwise no call counts as \
                 failed"
                .to_owned(),
        );
        let duplicate =
            Class::ALL.into_iter().find(|class| self.count.iter().filter(|c| *c == class).count() > 1);
        if let Some(class) = duplicate {
            require(false, format!("count: use each class once; {:?} is listed twice", class.as_str()));
        }
    }

    /// The rules in effect: the first [`RULES_MAX`].
    pub(super) fn rules(&self) -> &[Trip] {
        &self.trip[..self.trip.len().min(RULES_MAX)]
    }

    /// The latency threshold of each slow rule.
    pub(super) fn slow_thresholds(&self) -> impl Iterator<Item = Duration> {
        self.rules().iter().filter_map(|rule| match *rule {
            Trip::Slow { slow, .. } => Some(slow),
            Trip::Failures(_) | Trip::Consecutive(_) | Trip::Ratio { .. } | Trip::External => None,
        })
    }

    /// How many failure timestamps the count rules need.
    pub(super) fn failure_capacity(&self) -> usize {
        let needed = self.rules().iter().map(|rule| match *rule {
            Trip::Failures(n) | Trip::Consecutive(n) => n.clamp(1, FAILURES_MAX),
            Trip::Ratio { .. } | Trip::Slow { .. } | Trip::External => 0,
        });
        needed.max().unwrap_or(0) as usize
    }

    /// Whether a ratio or slow rule needs outcomes in time buckets.
    pub(super) fn has_ratio_rules(&self) -> bool {
        self.rules().iter().any(|rule| matches!(rule, Trip::Ratio { .. } | Trip::Slow { .. }))
    }

    /// Total probes. At least one, or the breaker could never close.
    pub(super) fn admit(&self) -> u32 {
        self.half_open.admit.max(1)
    }

    /// Successes needed to close, at most the number of probes.
    pub(super) fn close_after(&self) -> u32 {
        self.half_open.close_after.clamp(1, self.admit())
    }

    /// How long a probe may take before its slot is given to another call: one open period, but 5 s where
    /// `open.max` allows. With a short period, a callee that is slower than it could never close the breaker.
    pub(super) fn probe_timeout(&self) -> Duration {
        self.open.for_.max(self.open.max.min(Duration::from_secs(5)))
    }

    /// The open period that follows one of length `last`.
    pub(super) fn next_open_period(&self, last: Duration) -> Duration {
        let grown = last.as_secs_f64() * self.open.growth.max(1.0);
        let max = self.open.max.max(self.open.for_);
        Duration::try_from_secs_f64(grown).map_or(max, |grown| grown.clamp(self.open.for_, max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn presets() -> impl Iterator<Item = Policy> {
        PRESETS.iter().map(|name| preset(name).unwrap())
    }

    #[test]
    fn presets_are_valid_and_round_trip() {
        for policy in presets() {
            assert_eq!(policy.check(), Vec::<String>::new());
            let text = toml::to_string(&policy).unwrap();
            assert_eq!(toml::from_str::<Policy>(&text).unwrap(), policy, "{text}");
        }
    }

    #[test]
    fn preset_lookup_accepts_only_known_names() {
        assert_eq!(PRESETS.len(), 12);
        assert_eq!(preset("ratio-or-consecutive"), Some(Policy::ratio_or_consecutive()));
        assert_eq!(
            preset("consecutive-failures-fixed-open"),
            Some(Policy::consecutive_failures().fixed_open())
        );
        for (i, policy) in presets().enumerate() {
            assert!(presets().skip(i + 1).all(|other| other != policy), "{}", PRESETS[i]);
        }
        for name in ["", "failure", "failure-count-", "-fixed-open", "failure-count-fixed-open-fixed-open"] {
            assert_eq!(preset(name), None, "{name:?}");
        }
    }

    #[test]
    fn parses_the_documented_schema() {
        let policy: Policy = toml::from_str(
            "window = '10s'
             trip = [ { ratio = 0.5, min = 10 }, { consecutive = 5 } ]
             count = ['failed', 'timeout', 'unreachable', 'overloaded']
             open = { for = '30s', growth = 2.0, max = '2m' }
             half_open = { admit = 1, close_after = 1 }
             shards = 1",
        )
        .unwrap();
        assert_eq!(policy, Policy::ratio_or_consecutive());
        assert_eq!(toml::from_str::<Policy>("").unwrap(), Policy::failure_count());
        let error = toml::from_str::<Policy>("count = ['late']").unwrap_err().to_string();
        assert!(error.contains("late") && error.contains("timeout"), "{error}");
    }

    #[test]
    fn open_period_doubles_up_to_two_minutes() {
        let policy = Policy::failure_count();
        let mut periods = vec![policy.open.for_];
        (0..4).for_each(|_| periods.push(policy.next_open_period(periods[periods.len() - 1])));
        assert_eq!(periods.iter().map(Duration::as_secs).collect::<Vec<_>>(), [30, 60, 120, 120, 120]);
        let constant = policy.fixed_open();
        assert_eq!(constant.next_open_period(constant.open.for_), constant.open.for_);
    }

    #[test]
    fn check_reports_all_problems_with_hints() {
        let slow = Duration::ZERO;
        let policy = Policy {
            window: Duration::ZERO,
            trip: vec![
                Trip::Failures(0),
                Trip::Ratio { ratio: 1.5, min: 0 },
                Trip::Consecutive(FAILURES_MAX + 1),
                Trip::Slow { slow, ratio: 0.5, min: u32::MAX },
            ],
            count: vec![Class::Failed, Class::Failed],
            open: Open { for_: Duration::from_secs(30), growth: f64::NAN, max: Duration::from_secs(1) },
            half_open: HalfOpen { admit: 0, close_after: 2 },
            shards: 0,
        };
        let problems = policy.check();
        assert_eq!(problems.len(), 13, "{problems:#?}");
        assert!(problems.iter().all(|line| line.contains(": use")), "{problems:#?}");
        let never = Policy { half_open: HalfOpen { admit: 3, close_after: 4 }, ..Policy::default() };
        assert!(never.check()[0].contains("half_open.admit (3)"));
    }

    #[test]
    fn only_failure_rules_require_a_failure_class() {
        let none = Policy { count: vec![], ..Policy::default() };
        assert!(none.check()[0].starts_with("count: use at least one"));
        let external = Policy { trip: vec![Trip::External], ..none };
        assert_eq!(external.check(), Vec::<String>::new());
    }

    #[test]
    fn rule_count_must_be_one_to_eight() {
        let policy = Policy { trip: vec![Trip::External; RULES_MAX + 1], ..Policy::default() };
        assert!(policy.check()[0].contains("at most 8 rules; there are 9"));
        assert_eq!(policy.rules().len(), 8);
        let none = Policy { trip: vec![], ..Policy::default() };
        assert!(none.check()[0].starts_with("trip: use at least one rule"));
    }
}
