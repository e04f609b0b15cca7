//! Validates an autoscaling policy. The bounds on windows and periods are Kubernetes'.

use std::time::Duration;

use super::history::SEASONS_MAX;
use super::policy::{BASELINE_RATIO, Behavior, INSTANCES_MAX, Policy, RULES_MAX, Step, TargetKind};
use crate::degradation::Condition;
use crate::degradation::condition::{Clause, Op, Value};
use crate::duration::period::DAY;

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Default)]
struct Problems(Vec<String>);

impl Problems {
    fn require(&mut self, holds: bool, key: &str, message: &str) {
        if !holds {
            self.0.push(format!("{key}: {message}"));
        }
    }
}

impl Policy {
    /// Validates the policy. Returns one `key: message`, with a fix, per problem.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Problems::default();
        problems.require(self.min >= 1, "min", "use 1 or more; a group without instances has no metrics");
        let range = format!("use {} (min) to {INSTANCES_MAX}; got {}", self.min, self.max);
        problems.require((self.min..=INSTANCES_MAX).contains(&self.max), "max", &range);
        problems.require(self.drain <= HOUR, "drain", "use at most 1h");
        let example = r#"add a target, step or advice rule, or start from preset = "cpu-70""#;
        problems.require(self.scales() || !self.advice.is_empty(), "target", example);
        let both = "use targets or steps, not both; `target = []` removes a preset's targets";
        problems.require(self.target.is_empty() || self.step.is_empty(), "step", both);
        for (key, count) in
            [("target", self.target.len()), ("step", self.step.len()), ("advice", self.advice.len())]
        {
            problems.require(count <= RULES_MAX, key, &format!("use at most {RULES_MAX} rules"));
        }
        self.check_targets(&mut problems);
        self.check_steps(&mut problems);
        for (i, rule) in self.advice.iter().enumerate() {
            check_condition(&rule.when, &format!("advice[{i}].when"), &mut problems);
            problems.require(
                is_name(&rule.action),
                &format!("advice[{i}].action"),
                "use a name such as split-shard",
            );
            problems.require(!rule.text.is_empty(), &format!("advice[{i}].text"), "say what to do");
        }
        problems.0
    }

    fn check_targets(&self, problems: &mut Problems) {
        for (i, target) in self.target.iter().enumerate() {
            problems.require(
                is_name(&target.metric),
                &format!("target[{i}].metric"),
                "use a name such as cpu",
            );
            let (range, message) = match target.kind {
                // Above 1 is valid: an instance may use more than it has reserved.
                TargetKind::Utilization => (0.01..=5.0, "use a share from 0.01 to 5, such as 0.7 for 70 %"),
                _ => (0.001..=1e12, "use a number from 0.001 to 1e12"),
            };
            problems.require(range.contains(&target.value), &format!("target[{i}].value"), message);
        }
        let needs_target = "remove this key: it applies only to targets";
        for (key, behavior) in [("scale_out", &self.scale_out), ("scale_in", &self.scale_in)] {
            problems.require(behavior.is_default() || !self.target.is_empty(), key, needs_target);
            check_behavior(behavior, key, problems);
        }
        let Some(forecast) = &self.forecast else { return };
        problems.require(!self.target.is_empty(), "forecast", needs_target);
        let seasons = Duration::from_secs(60)..=7 * DAY;
        problems.require(seasons.contains(&forecast.season), "forecast.season", "use 1m to 7d");
        let count = format!("use 1 to {SEASONS_MAX}");
        problems.require((1..=SEASONS_MAX).contains(&forecast.seasons), "forecast.seasons", &count);
        problems.require(
            forecast.lead <= forecast.season / 2,
            "forecast.lead",
            "use at most half the season",
        );
    }

    fn check_steps(&self, problems: &mut Problems) {
        for (i, step) in self.step.iter().enumerate() {
            let key = format!("step[{i}].when");
            check_condition(&step.when, &key, problems);
            let is_valid = (1..=INSTANCES_MAX).contains(&step.change.unsigned_abs());
            problems.require(
                is_valid,
                &format!("step[{i}].change"),
                "use a number such as 2 to add or -1 to remove",
            );
            problems.require(step.cooldown <= DAY, &format!("step[{i}].cooldown"), "use at most 24h");
            if let Some((out, in_)) = self.overlap(step) {
                let message = format!("leave a gap between `{in_}` and `{out}`, or the group will flap");
                problems.require(false, &key, &message);
            }
        }
    }

    /// A scale-out clause whose threshold is not above one of `step`'s scale-in thresholds.
    fn overlap<'a>(&'a self, step: &'a Step) -> Option<(&'a Clause, &'a Clause)> {
        let below = step
            .when
            .clauses()
            .filter(|clause| step.change < 0 && matches!(clause.op, Op::Below | Op::AtMost));
        // A clause joined to another by `and` does not scale out by itself.
        let alone = self.step.iter().filter(|step| step.change > 0).flat_map(|step| &step.when.any);
        let above =
            alone.filter(|all| all.len() == 1).flatten().filter(|c| matches!(c.op, Op::Above | Op::AtLeast));
        below.flat_map(|in_| above.clone().map(move |out| (out, in_))).find(|(out, in_)| {
            out.signal == in_.signal
                && matches!((&out.value, &in_.value), (Value::Number(a), Value::Number(b)) if a <= b)
        })
    }
}

fn check_behavior(behavior: &Behavior, key: &str, problems: &mut Problems) {
    problems.require(behavior.window <= Some(HOUR), &format!("{key}.window"), "use at most 1h");
    let is_share = behavior.tolerance.is_none_or(|tolerance| (0.0..1.0).contains(&tolerance));
    problems.require(is_share, &format!("{key}.tolerance"), "use a share below 1, such as 0.1");
    let count = format!("use at most {RULES_MAX} limits");
    problems.require(behavior.limits.len() <= RULES_MAX, &format!("{key}.limits"), &count);
    for (i, limit) in behavior.limits.iter().enumerate() {
        let has_one = matches!((limit.instances, limit.percent), (Some(1..), None) | (None, Some(1..)));
        problems.require(
            has_one,
            &format!("{key}.limits[{i}]"),
            "set either instances or percent, to 1 or more",
        );
        let periods = Duration::from_secs(1)..=HOUR / 2;
        problems.require(
            periods.contains(&limit.period),
            &format!("{key}.limits[{i}].period"),
            "use 1s to 30m",
        );
    }
}

fn check_condition(condition: &Condition, key: &str, problems: &mut Problems) {
    for clause in condition.clauses() {
        let Clause { signal, value, .. } = clause;
        let is_known = signal.of.is_some() == (signal.what == BASELINE_RATIO);
        let unknown = format!("use a metric's name or {BASELINE_RATIO}(NAME); got {signal}");
        problems.require(is_known, key, &unknown);
        problems.require(matches!(value, Value::Number(_)), key, &format!("compare {signal} with a number"));
    }
}

fn is_name(name: &str) -> bool {
    (1..=64).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}
