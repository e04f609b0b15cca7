//! Configuration of an autoscaling policy.
//!
//! The structs are `non_exhaustive`: start from a preset, from `Default` or from TOML, and assign fields.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::degradation::Condition;
use crate::duration;

/// The largest group. Kubernetes supports 150,000 pods in a whole cluster.
pub const INSTANCES_MAX: u32 = 100_000;
/// Maximum number of targets, of steps, of advice rules, and of rate limits per direction.
pub const RULES_MAX: usize = 16;

/// The function that conditions apply to a metric to divide it by its usual value.
pub(super) const BASELINE_RATIO: &str = "baseline_ratio";

/// An autoscaling policy. The default has no rules and fails [`check`](Policy::check); see
/// [`preset`](super::preset).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Policy {
    /// The fewest instances, at least 1.
    pub min: u32,
    /// The most instances.
    pub max: u32,
    /// How long an instance that is being removed may finish its work. The caller enforces it.
    #[serde(with = "duration")]
    pub drain: Duration,
    /// Metrics to keep at a value. The one that needs the most instances decides.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub target: Vec<Target>,
    /// How fast targets may add instances.
    #[serde(skip_serializing_if = "Behavior::is_default")]
    pub scale_out: Behavior,
    /// How fast targets may remove instances.
    #[serde(skip_serializing_if = "Behavior::is_default")]
    pub scale_in: Behavior,
    /// Raises the targets' result to what earlier seasons needed at this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forecast: Option<Forecast>,
    /// Step rules, instead of targets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub step: Vec<Step>,
    /// Conditions that are reported but change nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub advice: Vec<AdviceRule>,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            min: 1,
            max: 10,
            // Kubernetes' termination grace period.
            drain: Duration::from_secs(30),
            target: Vec::new(),
            scale_out: Behavior::default(),
            scale_in: Behavior::default(),
            forecast: None,
            step: Vec::new(),
            advice: Vec::new(),
        }
    }
}

impl Policy {
    /// Whether the policy changes the number of instances, and does not only give advice.
    #[must_use]
    pub fn scales(&self) -> bool {
        !self.target.is_empty() || !self.step.is_empty()
    }

    /// The names of all metrics that the policy reads, without duplicates.
    #[must_use]
    pub fn metrics(&self) -> Vec<&str> {
        self.metrics_with(&self.advice)
    }

    /// The metrics of the targets and steps. Scale-in needs all of them.
    #[must_use]
    pub fn scaling_metrics(&self) -> Vec<&str> {
        self.metrics_with(&[])
    }

    fn metrics_with<'a>(&'a self, advice: &'a [AdviceRule]) -> Vec<&'a str> {
        let conditions = self.step.iter().map(|step| &step.when).chain(advice.iter().map(|rule| &rule.when));
        let signals = conditions.flat_map(Condition::clauses).map(|clause| &clause.signal);
        let mut names: Vec<&str> = self.target.iter().map(|target| target.metric.as_str()).collect();
        names.extend(signals.map(|signal| signal.of.as_deref().unwrap_or(&signal.what)));
        names.sort_unstable();
        names.dedup();
        names
    }
}

/// A metric to keep at a value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Target {
    /// The metric's name.
    pub metric: String,
    /// How `value` is compared with the metric.
    pub kind: TargetKind,
    /// The value to keep: 0.7 for a utilization of 70 %.
    pub value: f64,
}

impl Target {
    /// Creates a target.
    #[must_use]
    pub fn new(metric: &str, kind: TargetKind, value: f64) -> Target {
        Target { metric: metric.to_owned(), kind, value }
    }
}

/// How a [`Target`] is compared with its metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TargetKind {
    /// The instances' mean share of a resource. In Kubernetes: `Resource` with `Utilization`.
    Utilization,
    /// The instances' mean value. In Kubernetes: `Pods` with `AverageValue`.
    Average,
    /// The group's total, divided by its instances. In Kubernetes: `External` or `Object` with `AverageValue`.
    PerInstance,
    /// The group's value as it is. In Kubernetes: `External` or `Object` with `Value`.
    Value,
}

/// How fast targets may scale in one direction: Kubernetes' `behavior.scaleUp` or `scaleDown`. What is not
/// set has Kubernetes' default.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Behavior {
    /// The stabilization window: a change must have been recommended throughout it. Default: none for
    /// scale-out, 5 minutes for scale-in.
    #[serde(with = "optional_duration", skip_serializing_if = "Option::is_none")]
    pub window: Option<Duration>,
    /// A metric within this share of its target changes nothing. Default: 0.1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerance: Option<f64>,
    /// Which of the `limits` applies.
    pub select: Select,
    /// Default: 100 % per 15 s, and for scale-out also 4 instances per 15 s.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<RateLimit>,
}

impl Behavior {
    pub(super) fn is_default(&self) -> bool {
        *self == Behavior::default()
    }
}

/// Which of several rate limits applies: Kubernetes' `selectPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Select {
    /// The one that allows the largest change.
    #[default]
    Max,
    /// The one that allows the smallest change.
    Min,
    /// No change in this direction.
    Disabled,
}

/// The largest change within a period, as either `instances` or `percent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RateLimit {
    /// A number of instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instances: Option<u32>,
    /// A percentage of the count at the start of the period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub percent: Option<u32>,
    /// The period, which ends now.
    #[serde(with = "duration")]
    pub period: Duration,
}

/// A seasonal forecast: the median of what the last seasons needed from now until `lead` from now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Forecast {
    /// The period after which the load repeats.
    #[serde(with = "duration::period")]
    pub season: Duration,
    /// How many past seasons count. With three, one unusual day changes nothing.
    pub seasons: u32,
    /// How far to look ahead. At least the time that an instance takes to start.
    #[serde(with = "duration")]
    pub lead: Duration,
}

impl Default for Forecast {
    fn default() -> Forecast {
        Forecast { season: duration::period::DAY, seasons: 3, lead: Duration::from_secs(600) }
    }
}

/// Adds or removes a fixed number of instances.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Step {
    /// Such as `cpu > 70% for 5m`. A metric is the mean over the instances; `baseline_ratio(p99)` is `p99`
    /// divided by its usual value at this hour.
    pub when: Condition,
    /// Instances to add, or to remove if negative.
    pub change: i32,
    /// A scale-out waits this long after the last scale-out; a scale-in, after any change.
    #[serde(with = "duration")]
    pub cooldown: Duration,
}

/// A condition that calls for an operator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AdviceRule {
    /// As in [`Step::when`].
    pub when: Condition,
    /// An identifier for programs, such as `split-shard`.
    pub action: String,
    /// What to do, such as "split the shard".
    pub text: String,
}

mod optional_duration {
    use super::{Duration, duration};

    pub(super) fn serialize<S: serde::Serializer>(
        value: &Option<Duration>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        duration::serialize(&value.unwrap_or_default(), to)
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Duration>, D::Error> {
        duration::deserialize(from).map(Some)
    }
}
