//! Runs every scenario and every negative control, with one row for each.
//!
//! A scenario's row passes when its targets are met. A control's row passes only when the drill **fails** for
//! the right reason: one of the targets that the control should break must FAIL. Otherwise the drill would
//! not detect that bug, and its passing runs prove nothing.

use std::sync::Arc;

use seawall_policy::Clock;
use serde::Serialize;

use super::verdict::Verdict;
use super::{Control, DrillError, NegativeControl, Options, Report, Scenario};
use crate::table::{aligned, label, row};

/// The results of all scenarios and controls.
#[derive(Debug, Clone, Serialize)]
pub struct Matrix {
    /// In the order they ran.
    pub rows: Vec<Row>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Row {
    pub scenario: &'static str,
    /// The negative control, if any.
    pub control: Option<String>,
    /// Whether the run ended as expected, which for a control means that the drill failed.
    pub verdict: Verdict,
    /// The reason for the verdict.
    pub detail: String,
    /// The measurements; `None` if the drill could not run.
    pub report: Option<Report>,
}

/// Runs everything in sequence, ignoring `options.without` and `options.failpoint`. That takes hours, so each row is
/// printed to standard error when it ends.
#[must_use]
pub fn run(options: &Options, clock: &Arc<dyn Clock>) -> Matrix {
    run_all(super::list(), options, |scenario, options| scenario.run(options, clock.clone()))
}

fn run_all(
    scenarios: &'static [Scenario],
    options: &Options,
    mut run: impl FnMut(&Scenario, &Options) -> Result<Report, DrillError>,
) -> Matrix {
    let mut rows = Vec::new();
    for scenario in scenarios {
        let upgrade_from = options.upgrade_from.clone().filter(|_| scenario.upgrades_a_cluster());
        let plain = Options { without: Vec::new(), failpoint: None, upgrade_from, ..options.clone() };
        let result = run(scenario, &plain);
        rows.push(Row::new(scenario, None, result).announce());
        for control in scenario.controls {
            let mut broken = plain.clone();
            match control.control {
                Control::Without(mechanism) => broken.without.push(mechanism),
                Control::Failpoint(name) => broken.failpoint = Some(name.to_owned()),
            }
            let result = run(scenario, &broken);
            rows.push(Row::new(scenario, Some(control), result).announce());
        }
    }
    Matrix { rows }
}

impl Row {
    fn new(
        scenario: &Scenario,
        control: Option<&NegativeControl>,
        result: Result<Report, DrillError>,
    ) -> Row {
        let (verdict, detail) = match (&result, control) {
            (Err(error), _) => (Verdict::NotMeasured, chain(error)),
            (Ok(report), None) => (report.verdict, missed_targets(report)),
            (Ok(report), Some(control)) => judge_control(control, report),
        };
        let control = control.map(|c| c.control.to_string());
        Row { scenario: scenario.name, control, verdict, detail, report: result.ok() }
    }

    fn announce(self) -> Row {
        let control = self.control.as_ref().map_or_else(String::new, |control| format!(" {control}"));
        let detail = first_and_last_line(&self.detail);
        super::progress::show("matrix", &format!("{}{control}: {}, {detail}", self.scenario, self.verdict));
        self
    }
}

/// Evaluates a negative control: it passes if a target that it should break failed.
#[must_use]
pub fn judge_control(control: &NegativeControl, report: &Report) -> (Verdict, String) {
    let verdicts = || control.breaks.iter().map(|target| (label(target), report.verdict_of(target)));
    if let Some((target, _)) = verdicts().find(|(_, verdict)| *verdict == Verdict::Fail) {
        return (Verdict::Pass, format!("failed as expected: {target}"));
    }
    if let Some((target, _)) = verdicts().find(|(_, verdict)| *verdict == Verdict::NotMeasured) {
        return (Verdict::NotMeasured, format!("{target} was not measured"));
    }
    (Verdict::Fail, format!("passed unexpectedly: the drill does not detect {}", control.control))
}

fn missed_targets(report: &Report) -> String {
    let missed = report.measures.iter().filter(|m| m.verdict.is_some_and(|v| v != Verdict::Pass));
    let missed: Vec<String> =
        missed.map(|m| format!("{} {}", label(&m.name), m.worst.with_unit(label(&m.unit)))).collect();
    if missed.is_empty() { "all targets met".to_owned() } else { missed.join("; ") }
}

pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Joins the first and last line. In a process's stderr, the last line usually has the cause of its exit.
pub(super) fn first_and_last_line(text: &str) -> String {
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    let first = lines.next().unwrap_or_default().to_owned();
    lines.next_back().map_or(first.clone(), |last| format!("{first} {}", last.trim()))
}

impl Matrix {
    /// The worst verdict of all rows.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        Verdict::worst_of(self.rows.iter().map(|row| row.verdict))
    }

    /// Formats the matrix for a terminal, one line per row.
    #[must_use]
    pub fn table(&self) -> String {
        let mut rows = vec![row(["drill", "control", "verdict", ""])];
        rows.extend(self.rows.iter().map(|r| {
            let control = r.control.as_deref().unwrap_or("-");
            row([r.scenario, control, &r.verdict.to_string(), &first_and_last_line(&r.detail)])
        }));
        aligned(&rows)
    }

    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Mechanism, Repeat, Value, find, list};
    use super::*;

    /// A report in which every target measured 0, except `failing`, which measured `value`.
    fn report(scenario: &Scenario, options: &Options, failing: &str, value: Value) -> Report {
        let mut repeat = Repeat::new(options.seed);
        for target in scenario.targets {
            repeat.record(target.name, Value::Measured(0.0));
        }
        repeat.record(failing, value);
        Report::new(scenario, options, vec![repeat])
    }

    fn options() -> Options {
        let failpoint = Some("ignored".to_owned());
        Options { without: vec![Mechanism::Retry], failpoint, ..crate::scenario::tests::options() }
    }

    #[test]
    fn matrix_passes_when_scenarios_pass_and_controls_fail() {
        let mut ran = Vec::new();
        let matrix = run_all(list(), &options(), |scenario, options| {
            ran.push((scenario.name, options.without.clone(), options.failpoint.clone()));
            let broken = scenario.controls.iter().find(|c| match c.control {
                Control::Without(m) => options.without.contains(&m),
                Control::Failpoint(name) => options.failpoint.as_deref() == Some(name),
            });
            let failing = broken.map_or("nothing", |c| c.breaks[0]);
            Ok(report(scenario, options, failing, Value::Never))
        });
        assert_eq!(matrix.verdict(), Verdict::Pass, "{}", matrix.table());
        assert_eq!(matrix.rows.len(), list().iter().map(|s| 1 + s.controls.len()).sum::<usize>());
        assert_eq!(ran[0], ("links-process-kill", vec![], None), "the first run has no control");
    }

    #[test]
    fn earlier_release_goes_only_to_the_drill_that_upgrades() {
        let options = Options { upgrade_from: Some("/old/seawall".into()), ..options() };
        let matrix =
            run_all(list(), &options, |s, o| s.check(o).map(|()| report(s, o, "nothing", Value::Never)));
        for row in matrix.rows {
            let has_release = row.report.unwrap().command.ends_with("--upgrade-from /old/seawall");
            assert_eq!(has_release, row.scenario == "cluster-lifecycle", "{}", row.scenario);
        }
    }

    #[test]
    fn undetected_control_fails_the_matrix() {
        let matrix = run_all(list(), &options(), |s, o| Ok(report(s, o, "nothing", Value::Measured(0.0))));
        let is_undetected = |row: &&Row| row.verdict == Verdict::Fail;
        assert!(matrix.rows.iter().filter(is_undetected).all(|row| row.control.is_some()));
        assert_eq!(matrix.verdict(), Verdict::Fail);
        assert!(matrix.table().contains("passed unexpectedly"));
    }

    #[test]
    fn failure_of_another_target_does_not_count() {
        let scenario = find("links-process-kill").unwrap();
        let control = &scenario.controls[0];
        let rto = scenario.targets.iter().find(|t| t.name == "recovery (RTO)").unwrap();
        let slow = report(scenario, &options(), rto.name, Value::Never);
        assert_eq!(slow.verdict, Verdict::Fail);
        assert_eq!(judge_control(control, &slow).0, Verdict::Fail);
    }

    #[test]
    fn control_with_unmeasured_target_is_not_measured() {
        let scenario = find("links-kill-moments").unwrap();
        let control = &scenario.controls[0];
        let unmeasured = report(scenario, &options(), control.breaks[0], Value::NotMeasured("no".to_owned()));
        assert_eq!(judge_control(control, &unmeasured).0, Verdict::NotMeasured);
    }

    #[test]
    fn row_detail_keeps_first_and_last_line() {
        assert_eq!(
            first_and_last_line("links-1 exited; end of its stderr:\n  trace\nport taken\n\n"),
            "links-1 exited; end of its stderr: port taken"
        );
        assert_eq!(first_and_last_line("all targets met"), "all targets met");
    }

    #[test]
    fn drill_that_cannot_run_is_not_measured() {
        let matrix = run_all(list(), &options(), |_, _| Err(DrillError::Usage("no binary".to_owned())));
        assert_eq!(matrix.verdict(), Verdict::NotMeasured);
        assert_eq!(matrix.verdict().exit_code(), 1);
        assert!(matrix.table().contains("no binary"));
    }
}
