//! Trip rules: their configuration syntax and validation.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::policy::FAILURES_MAX;
use crate::duration;

/// Largest minimum volume of a ratio or slow rule. In a 10 s window it needs 100,000 calls per second.
pub const OUTCOMES_MAX: u32 = 1_000_000;

/// Smallest allowed ratio. For rarer failures, a count rule is more useful.
const RATIO_MIN: f64 = 0.001;

/// A condition that opens the breaker.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "TripKeys", into = "TripKeys")]
pub enum Trip {
    /// `{ failures = 5 }`: this many failures in the window.
    Failures(u32),
    /// `{ ratio = 0.5, min = 20 }`: this fraction of at least `min` outcomes in the window are failures.
    Ratio {
        /// Inclusive threshold, 0.001 to 1.
        ratio: f64,
        /// Minimum number of outcomes in the window.
        min: u32,
    },
    /// `{ consecutive = 5 }`: this many failures in the window with no success between them.
    Consecutive(u32),
    /// `{ slow = "200ms", ratio = 0.5, min = 20 }`: this fraction of at least `min` outcomes in the window
    /// took `slow` or longer, whether they succeeded or failed. Other rules still see a slow success as a
    /// success.
    Slow {
        /// Latency threshold, measured from admission to report.
        slow: Duration,
        /// Inclusive threshold, 0.001 to 1.
        ratio: f64,
        /// Minimum number of outcomes in the window.
        min: u32,
    },
    /// `{ external = true }`: a health check or an operator holds the breaker open with
    /// [`Breaker::external`](super::Breaker::external).
    External,
}

impl Trip {
    /// Validates the rule. `index` is its position in the policy, for messages.
    pub(super) fn check(&self, index: usize, require: &mut impl FnMut(bool, String)) {
        match *self {
            Trip::Failures(n) | Trip::Consecutive(n) => {
                let message =
                    format!("trip[{index}]: use 1 to {FAILURES_MAX} failures, or a ratio for more; got {n}");
                require((1..=FAILURES_MAX).contains(&n), message);
            }
            Trip::Ratio { ratio, min } => check_ratio(index, ratio, min, "failure", require),
            Trip::Slow { slow, ratio, min } => {
                require(
                    !slow.is_zero(),
                    format!("trip[{index}].slow: use 200ms or similar; with 0 every call is slow"),
                );
                check_ratio(index, ratio, min, "slow call", require);
            }
            Trip::External => {}
        }
    }
}

/// `min` must be high enough that one call cannot trip the rule, as 1 of 2 would at `ratio` 0.5.
fn check_ratio(index: usize, ratio: f64, min: u32, kind: &str, require: &mut impl FnMut(bool, String)) {
    let is_valid = (RATIO_MIN..=1.0).contains(&ratio);
    require(is_valid, format!("trip[{index}].ratio: use {RATIO_MIN} to 1, such as 0.5; got {ratio}"));
    let min_allowed = if is_valid { (1.0 / ratio) as u32 + 1 } else { 2 };
    require(
        min >= min_allowed,
        format!(
            "trip[{index}].min: use {min_allowed} or more, such as {}; out of {min} outcomes a single \
                 {kind} would trip the breaker",
            10 * min_allowed
        ),
    );
    require(
        min <= OUTCOMES_MAX,
        format!(
            "trip[{index}].min: use at most {OUTCOMES_MAX}, such as 20; a window will never hold {min} \
             outcomes"
        ),
    );
}

/// A rule's serialized form. The keys present determine the kind of rule.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TripKeys {
    #[serde(skip_serializing_if = "Option::is_none")]
    failures: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consecutive: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slow: Option<DurationText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ratio: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    min: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    external: Option<bool>,
}

/// A duration serialized as text.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct DurationText(#[serde(with = "duration")] Duration);

impl TryFrom<TripKeys> for Trip {
    type Error = &'static str;

    fn try_from(keys: TripKeys) -> Result<Trip, &'static str> {
        let TripKeys { failures, consecutive, slow, ratio, min, external } = keys;
        match (failures, consecutive, slow, ratio, min, external) {
            (Some(n), None, None, None, None, None) => Ok(Trip::Failures(n)),
            (None, Some(n), None, None, None, None) => Ok(Trip::Consecutive(n)),
            (None, None, None, Some(ratio), Some(min), None) => Ok(Trip::Ratio { ratio, min }),
            (None, None, Some(DurationText(slow)), Some(ratio), Some(min), None) => {
                Ok(Trip::Slow { slow, ratio, min })
            }
            (None, None, None, None, None, Some(true)) => Ok(Trip::External),
            _ => Err("a trip rule is { failures = 5 }, { consecutive = 5 }, { ratio = 0.5, min = 20 }, \
                 { slow = \"200ms\", ratio = 0.5, min = 20 } or { external = true }"),
        }
    }
}

impl From<Trip> for TripKeys {
    fn from(rule: Trip) -> TripKeys {
        let empty = TripKeys::default();
        match rule {
            Trip::Failures(n) => TripKeys { failures: Some(n), ..empty },
            Trip::Consecutive(n) => TripKeys { consecutive: Some(n), ..empty },
            Trip::Ratio { ratio, min } => TripKeys { ratio: Some(ratio), min: Some(min), ..empty },
            Trip::Slow { slow, ratio, min } => {
                TripKeys { slow: Some(DurationText(slow)), ratio: Some(ratio), min: Some(min), ..empty }
            }
            Trip::External => TripKeys { external: Some(true), ..empty },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Rules {
        trip: Vec<Trip>,
    }

    fn problems(rule: Trip) -> Vec<String> {
        let mut messages = Vec::new();
        rule.check(0, &mut |ok, message| messages.extend((!ok).then_some(message)));
        messages
    }

    #[test]
    fn every_rule_round_trips_through_toml_and_json() {
        let text = "trip = [ { failures = 5 }, { consecutive = 5 }, { ratio = 0.5, min = 20 }, \
                    { slow = '200ms', ratio = 0.5, min = 20 }, { external = true } ]";
        let slow = Duration::from_millis(200);
        let rules = Rules {
            trip: vec![
                Trip::Failures(5),
                Trip::Consecutive(5),
                Trip::Ratio { ratio: 0.5, min: 20 },
                Trip::Slow { slow, ratio: 0.5, min: 20 },
                Trip::External,
            ],
        };
        assert_eq!(toml::from_str::<Rules>(text).unwrap(), rules);
        assert_eq!(toml::from_str::<Rules>(&toml::to_string(&rules).unwrap()).unwrap(), rules);
        let json = serde_json::to_string(&rules).unwrap();
        assert_eq!(serde_json::from_str::<Rules>(&json).unwrap(), rules, "{json}");
    }

    #[test]
    fn ambiguous_or_incomplete_rule_is_rejected() {
        for rule in [
            "{}",
            "{ failures = 5, consecutive = 5 }",
            "{ ratio = 0.5 }",
            "{ min = 20 }",
            "{ slow = '200ms' }",
            "{ slow = '200ms', ratio = 0.5 }",
            "{ slow = '200ms', ratio = 0.5, min = 20, failures = 5 }",
            "{ external = false }",
            "{ external = true, failures = 5 }",
        ] {
            let error = toml::from_str::<Rules>(&format!("trip = [ {rule} ]")).unwrap_err().to_string();
            assert!(error.contains("{ slow = \"200ms\", ratio = 0.5, min = 20 }"), "{rule}: {error}");
        }
        assert!(toml::from_str::<Rules>("trip = [ { failure = 5 } ]").is_err());
        let error = toml::from_str::<Rules>("trip = [ { slow = 200, ratio = 1, min = 2 } ]").unwrap_err();
        assert!(error.to_string().contains("slow = 200"), "{error}");
    }

    #[test]
    fn rejects_ratio_that_one_call_could_reach() {
        for (ratio, min_allowed) in [(0.5, 3), (1.0, 2), (0.1, 11), (0.4, 3), (0.001, 1_001)] {
            assert_eq!(problems(Trip::Ratio { ratio, min: min_allowed }), [""; 0], "{ratio}");
            let messages = problems(Trip::Ratio { ratio, min: min_allowed - 1 });
            assert!(
                messages[0].starts_with(&format!("trip[0].min: use {min_allowed} or more")),
                "{messages:?}"
            );
        }
        let slow = Duration::from_millis(200);
        let messages = problems(Trip::Slow { slow, ratio: 0.5, min: 1 });
        assert!(messages[0].contains("of 1 outcomes a single slow call"), "{messages:?}");
    }

    #[test]
    fn rejects_out_of_range_thresholds() {
        for ratio in [0.0, 0.000_9, 1.01, f64::NAN, f64::INFINITY, -0.5] {
            let messages = problems(Trip::Ratio { ratio, min: 20 });
            assert!(
                matches!(messages.as_slice(), [one] if one.contains(".ratio: use 0.001 to 1")),
                "{messages:?}"
            );
        }
        let messages = problems(Trip::Ratio { ratio: 0.5, min: OUTCOMES_MAX + 1 });
        assert!(messages[0].contains("use at most 1000000"), "{messages:?}");
        let messages = problems(Trip::Slow { slow: Duration::ZERO, ratio: 0.5, min: 20 });
        assert!(messages[0].starts_with("trip[0].slow: use 200ms"), "{messages:?}");
    }
}
