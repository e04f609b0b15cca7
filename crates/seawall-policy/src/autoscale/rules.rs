//! Evaluates step rules and advice rules.

use std::collections::BTreeMap;
use std::time::Duration;

use super::behavior::{Changes, clamp};
use super::decision::{Advice, Decision};
use super::history::{History, Millis, millis};
use super::observation::{Observation, Reading};
use super::policy::Policy;
use crate::degradation::condition::{Signal, Value};
use crate::degradation::tracker::{ConditionTracker, Evaluation};
use crate::duration;

#[derive(Debug)]
pub(super) struct Rules {
    signals: Vec<Signal>,
    /// The latest value of each of `signals`.
    values: Vec<Option<Value>>,
    baselines: BTreeMap<String, History>,
    steps: Vec<ConditionTracker>,
    advice: Vec<ConditionTracker>,
}

impl Rules {
    pub(super) fn new(policy: &Policy) -> Rules {
        let mut signals = Vec::new();
        let mut track = |condition| ConditionTracker::new(Some(condition), &mut signals);
        let steps = policy.step.iter().map(|step| track(&step.when)).collect();
        let advice = policy.advice.iter().map(|rule| track(&rule.when)).collect();
        Rules { signals, values: Vec::new(), baselines: BTreeMap::new(), steps, advice }
    }

    pub(super) fn reset_timers(&mut self) {
        let unknown = vec![None; self.signals.len()];
        for tracker in self.steps.iter_mut().chain(&mut self.advice) {
            tracker.evaluate(&unknown, Duration::ZERO);
        }
    }

    /// Takes the signals' values from `group`.
    pub(super) fn observe(&mut self, now: Millis, group: &Observation) {
        let value = |signal: &Signal| {
            let Some(metric) = &signal.of else { return group.reading(&signal.what).map(Reading::mean) };
            let value = group.reading(metric)?.mean();
            // An idle group reports 0, which says nothing about its usual latency.
            if value == 0.0 {
                return Some(0.0);
            }
            let history = self.baselines.entry(metric.clone()).or_insert_with(History::for_baseline);
            history.record(now, value);
            Some(value / history.baseline(now)?)
        };
        self.values = self.signals.iter().map(value).map(|value| value.map(Value::Number)).collect();
    }

    pub(super) fn advise(&mut self, policy: &Policy, elapsed: Duration) -> Vec<Advice> {
        let rules = self.advice.iter_mut().zip(&policy.advice);
        let advice = rules.filter_map(|(tracker, rule)| {
            let alternative = tracker.evaluate(&self.values, elapsed).sustained?;
            let reason = tracker.describe(alternative, &self.values);
            Some(Advice { action: rule.action.clone(), text: rule.text.clone(), reason })
        });
        advice.collect()
    }

    /// Advances the steps' timers. Time spent degraded does not count towards a scale-in.
    pub(super) fn advance(&mut self, policy: &Policy, elapsed: Duration, degraded: bool) -> Vec<Evaluation> {
        let unknown = vec![None; self.values.len()];
        let steps = self.steps.iter_mut().zip(&policy.step);
        let evaluations = steps.map(|(tracker, step)| {
            tracker.evaluate(if degraded && step.change < 0 { &unknown } else { &self.values }, elapsed)
        });
        evaluations.collect()
    }

    /// Applies the step that is due and leaves the most instances. `since` is the time of the first step.
    pub(super) fn decide(
        &self,
        policy: &Policy,
        states: &[Evaluation],
        current: u32,
        (now, since): (Millis, Millis),
        changes: &Changes,
    ) -> Decision {
        let steps = || policy.step.iter().zip(states).zip(&self.steps);
        let due = steps().filter_map(|((step, state), tracker)| {
            let is_out = step.change > 0;
            let last = if is_out { changes.last(true) } else { changes.last(false).max(Some(since)) };
            let wait = last.map_or(0, |last| (last + millis(step.cooldown) - now).max(0));
            Some((step.change, wait, tracker.describe(state.sustained?, &self.values)))
        });
        let chosen = due.max_by_key(|(change, wait, _)| (*change > 0, *wait == 0, *change, -wait));
        let pending =
            steps().find(|((step, state), _)| step.change > 0 && state.holds).map(|((step, _), _)| step);
        let Some((change, wait, cause)) = chosen else { return self.nothing_due(policy, states, current) };
        let action = if change > 0 { "add" } else { "remove" };
        let reason = format!("{cause}: {action} {}", change.unsigned_abs());
        let mut decision = Decision::new(current, Some(current.saturating_add_signed(change)), reason);
        if let Some(step) = pending.filter(|_| change < 0) {
            decision.delay(
                current,
                "ScaleOutPending",
                &format!("no scale-in while `{}` is pending", step.when),
            );
        } else if wait > 0 {
            let left = duration::format(Duration::from_secs(wait.unsigned_abs().div_ceil(1_000)));
            decision.delay(current, "CoolingDown", &format!("the cool-down ends in {left}"));
        }
        clamp(policy, &mut decision);
        decision
    }

    fn nothing_due(&self, policy: &Policy, states: &[Evaluation], current: u32) -> Decision {
        let clauses = || policy.step.iter().flat_map(|step| step.when.clauses());
        let mut any_known = false;
        let values = self.signals.iter().zip(&self.values).filter_map(|(signal, value)| {
            let unit = clauses().find(|clause| clause.signal == *signal)?.unit;
            any_known |= value.is_some();
            Some(format!(
                "{signal} is {}",
                value.as_ref().map_or("unknown".to_owned(), |value| unit.show(value))
            ))
        });
        let values = values.collect::<Vec<_>>().join(", ");
        match policy.step.iter().zip(states).find(|(_, state)| state.holds) {
            _ if !any_known => Decision::inactive(current, "FailedGetPodsMetric", values),
            Some((step, _)) => Decision::new(
                current,
                Some(current),
                format!("{values}: `{}` has not held long enough", step.when),
            ),
            None => Decision::new(current, Some(current), format!("{values}: no rule applies")),
        }
    }
}
