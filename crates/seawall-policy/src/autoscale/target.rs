//! The count that one target calls for: Kubernetes' replica calculator.
//!
//! The rounding is Kubernetes' too, because it decides cases at the edge of the tolerance: a utilization is
//! truncated to a whole percentage, and any other value to thousandths.

use super::behavior::Direction;
use super::observation::{Observation, Reading};
use super::policy::{Policy, Target, TargetKind};
use crate::degradation::condition::{Unit, Value};

/// What one target calls for.
pub(super) struct Proposal {
    pub(super) count: u32,
    /// The instances that would put the metric exactly on target, ignoring the tolerance.
    pub(super) demand: f64,
    pub(super) reason: String,
}

impl Target {
    /// `None` if the metric is missing.
    pub(super) fn propose(&self, policy: &Policy, group: &Observation) -> Option<Proposal> {
        let reading = group.reading(&self.metric)?;
        let tolerated = 1.0 - Direction::In.tolerance(policy)..=1.0 + Direction::Out.tolerance(policy);
        let instances = match self.kind {
            TargetKind::Utilization | TargetKind::Average => reading.reporting(group.running),
            TargetKind::PerInstance => group.running.saturating_add(group.starting),
            TargetKind::Value => group.running.saturating_sub(group.unready),
        };
        if instances == 0 {
            return None;
        }
        let n = f64::from(instances);
        let (value, ratio, demand) = if self.kind == TargetKind::PerInstance {
            let (total, target) = (self.units(reading.total()), self.units(self.value));
            (reading.total() / n, total / (target * n), total / target)
        } else {
            let ratio = self.ratio(reading.mean());
            (reading.mean(), ratio, ratio * n)
        };
        let mut reason = format!(
            "{} is {} on {instances} instance{}, target {}",
            self.metric,
            self.show(value),
            if instances == 1 { "" } else { "s" },
            self.show(self.value)
        );
        let count = match self.assume(group, reading, &mut reason) {
            None => (!tolerated.contains(&ratio)).then_some(demand.ceil() as u32),
            Some((adjusted, instances)) => {
                let count = (adjusted * f64::from(instances)).ceil() as u32;
                // An assumption may weaken a change, but must not reverse it.
                let reverses = (ratio < 1.0 && adjusted > 1.0)
                    || (ratio > 1.0 && adjusted < 1.0)
                    || (adjusted < 1.0 && count > group.replicas)
                    || (adjusted > 1.0 && count < group.replicas);
                (!tolerated.contains(&adjusted) && !reverses).then_some(count)
            }
        };
        reason += &count.map_or(": close enough".to_owned(), |count| format!(": needs {count}"));
        Some(Proposal { count: count.unwrap_or(group.replicas), demand, reason })
    }

    /// The ratio and the instance count once instances without a value are assumed to argue against the
    /// change. `None` if there are no such instances.
    fn assume(&self, group: &Observation, reading: Reading, reason: &mut String) -> Option<(f64, u32)> {
        let busy = match self.kind {
            TargetKind::Utilization => self.value.max(1.0),
            TargetKind::Average => self.value,
            TargetKind::PerInstance | TargetKind::Value => return None,
        };
        let reporting = reading.reporting(group.running);
        let mean = reading.mean();
        let (ratio, missing) = (self.ratio(mean), group.running.saturating_sub(reporting));
        let (others, assumed) = if ratio > 1.0 {
            (missing.saturating_add(group.starting), 0.0)
        } else {
            (missing.saturating_sub(reading.warming_up), busy)
        };
        if others == 0 || ratio == 1.0 {
            return None;
        }
        *reason += &format!(", counting {others} more without a value at {}", self.show(assumed));
        let all = reporting.saturating_add(others);
        let total = mean * f64::from(reporting) + assumed * f64::from(others);
        Some((self.ratio(total / f64::from(all)), all))
    }

    fn ratio(&self, value: f64) -> f64 {
        self.units(value) / self.units(self.value)
    }

    /// Whole percent or thousandths. The addend undoes binary rounding: 0.29 × 100 is 28.999999999999996.
    fn units(&self, value: f64) -> f64 {
        let scale = if self.kind == TargetKind::Utilization { 100.0 } else { 1_000.0 };
        (value * scale + 1e-6).floor()
    }

    pub(super) fn show(&self, value: f64) -> String {
        match self.kind {
            TargetKind::Utilization => format!("{}%", self.units(value)),
            _ => Unit::Plain.show(&Value::Number(value)),
        }
    }

    /// Kubernetes' reason for a metric of this kind that cannot be read.
    pub(super) fn failure(&self) -> &'static str {
        match self.kind {
            TargetKind::Utilization => "FailedGetResourceMetric",
            TargetKind::Average => "FailedGetPodsMetric",
            TargetKind::PerInstance | TargetKind::Value => "FailedGetExternalMetric",
        }
    }
}
