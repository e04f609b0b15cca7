//! Load shedding configuration: what is dropped or delayed at each load.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::priority::Priority;
use crate::{duration, rate};

/// Maximum steps per policy. Each request scans them.
pub const STEPS_MAX: usize = 16;

/// Number of cohorts for [`Choose::Cohort`], which makes fractions accurate to 1/128.
pub const COHORTS: u32 = 128;

/// A shedder's configuration. The default is [`Policy::priority_default`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Steps in order of increasing load. The last has no upper bound.
    pub steps: Vec<Step>,
    /// How requests are selected when only a fraction of a class is dropped.
    pub choose: Choose,
    /// The queueing time that counts as a load of 1.
    #[serde(with = "duration")]
    pub queue_wait_max: Duration,
    /// Rate limit for reconnecting clients, which applies at any load.
    pub reconnect: rate::Policy,
}

/// What is shed between the previous step's bound and this one's.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Step {
    /// Exclusive upper bound on the load, or `None` for no bound.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub below: Option<f64>,
    /// The fraction of each class that is rejected.
    pub drop: Shares,
    /// The delay of each class before admission.
    pub delay: Delay,
}

/// The fraction of each class to reject, 0 to 1. P0 is never shed.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Shares {
    /// Fraction of P1.
    pub p1: f64,
    /// Fraction of P2.
    pub p2: f64,
    /// Fraction of P3.
    pub p3: f64,
    /// Fraction of P4.
    pub p4: f64,
}

/// The delay of each class; zero for none.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Delay {
    /// Delay of P1.
    #[serde(with = "duration")]
    pub p1: Duration,
    /// Delay of P2.
    #[serde(with = "duration")]
    pub p2: Duration,
    /// Delay of P3.
    #[serde(with = "duration")]
    pub p3: Duration,
    /// Delay of P4.
    #[serde(with = "duration")]
    pub p4: Duration,
}

/// How requests are selected when only a fraction of a class is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Choose {
    /// Evenly spaced requests, regardless of the caller.
    #[default]
    Sample,
    /// The same callers for an hour. Anonymous requests fall back to `sample`.
    Cohort,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy::priority_default()
    }
}

impl Step {
    /// The fraction of this class that is rejected, and the delay for the rest.
    #[must_use]
    pub fn of(&self, priority: Priority) -> (f64, Duration) {
        let Step { drop, delay, .. } = self;
        match priority {
            Priority::P0 => (0.0, Duration::ZERO),
            Priority::P1 => (drop.p1, delay.p1),
            Priority::P2 => (drop.p2, delay.p2),
            Priority::P3 => (drop.p3, delay.p3),
            Priority::P4 => (drop.p4, delay.p4),
        }
    }

    /// Describes the step, without its load range.
    fn describe(&self) -> String {
        let mut parts = Vec::new();
        for class in Priority::ALL {
            let (dropped, delay) = self.of(class);
            let name = class.as_str().to_uppercase();
            if dropped >= 1.0 {
                parts.push(format!("{name} is rejected"));
            } else if dropped > 0.0 {
                parts.push(format!("{} % of {name} is rejected", percent(dropped)));
            }
            if dropped < 1.0 && !delay.is_zero() {
                parts.push(format!("{name} is delayed by {}", duration::format(delay)));
            }
        }
        if parts.is_empty() { "all requests are admitted".to_owned() } else { parts.join(", ") }
    }
}

impl Policy {
    /// The step that applies at this load.
    #[must_use]
    pub fn step_at(&self, load: f64) -> Option<&Step> {
        self.steps.iter().find(|step| step.below.is_none_or(|below| load < below))
    }

    /// Validates the policy. Returns one message, with a fix, per problem.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.steps.is_empty() || self.steps.len() > STEPS_MAX {
            let count = self.steps.len();
            problems
                .push(format!("steps: use 1 to {STEPS_MAX}, the last without `below`; there are {count}"));
        }
        for (i, step) in self.steps.iter().enumerate() {
            let is_last = i + 1 == self.steps.len();
            match step.below {
                None if !is_last => {
                    problems.push(format!(
                        "steps[{i}].below: use the load at which the step ends; only the last step may \
                         omit it"
                    ));
                }
                Some(below) if is_last => problems.push(format!(
                    "steps[{i}].below: use no `below` for the last step; loads above {below} would \
                         have no step"
                )),
                Some(below) if !(below > 0.0 && below <= 10.0) => {
                    problems.push(format!("steps[{i}].below: use a load such as 0.85; got {below}"));
                }
                _ => {}
            }
            for class in Priority::ALL {
                let (fraction, _) = step.of(class);
                if !(0.0..=1.0).contains(&fraction) {
                    let class = class.as_str();
                    problems
                        .push(format!("steps[{i}].drop.{class}: use 0 to 1, such as 0.5; got {fraction}"));
                }
            }
            for pair in Priority::ALL.windows(2) {
                let [(higher, _), (lower, _)] = [step.of(pair[0]), step.of(pair[1])];
                if lower < higher {
                    problems.push(format!(
                        "steps[{i}].drop.{}: use at least the fraction dropped for {} ({higher}); got \
                             {lower}",
                        pair[1].as_str(),
                        pair[0].as_str(),
                    ));
                }
            }
        }
        problems.extend(self.check_order());
        if self.queue_wait_max.is_zero() {
            problems
                .push("queue_wait_max: use about 20ms; with 0 any queueing counts as overload".to_owned());
        }
        problems.extend(self.reconnect.check().into_iter().map(|line| format!("reconnect.{line}")));
        problems
    }

    /// Each step must end above the previous one and drop at least as much.
    fn check_order(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (i, pair) in self.steps.windows(2).enumerate() {
            let i = i + 1;
            if let [Some(before), Some(after)] = [pair[0].below, pair[1].below]
                && after <= before
            {
                problems.push(format!(
                    "steps[{i}].below: use more than the previous step ({before}); got {after}"
                ));
            }
            for class in Priority::ALL {
                let [(before, _), (after, _)] = [pair[0].of(class), pair[1].of(class)];
                if after < before {
                    let class = class.as_str();
                    problems.push(format!(
                        "steps[{i}].drop.{class}: use at least the lower step's {before}; {after} \
                             would admit more at a higher load"
                    ));
                }
            }
        }
        problems
    }

    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let mut sentences = vec![format!(
            "Load is the highest of: requests in flight over their limit, queueing time over {}, and \
                 CPU utilization.",
            duration::format(self.queue_wait_max)
        )];
        for step in &self.steps {
            let range = step.below.map_or_else(
                || "At any higher load".to_owned(),
                |below| format!("Below a load of {} %", percent(below)),
            );
            sentences.push(format!("{range}, {}.", step.describe()));
        }
        sentences.push(match self.choose {
            Choose::Sample => {
                "When a fraction is rejected, the rejected requests are evenly spaced.".to_owned()
            }
            Choose::Cohort => format!(
                "When a fraction is rejected, it is the same callers for an hour, from {COHORTS} \
                     cohorts reshuffled hourly."
            ),
        });
        sentences
            .push("Reconnecting clients are admitted at any load, subject to this rate limit.".to_owned());
        sentences.extend(self.reconnect.explain());
        sentences
    }
}

fn percent(fraction: f64) -> f64 {
    (fraction * 1000.0).round() / 10.0
}
