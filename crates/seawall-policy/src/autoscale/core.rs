//! The autoscaler's state machine for one group.

use std::time::Duration;

use super::behavior::{Changes, Recommendations, clamp};
use super::decision::Decision;
use super::history::{History, Millis, millis};
use super::observation::Observation;
use super::policy::{INSTANCES_MAX, Policy};
use super::rules::Rules;
use super::target::Proposal;
use crate::Mono;

/// The longest time between two steps. After a longer pause the core cannot know what happened meanwhile, so
/// windows, conditions' timers and scale-in cool-downs start again. Kubernetes steps every 15 s.
pub const STEP_MAX: Duration = Duration::from_secs(300);

/// Decides the size of one group. Call [`step`](Core::step) at a fixed interval, and
/// [`record_change`](Core::record_change) whenever a decision has been applied.
#[derive(Debug)]
pub struct Core {
    policy: Policy,
    /// The times of the first and the last step since the last pause.
    steps: Option<(Millis, Millis)>,
    recommendations: Recommendations,
    changes: Changes,
    rules: Rules,
    /// The instances that the targets needed, if there is a forecast.
    demand: Option<History>,
}

impl Core {
    /// Creates a core. If the policy is invalid, `min` and `max` become the nearest valid values.
    #[must_use]
    pub fn new(policy: &Policy) -> Core {
        let mut policy = policy.clone();
        policy.min = policy.min.clamp(1, INSTANCES_MAX);
        policy.max = policy.max.clamp(policy.min, INSTANCES_MAX);
        Core {
            steps: None,
            recommendations: Recommendations::default(),
            changes: Changes::default(),
            rules: Rules::new(&policy),
            demand: policy.forecast.as_ref().map(|forecast| History::new(forecast.season, forecast.seasons)),
            policy,
        }
    }

    /// The policy in use.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Records that the count was changed, which starts the cool-downs and counts towards the rate limits.
    pub fn record_change(&mut self, now: Mono, from: u32, to: u32) {
        self.resume(now, Duration::ZERO, from, to);
    }

    /// Records a change made `ago`, such as by the previous lease holder. Call it once per change, in any
    /// order. If the clocks disagree and the change seems to lie in the future, pass zero.
    pub fn resume(&mut self, now: Mono, ago: Duration, from: u32, to: u32) {
        self.changes.record(to_millis(now) - millis(ago), from, to);
    }

    /// Evaluates the policy.
    pub fn step(&mut self, now: Mono, group: &Observation) -> Decision {
        let (now, current) = (to_millis(now), group.replicas);
        let (since, last) =
            self.steps.filter(|(_, last)| now - last <= millis(STEP_MAX)).unwrap_or_else(|| {
                self.recommendations.record(now, current);
                self.rules.reset_timers();
                (now, now)
            });
        self.steps = Some((since, now.max(last)));
        let elapsed = Duration::from_millis((now - last).max(0).unsigned_abs());
        self.rules.observe(now, group);
        let states = self.rules.advance(&self.policy, elapsed, group.degraded);
        let mut decision = if !self.policy.scales() {
            Decision::inactive(current, "AdviceOnly", "the policy only gives advice".to_owned())
        } else if current == 0 {
            Decision::inactive(0, "ScalingDisabled", "the group was set to 0 instances".to_owned())
        } else if !(self.policy.min..=self.policy.max).contains(&current) {
            let mut decision = Decision::new(current, None, format!("the count is {current}"));
            clamp(&self.policy, &mut decision);
            decision
        } else if self.policy.target.is_empty() {
            self.rules.decide(&self.policy, &states, current, (now, since), &self.changes)
        } else {
            self.track_targets(now, group)
        };
        self.guard_scale_in(now, group, &mut decision);
        decision.advice = self.rules.advise(&self.policy, elapsed);
        decision
    }

    fn track_targets(&mut self, now: Millis, group: &Observation) -> Decision {
        let (policy, current) = (&self.policy, group.replicas);
        let proposals: Vec<_> = policy.target.iter().map(|target| target.propose(policy, group)).collect();
        let failed = policy.target.iter().zip(&proposals).find(|(_, proposal)| proposal.is_none());
        let highest = proposals.iter().flatten().rev().max_by_key(|proposal| proposal.count);
        // The metric that is missing may be the one that needs the instances.
        let Some(highest) = highest.filter(|highest| failed.is_none() || highest.count >= current) else {
            let target = failed.map_or(&policy.target[0], |(target, _)| target);
            return Decision::inactive(current, target.failure(), format!("{} is unknown", target.metric));
        };
        let Proposal { count, reason, .. } = highest;
        let mut decision = Decision::new(current, Some(*count), reason.clone());
        if let (Some(history), Some(forecast)) = (&mut self.demand, &policy.forecast) {
            // Demand, not the count: a count that the forecast raised would repeat itself forever.
            history
                .record(now, proposals.iter().flatten().map(|proposal| proposal.demand).fold(0.0, f64::max));
            let expected = history.forecast(now, forecast).map_or(0, |demand| (demand - 1e-9).ceil() as u32);
            if expected > *count {
                let reason = format!("{reason}; the forecast needs {expected}");
                decision = Decision::new(current, Some(expected), reason);
            }
        }
        self.recommendations.stabilize(policy, now, &mut decision);
        self.changes.limit(policy, now, &mut decision);
        decision
    }

    fn guard_scale_in(&mut self, now: Millis, group: &Observation, decision: &mut Decision) {
        let current = decision.current;
        if group.degraded {
            // Load returns with the features that were off, so the scale-in window starts after that.
            self.recommendations.record(now, current);
        }
        if decision.desired >= current {
            return;
        }
        let missing =
            self.policy.scaling_metrics().into_iter().find_map(|metric| match group.reading(metric) {
                None => Some(format!("no scale-in while {metric} is unknown")),
                Some(reading) => {
                    let (missing, all) =
                        (group.running.checked_sub(reading.reporting(group.running))?, group.running);
                    (missing > 0)
                        .then(|| format!("no scale-in while {missing} of {all} instances report no {metric}"))
                }
            });
        if group.degraded {
            decision.delay(current, "Degraded", "no scale-in while the group is degraded");
        } else if let Some(why) = missing {
            decision.delay(current, "MissingMetrics", &why);
        }
    }
}

fn to_millis(now: Mono) -> Millis {
    millis(now.since(Mono(0)))
}
