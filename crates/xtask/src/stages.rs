//! Runs a list of commands and reports the time and result of each.
//!
//! A failed stage does not stop the later ones, so one run shows everything that is wrong. At the time limit the
//! running stage is killed and the rest is not run.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::run::{self, Failure, Termination};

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

struct StageResult {
    name: &'static str,
    elapsed: Duration,
    verdict: Verdict,
}

/// Times the stages of a command that runs them itself.
#[derive(Default)]
pub(crate) struct Report(Vec<StageResult>);

impl Report {
    pub(crate) fn time(
        &mut self,
        name: &'static str,
        stage: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let started = run::now();
        let outcome = stage();
        let verdict = match &outcome {
            Ok(()) => Verdict::Passed,
            Err(failure) => Verdict::Failed(failure.message.clone()),
        };
        self.0.push(StageResult { name, elapsed: started.elapsed(), verdict });
        outcome
    }

    pub(crate) fn table(&self) -> String {
        table(&self.0)
    }
}

/// Runs `list` in order, within `limit` in total, and calls `before` with each stage's command before it starts.
pub(crate) fn run(
    list: &[Stage],
    limit: Duration,
    before: impl FnMut(&Stage, &mut Command),
) -> Result<(), Failure> {
    let results = run_stages(list, run::now() + limit, before);
    println!("\n{}\n{}", table(&results), summary_line(&results));
    check_results(&results)
}

fn run_stages(
    list: &[Stage],
    deadline: Instant,
    mut before: impl FnMut(&Stage, &mut Command),
) -> Vec<StageResult> {
    list.iter()
        .map(|stage| {
            if run::now() >= deadline {
                return StageResult { name: stage.name, elapsed: Duration::ZERO, verdict: Verdict::NotRun };
            }
            let mut command = command(stage.line);
            before(stage, &mut command);
            println!("\n== {}: {}", stage.name, stage.line);
            let started = run::now();
            let verdict = verdict(run::with_deadline(&mut command, deadline));
            let elapsed = started.elapsed();
            println!("== {}: {:.1} s", stage.name, elapsed.as_secs_f64());
            StageResult { name: stage.name, elapsed, verdict }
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

fn verdict(termination: Result<Termination, Failure>) -> Verdict {
    match termination {
        Ok(Termination::Exited(status)) if status.success() => Verdict::Passed,
        Ok(Termination::Exited(status)) => Verdict::Failed(status.to_string()),
        Ok(Termination::Killed) => Verdict::Failed("killed at the time limit of the whole run".to_owned()),
        Err(failure) => Verdict::Failed(failure.message),
    }
}

fn table(results: &[StageResult]) -> String {
    let mut text = format!("{:<10} {:>8}  result\n", "stage", "seconds");
    for StageResult { name, elapsed, verdict } in results {
        let verdict = match verdict {
            Verdict::Passed => "ok",
            Verdict::Failed(reason) => &format!("FAILED: {reason}"),
            Verdict::NotRun => "not run",
        };
        text.push_str(&format!("{name:<10} {:>8.1}  {verdict}\n", elapsed.as_secs_f64()));
    }
    let total: Duration = results.iter().map(|result| result.elapsed).sum();
    text.push_str(&format!("{:<10} {:>8.1}", "all", total.as_secs_f64()));
    text
}

/// The last line of a run, which CI tools parse.
fn summary_line(results: &[StageResult]) -> String {
    let passed = results.iter().filter(|result| matches!(result.verdict, Verdict::Passed)).count();
    format!("stages: {passed} passed, {} failed", results.len() - passed)
}

fn check_results(results: &[StageResult]) -> Result<(), Failure> {
    let failed = results.iter().filter(|result| !matches!(result.verdict, Verdict::Passed));
    let failed: Vec<_> = failed.map(|result| result.name).collect();
    if failed.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(format!("stages not passed: {}", failed.join(", "))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn failed_stage_does_not_stop_later_stages() {
        let list = [Stage { name: "red", line: "false" }, Stage { name: "green", line: "true" }];
        let results = run_stages(&list, run::now() + TIMEOUT, |_, _| ());
        assert!(matches!(results[0].verdict, Verdict::Failed(_)));
        assert!(matches!(results[1].verdict, Verdict::Passed));
        assert_eq!(check_results(&results).unwrap_err(), Failure::new("stages not passed: red"));
        assert_eq!(summary_line(&results), "stages: 1 passed, 1 failed");
    }

    #[test]
    fn time_limit_kills_stage_and_skips_rest() {
        let list = [Stage { name: "stuck", line: "sleep 600" }, Stage { name: "late", line: "true" }];
        let results = run_stages(&list, run::now() + Duration::from_millis(200), |_, _| ());
        let text = table(&results);
        assert!(text.contains("FAILED: killed") && text.contains("not run"), "{text}");
        assert_eq!(check_results(&results).unwrap_err().message, "stages not passed: stuck, late");
    }

    #[test]
    fn missing_program_fails_stage_without_crashing() {
        let list = [Stage { name: "gone", line: "target/debug/no-such-program" }];
        let results = run_stages(&list, run::now() + TIMEOUT, |_, _| ());
        assert!(table(&results).contains("cannot run"));
    }
}
