//! Describes an autoscaling policy in plain sentences.

use super::behavior::Direction;
use super::observation::METRICS;
use super::policy::{BASELINE_RATIO, Policy, RateLimit, Select, Target, TargetKind};
use crate::duration::format;

impl Policy {
    /// Describes the policy with its configured values. The first sentence is a summary.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let mut sentences = vec![self.summary()];
        if !self.target.is_empty() {
            sentences
                .extend([Direction::Out, Direction::In].map(|direction| self.explain_behavior(direction)));
        }
        sentences.extend(self.forecast.iter().map(|forecast| {
            format!(
                "It never runs fewer instances than the next {} needed in the median of the last {} seasons of {}.",
                format(forecast.lead),
                forecast.seasons,
                format(forecast.season)
            )
        }));
        sentences.extend(self.step.iter().map(|step| {
            let (action, after) = if step.change > 0 { ("adds", "scale-out") } else { ("removes", "change") };
            let (count, cooldown) = (step.change.unsigned_abs(), format(step.cooldown));
            format!("When {}, it {action} {count}, at least {cooldown} after the last {after}.", step.when)
        }));
        sentences
            .extend(self.advice.iter().map(|rule| format!("When {}, it advises: {}.", rule.when, rule.text)));
        if self.scales() {
            let pending = if self.step.is_empty() { "" } else { ", a scale-out condition is true" };
            sentences.push(format!(
                "It never scales in while a metric is missing{pending} or the group is degraded."
            ));
            sentences.push(format!("An instance drains for up to {} before it stops.", format(self.drain)));
        }
        let used = self.metrics();
        let meanings = METRICS.iter().filter(|(name, _)| used.contains(name));
        sentences.extend(meanings.map(|(name, meaning)| format!("`{name}` is {meaning}.")));
        if sentences.iter().any(|sentence| sentence.contains(BASELINE_RATIO)) {
            sentences.push(format!(
                "`{BASELINE_RATIO}` divides a metric by its median at this hour over the last 7 days."
            ));
        }
        sentences
    }

    fn summary(&self) -> String {
        let (range, metrics) =
            (format!("{} to {} instances", self.min, self.max), self.scaling_metrics().join(", "));
        if !self.target.is_empty() {
            let targets: Vec<String> = self.target.iter().map(Target::explain).collect();
            let ahead = if self.forecast.is_some() { ", ahead of the usual load" } else { "" };
            format!("Runs {range} to keep {}{ahead}.", targets.join(" and "))
        } else if self.scales() {
            format!("Runs {range}, in steps decided by {metrics}.")
        } else {
            format!("Changes nothing, and gives advice from {}.", self.metrics().join(", "))
        }
    }

    fn explain_behavior(&self, direction: Direction) -> String {
        let (name, side) = if direction == Direction::Out { ("out", "above") } else { ("in", "below") };
        let limits: Vec<String> = direction.limits(self).iter().map(RateLimit::explain).collect();
        let choice = match direction.behavior(self).select {
            Select::Disabled => return format!("It never scales {name}."),
            _ if limits.len() == 1 => "",
            Select::Max => ", whichever is more",
            Select::Min => ", whichever is less",
        };
        let window = direction.window(self);
        let held = if window.is_zero() { String::new() } else { format!(" for {}", format(window)) };
        format!(
            "It scales {name} when the load is more than {}% {side} target{held}, by at most {}{choice}.",
            (direction.tolerance(self) * 1e4).round() / 1e2,
            limits.join(" or ")
        )
    }
}

impl Target {
    fn explain(&self) -> String {
        let per = match self.kind {
            TargetKind::Average | TargetKind::PerInstance => " per instance",
            TargetKind::Utilization | TargetKind::Value => "",
        };
        format!("{} at {}{per}", self.metric, self.show(self.value))
    }
}

impl RateLimit {
    fn explain(&self) -> String {
        match self.percent {
            Some(percent) => format!("{percent}% per {}", format(self.period)),
            None => format!("{} instances per {}", self.instances.unwrap_or(0), format(self.period)),
        }
    }
}
