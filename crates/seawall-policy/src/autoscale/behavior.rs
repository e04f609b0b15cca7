//! Stabilization windows and rate limits: Kubernetes' scaling behavior.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::decision::Decision;
use super::history::{Millis, millis};
use super::policy::{Behavior, Policy, RateLimit, Select};
use crate::duration;

/// Changes remembered: more than one for every second of the longest period, 30 minutes.
const CHANGES_MAX: usize = 2_048;
/// Kubernetes' default limits. Scale-in has only the first.
const DEFAULT_LIMITS: [RateLimit; 2] = [
    RateLimit { instances: None, percent: Some(100), period: Duration::from_secs(15) },
    RateLimit { instances: Some(4), percent: None, period: Duration::from_secs(15) },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Out,
    In,
}

impl Direction {
    pub(super) fn behavior(self, policy: &Policy) -> &Behavior {
        if self == Direction::Out { &policy.scale_out } else { &policy.scale_in }
    }

    pub(super) fn window(self, policy: &Policy) -> Duration {
        let default = Duration::from_secs(if self == Direction::Out { 0 } else { 300 });
        self.behavior(policy).window.unwrap_or(default)
    }

    pub(super) fn tolerance(self, policy: &Policy) -> f64 {
        self.behavior(policy).tolerance.unwrap_or(0.1)
    }

    pub(super) fn limits(self, policy: &Policy) -> &[RateLimit] {
        match &self.behavior(policy).limits[..] {
            [] if self == Direction::Out => &DEFAULT_LIMITS,
            [] => &DEFAULT_LIMITS[..1],
            limits => limits,
        }
    }
}

/// When each count was last recommended. Only the extremes in a window matter, so earlier times do not.
#[derive(Debug, Default)]
pub(super) struct Recommendations(BTreeMap<u32, Millis>);

impl Recommendations {
    pub(super) fn record(&mut self, now: Millis, count: u32) {
        self.0.insert(count, now);
    }

    /// Moves `decision` only as far as every recommendation in the window agrees, and records its own.
    pub(super) fn stabilize(&mut self, policy: &Policy, now: Millis, decision: &mut Decision) {
        let [out, in_] = [Direction::Out, Direction::In].map(|direction| direction.window(policy));
        self.0.retain(|_, at| now - *at < millis(out.max(in_)));
        let recent =
            |window| self.0.iter().filter(move |(_, at)| now - **at < millis(window)).map(|(n, _)| *n);
        let wanted = decision.desired;
        let stable =
            decision.current.max(recent(out).fold(wanted, u32::min)).min(recent(in_).fold(wanted, u32::max));
        self.record(now, wanted);
        if stable != wanted {
            let (code, window) = if wanted >= decision.current {
                ("ScaleUpStabilized", out)
            } else {
                ("ScaleDownStabilized", in_)
            };
            let why = format!("the recommendations of the last {} allow {stable}", duration::format(window));
            decision.delay(stable, code, &why);
        }
    }
}

/// Recent changes of the count, as time and difference.
#[derive(Debug, Default)]
pub(super) struct Changes(VecDeque<(Millis, i64)>);

impl Changes {
    pub(super) fn record(&mut self, at: Millis, from: u32, to: u32) {
        if from != to {
            let index = self.0.partition_point(|(other, _)| *other <= at);
            self.0.insert(index, (at, i64::from(to) - i64::from(from)));
        }
        if self.0.len() > CHANGES_MAX {
            self.0.pop_front();
        }
    }

    /// When the count last changed, or last rose.
    pub(super) fn last(&self, only_out: bool) -> Option<Millis> {
        self.0.iter().rev().find(|(_, change)| *change > 0 || !only_out).map(|(at, _)| *at)
    }

    /// Applies the rate limits, `min` and `max`.
    pub(super) fn limit(&self, policy: &Policy, now: Millis, decision: &mut Decision) {
        let (current, wanted) = (decision.current, decision.desired);
        let direction = if wanted > current { Direction::Out } else { Direction::In };
        let room = self.room(policy, direction, now, current);
        let (highest, lowest) = (current.saturating_add(room), current.saturating_sub(room));
        if wanted > highest && highest < policy.max {
            decision.limit(highest, "ScaleUpLimit", &format!("the scale-out rate allows {highest}"));
        } else if wanted < lowest && lowest > policy.min {
            decision.limit(lowest, "ScaleDownLimit", &format!("the scale-in rate allows {lowest}"));
        } else {
            clamp(policy, decision);
        }
    }

    /// How many instances the rate limits allow to add or remove now.
    fn room(&self, policy: &Policy, direction: Direction, now: Millis, current: u32) -> u32 {
        let sign = if direction == Direction::Out { 1.0 } else { -1.0 };
        let rooms = direction.limits(policy).iter().map(|limit| {
            let recent = self.0.iter().rev().take_while(|(at, _)| now - *at < millis(limit.period));
            let start = (i64::from(current) - recent.map(|(_, change)| change).sum::<i64>()) as f64;
            let bound = match limit.percent {
                Some(percent) => start * (1.0 + sign * f64::from(percent) / 100.0),
                None => start + sign * f64::from(limit.instances.unwrap_or(0)),
            };
            // Rounded away from the start, or a small group could never change. The cast turns a bound that
            // has already been passed into 0.
            ((sign * bound).ceil() - sign * f64::from(current)) as u32
        });
        match direction.behavior(policy).select {
            Select::Max => rooms.max().unwrap_or(0),
            Select::Min => rooms.min().unwrap_or(0),
            Select::Disabled => 0,
        }
    }
}

/// Applies `min` and `max`.
pub(super) fn clamp(policy: &Policy, decision: &mut Decision) {
    if decision.desired > policy.max {
        decision.limit(policy.max, "TooManyReplicas", &format!("the maximum is {}", policy.max));
    } else if decision.desired < policy.min {
        decision.limit(policy.min, "TooFewReplicas", &format!("the minimum is {}", policy.min));
    }
}
