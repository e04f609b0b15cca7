//! The report of a drill: each measurement next to its target, as a table or as JSON.

use std::collections::BTreeMap;

use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::verdict::{Measure, Value, Verdict, judge};
use super::{Options, Scenario};
use crate::check::ledger::Verification;
use crate::load;
use crate::table::{aligned, label, number, row};

/// One run of a scenario.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repeat {
    /// The seed that reproduces this run.
    pub seed: u64,
    /// Measurements by target name.
    pub values: BTreeMap<String, Value>,
    pub events: Vec<Event>,
    pub load: Option<load::Report>,
    #[serde(rename = "ledger")]
    pub verification: Option<Verification>,
}

/// An entry in a run's timeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Seconds since the start of the load; for `chaos`, since the start of the drill.
    pub at_s: f64,
    #[serde(rename = "what")]
    pub description: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    pub scenario: String,
    /// A one-line description of the failure.
    pub title: String,
    /// The guarantee under test.
    #[serde(rename = "row")]
    pub promise: String,
    /// The worst verdict of all targets.
    pub verdict: Verdict,
    /// One for each target.
    pub measures: Vec<Measure>,
    /// Every run, in order.
    pub repeats: Vec<Repeat>,
    /// The command that reproduces the run.
    pub command: String,
}

impl Repeat {
    #[must_use]
    pub fn new(seed: u64) -> Repeat {
        Repeat { seed, values: BTreeMap::new(), events: Vec::new(), load: None, verification: None }
    }

    pub fn record(&mut self, target: &str, value: Value) {
        self.values.insert(target.to_owned(), value);
    }

    /// Appends to the timeline of a run whose load began at `started`.
    pub(super) fn add_events(&mut self, started: Mono, events: impl IntoIterator<Item = (Mono, String)>) {
        for (at, description) in events {
            self.events.push(Event { at_s: at.since(started).as_secs_f64(), description });
        }
    }
}

impl Report {
    #[must_use]
    pub fn new(scenario: &Scenario, options: &Options, repeats: Vec<Repeat>) -> Report {
        let measures = judge(scenario.targets, &repeats);
        Report {
            scenario: scenario.name.to_owned(),
            title: scenario.title.to_owned(),
            promise: scenario.promise.to_owned(),
            verdict: Verdict::worst_of(measures.iter().filter_map(|m| m.verdict)),
            measures,
            repeats,
            command: command(scenario, options),
        }
    }

    /// The verdict of one target; NOT MEASURED when there is no such target.
    #[must_use]
    pub fn verdict_of(&self, target: &str) -> Verdict {
        self.measures
            .iter()
            .find(|m| m.name == target)
            .and_then(|m| m.verdict)
            .unwrap_or(Verdict::NotMeasured)
    }

    /// Formats the report for a terminal.
    #[must_use]
    pub fn table(&self) -> String {
        let mut text = format!("{}: {}\n  {}\n\n", self.scenario, self.title, self.promise);
        let mut rows = vec![row(["measure", "measured", "target", "verdict", "repeats"])];
        for m in &self.measures {
            let repeats: Vec<String> = m.repeats.iter().map(Value::to_string).collect();
            let unit = label(&m.unit);
            rows.push(vec![
                label(&m.name).to_owned(),
                m.worst.with_unit(unit),
                m.at_most.map_or_else(|| "-".to_owned(), |bound| format!("at most {} {unit}", number(bound))),
                m.verdict.map_or_else(|| "-".to_owned(), |verdict| verdict.to_string()),
                repeats.join(", "),
            ]);
        }
        text.push_str(&aligned(&rows));
        text.push('\n');
        for (number, repeat) in self.repeats.iter().enumerate() {
            text.push_str(&repeat.notes(number + 1));
        }
        text.push_str(&format!("  {}: repeat with: {}\n", self.verdict, self.command));
        text
    }

    #[must_use]
    pub fn json(&self) -> String {
        // Keys are strings and numbers are finite, so this cannot fail.
        serde_json::to_string_pretty(self).unwrap_or_default()
    }
}

impl Repeat {
    /// Details that the table omits.
    fn notes(&self, number: usize) -> String {
        let mut lines = Vec::new();
        for (target, value) in &self.values {
            if let Value::NotMeasured(reason) = value {
                lines.push(format!("{} not measured: {reason}", label(target)));
            }
        }
        if let Some(load) = &self.load {
            lines.push(format!(
                "{} of {} requests ok, p99 {:.1} ms",
                load.ok, load.planned, load.latency.p99_ms
            ));
            for operation in &load.operations {
                for (kind, n) in &operation.errors {
                    lines.push(format!("{}: {}: {n}", operation.name, label(kind)));
                }
            }
        }
        if let Some(verification) = &self.verification {
            lines.push(format!(
                "{} writes attempted, {} acknowledged, {} found, {} unknown",
                verification.attempted, verification.acknowledged, verification.found, verification.unknown
            ));
            lines.extend(verification.examples.iter().cloned());
        }
        lines
            .extend(self.events.iter().map(|event| format!("at {:.2} s: {}", event.at_s, event.description)));
        let mut text = format!("  repeat {number}, seed {}\n", self.seed);
        for line in lines {
            text.push_str(&format!("    {line}\n"));
        }
        text.push('\n');
        text
    }
}

fn command(scenario: &Scenario, options: &Options) -> String {
    let mut command = format!("seawall drill run {} --seed {}", scenario.name, options.seed);
    if options.quick {
        command.push_str(" --quick");
    }
    for mechanism in &options.without {
        command.push_str(&format!(" --without {mechanism}"));
    }
    if let Some(failpoint) = &options.failpoint {
        command.push_str(&format!(" --failpoint {failpoint}"));
    }
    if let Some(kills) = options.kills {
        command.push_str(&format!(" --kills {kills}"));
    }
    if let Some(duration) = options.duration {
        command.push_str(&format!(" --for {}", seawall_policy::duration::format(duration)));
    }
    if let Some(release) = &options.upgrade_from {
        command.push_str(&format!(" --upgrade-from {}", release.display()));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::tests::options;
    use crate::scenario::{Mechanism, find};

    #[test]
    fn only_a_number_has_a_unit() {
        let values = [Value::Measured(4.0), Value::Never, Value::NotMeasured("no load".to_owned())];
        assert_eq!(values.map(|value| value.with_unit("s")), ["4 s", "never", "?"]);
    }

    #[test]
    fn table_shows_measured_value_target_and_verdict() {
        let scenario = find("links-process-kill").unwrap();
        let options = Options { seed: 7, without: vec![Mechanism::Retry], ..options() };
        let mut repeat = Repeat::new(7);
        for target in scenario.targets {
            repeat.record(target.name, Value::Measured(0.0));
        }
        repeat.record("client errors, GET", Value::Measured(4.0));
        let report = Report::new(scenario, &options, vec![repeat]);
        let table = report.table();
        let line = table.lines().find(|line| line.contains("client errors, GET")).unwrap();
        let words: Vec<&str> = line.split("  ").map(str::trim).filter(|w| !w.is_empty()).collect();
        assert_eq!(words, ["client errors, GET", "4 requests", "at most 0 requests", "FAIL", "4"]);
        assert!(table.contains(
            "FAIL: repeat with: seawall drill run links-process-kill --seed 7 --quick --without retry"
        ));
        assert_eq!(report.verdict, Verdict::Fail);
        let read: Report = serde_json::from_str(&report.json()).unwrap();
        assert_eq!(read.measures, report.measures);
    }
}
