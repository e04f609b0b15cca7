//! Autoscaling policies. Expected counts are worked out by hand from Kubernetes' algorithm.

mod properties;
mod steps;
mod targets;

use seawall_policy::autoscale::{self, Core, Decision, Observation, Policy, Reading};
use seawall_policy::file;

use crate::{assert_contains, at};

fn policy(text: &str) -> Policy {
    let loaded = file::parse(&format!("[policy.autoscale.test]\n{text}"), "test.toml");
    loaded.expect("the policy is valid").set.get("test").expect("it is defined")
}

/// A group whose instances all report the same values.
fn group(replicas: u32, metrics: &[(&str, f64)]) -> Observation {
    let add = |group: Observation, (name, value): &(&str, f64)| {
        group.with(name, Reading::uniform(*value, replicas))
    };
    metrics.iter().fold(Observation::new(replicas), add)
}

/// A core that is stepped every 15 s, and whose decisions are applied at once.
struct Run {
    core: Core,
    second: u64,
    replicas: u32,
    last: Option<Decision>,
}

impl Run {
    fn new(text: &str, replicas: u32) -> Run {
        Run { core: Core::new(&policy(text)), second: 0, replicas, last: None }
    }

    /// Steps until just before `second`. Returns the time and the new count of each change.
    fn until(&mut self, second: u64, observe: impl Fn(u32) -> Observation) -> Vec<(u64, u32)> {
        let mut changes = Vec::new();
        while self.second < second {
            let decision = self.core.step(at(self.second), &observe(self.replicas));
            if decision.is_change() {
                self.core.record_change(at(self.second), self.replicas, decision.desired);
                changes.push((self.second, decision.desired));
            }
            (self.second, self.replicas, self.last) = (self.second + 15, decision.desired, Some(decision));
        }
        changes
    }

    fn last(&self) -> &Decision {
        self.last.as_ref().expect("a step has run")
    }
}

#[test]
fn presets_are_valid_and_use_documented_metrics() {
    for name in autoscale::PRESETS {
        let preset = autoscale::preset(name).unwrap_or_else(|| panic!("{name} does not parse"));
        assert_eq!(preset.check(), Vec::<String>::new(), "{name}");
        assert_eq!(preset.scales(), !name.ends_with("-advice"), "{name}");
        for metric in preset.metrics() {
            assert!(autoscale::METRICS.iter().any(|(known, _)| *known == metric), "{name}: {metric}");
        }
    }
}

#[test]
fn explanation_gives_the_numbers() {
    let explain = |name| autoscale::preset(name).unwrap().explain().join("\n");
    assert_contains(
        &explain("cpu-70"),
        &["100% per 15s or 4 instances per 15s, whichever is more", "for 5m"],
    );
    let summary = "Runs 100 to 1000 instances to keep cpu at 70% and queue_depth at 100 per instance.";
    assert_contains(&explain("cpu-and-queue"), &[summary, "for 1m, by at most 50% per 1m", "10% per 2m"]);
    assert_contains(&explain("gateway-connections"), &["80000 for 5m, it adds 2, at least 3m", "up to 5m"]);
}

#[test]
fn invalid_policies_name_the_key() {
    let step = |when: &str, change: i32| format!("{{ when = '{when}', change = {change}, cooldown = '1m' }}");
    let cpu = "preset = 'cpu-70'\n";
    for (text, expected) in [
        (String::new(), "test.target: add a target"),
        (format!("{cpu}min = 0"), "test.min: use 1 or more"),
        (format!("{cpu}min = 11"), "test.max: use 11 (min) to"),
        (format!("{cpu}step = [{}]", step("cpu > 1", 1)), "test.step: use targets or steps"),
        (format!("{cpu}scale_in.window = '2h'"), "scale_in.window: use at most 1h"),
        (format!("{cpu}scale_out.tolerance = nan"), "scale_out.tolerance: use a share"),
        (format!("{cpu}scale_in.limits = [{{ period = '1m' }}]"), "limits[0]: set either"),
        (format!("{cpu}forecast.lead = '13h'"), "forecast.lead: use at most half"),
        ("target = [{ metric = 'cpu', kind = 'utilization', value = 70 }]".to_owned(), "0.7 for 70 %"),
        (format!("step = [{}]\nforecast = {{}}", step("cpu > 1", 1)), "forecast: remove this key"),
        (format!("step = [{}]", step("cpu > 1", 0)), "step[0].change"),
        (format!("step = [{}]", step("p99(chat) > 1", 1)), "baseline_ratio(NAME); got p99(chat)"),
        (format!("step = [{}]", step("cpu == high", 1)), "compare cpu with a number"),
        (
            format!("step = [{}, {}]", step("cpu > 50%", 1), step("cpu < 60%", -1)),
            "step[1].when: leave a gap",
        ),
    ] {
        let problems = file::parse(&format!("[policy.autoscale.test]\n{text}"), "f").unwrap_err();
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert_contains(&problems[0].to_string(), &[expected]);
    }
}
