//! Runs a list of commands and reports the time and result of each.
//!
//! A failed stage does not stop the later ones, so one run shows everything that is wrong. At the time limit the
//! running stage is killed and the rest is not run.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::run::{self, Ended, Failure};

#[derive(Clone, Copy)]
pub(crate) struct Stage {
    pub(crate) name: &'static str,
    /// The command, as typed to run the stage alone. Split at whitespace; no shell is involved.
    pub(crate) line: &'static str,
}

enum Verdict {
    Passed,
    Failed(String),
    NotRun,
}

struct Row {
    name: &'static str,
    took: Duration,
    verdict: Verdict,
}

/// Runs `list` in order, within `limit` in total, and calls `before` ahead of each stage.
pub(crate) fn run(list: &[Stage], limit: Duration, before: impl FnMut(&Stage)) -> Result<(), Failure> {
    let rows = stages(list, run::now() + limit, before);
    println!("\n{}\n{}", table(&rows), closing(&rows));
    judge(&rows)
}

fn stages(list: &[Stage], deadline: Instant, mut before: impl FnMut(&Stage)) -> Vec<Row> {
    list.iter()
        .map(|stage| {
            if run::now() >= deadline {
                return Row { name: stage.name, took: Duration::ZERO, verdict: Verdict::NotRun };
            }
            before(stage);
            println!("\n== {}: {}", stage.name, stage.line);
            let started = run::now();
            let verdict = verdict(run::watched(&mut command(stage.line), deadline));
            let took = started.elapsed();
            println!("== {}: {:.1} s", stage.name, took.as_secs_f64());
            Row { name: stage.name, took, verdict }
        })
        .collect()
}

fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    match words.next() {
        Some("cargo") => run::cargo(words),
        program => {
            let mut command = run::command(program.unwrap_or_default());
            command.args(words);
            command
        }
    }
}

fn verdict(ended: Result<Ended, Failure>) -> Verdict {
    match ended {
        Ok(Ended::Exited(status)) if status.success() => Verdict::Passed,
        Ok(Ended::Exited(status)) => Verdict::Failed(status.to_string()),
        Ok(Ended::Killed) => Verdict::Failed("killed at the time limit of the whole run".to_owned()),
        Err(failure) => Verdict::Failed(failure.message),
    }
}

fn table(rows: &[Row]) -> String {
    let mut text = format!("{:<10} {:>8}  result\n", "stage", "seconds");
    for Row { name, took, verdict } in rows {
        let verdict = match verdict {
            Verdict::Passed => "ok",
            Verdict::Failed(why) => &format!("FAILED: {why}"),
            Verdict::NotRun => "not run",
        };
        text.push_str(&format!("{name:<10} {:>8.1}  {verdict}\n", took.as_secs_f64()));
    }
    let total: Duration = rows.iter().map(|row| row.took).sum();
    text.push_str(&format!("{:<10} {:>8.1}", "all", total.as_secs_f64()));
    text
}

/// The line that machines look for at the end of a run.
fn closing(rows: &[Row]) -> String {
    let passed = rows.iter().filter(|row| matches!(row.verdict, Verdict::Passed)).count();
    format!("stages: {passed} passed, {} failed", rows.len() - passed)
}

fn judge(rows: &[Row]) -> Result<(), Failure> {
    let red: Vec<_> =
        rows.iter().filter(|row| !matches!(row.verdict, Verdict::Passed)).map(|row| row.name).collect();
    if red.is_empty() { Ok(()) } else { Err(Failure::new(format!("not green: {}", red.join(", ")))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_secs(60);

    #[test]
    fn a_red_stage_does_not_hide_the_next_one() {
        let list = [Stage { name: "red", line: "false" }, Stage { name: "green", line: "true" }];
        let rows = stages(&list, run::now() + SHORT, |_| ());
        assert!(matches!(rows[0].verdict, Verdict::Failed(_)));
        assert!(matches!(rows[1].verdict, Verdict::Passed));
        assert_eq!(judge(&rows).unwrap_err(), Failure::new("not green: red"));
        assert_eq!(closing(&rows), "stages: 1 passed, 1 failed");
    }

    #[test]
    fn at_the_hard_stop_the_running_stage_dies_and_the_rest_is_not_run() {
        let list = [Stage { name: "stuck", line: "sleep 600" }, Stage { name: "late", line: "true" }];
        let rows = stages(&list, run::now() + Duration::from_millis(200), |_| ());
        let text = table(&rows);
        assert!(text.contains("FAILED: killed") && text.contains("not run"), "{text}");
        assert_eq!(judge(&rows).unwrap_err().message, "not green: stuck, late");
    }

    #[test]
    fn a_missing_program_is_a_red_stage_not_a_crash() {
        let list = [Stage { name: "gone", line: "target/debug/no-such-program" }];
        let rows = stages(&list, run::now() + SHORT, |_| ());
        assert!(table(&rows).contains("cannot run"));
    }
}
