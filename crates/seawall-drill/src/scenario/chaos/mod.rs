//! Drill: overlapping faults and administrator's actions, drawn from a seed and judged by what the clients saw.
//!
//! A `schedule` comes from a `file` or a `draw`, and obeys the `rules`. `run` installs a `site`, starts the `workload`
//! and `observe`, and plays each `round` of `faults` and `actions`. The result is a `record`, which pure functions judge:
//! the workload's for the data, and `checks` for the service. `report` renders it, and `shrink` reduces a failure.
//! The `named` drills are written schedules with measures of their own.

mod actions;
mod checks;
mod controls;
mod draw;
mod drill;
mod faults;
mod file;
pub(super) mod interrupt;
pub(super) mod named;
mod observe;
mod record;
mod report;
mod round;
mod rules;
mod run;
mod schedule;
mod shrink;
pub(super) mod site;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall_policy::{Clock, Mono};

use self::record::Check;
pub use self::record::Run;
pub(super) use self::record::Span;
pub use self::schedule::{Schedule, Topology};
use super::{DrillError, Options, Repeat, Report, Scenario, Target, Value};

const EVENTS: Target = Target::informational("events played", "events", "without those skipped or repeated");
/// Violations of each check that a run's timeline lists. The HTML report has more.
const EXAMPLES_MAX: usize = 5;

const TARGETS: [Target; Check::ALL.len() + 1] = {
    let mut targets = [EVENTS; _];
    let mut index = 0;
    while index < Check::ALL.len() {
        let check = Check::ALL[index];
        targets[index] = Target::at_most(check.name(), 0.0, "violations", check.promise());
        index += 1;
    }
    targets
};

/// By itself, as in the matrix, it plays [`Schedule::default_for`]. [`play`] takes any schedules.
pub const SCENARIO: Scenario = Scenario {
    name: "chaos",
    title: "random faults and administrator's actions, up to three at a time",
    promise: "no acknowledged write is lost; everything serves within 60 s of the last repair; status reports every outage",
    targets: &TARGETS,
    controls: controls::CONTROLS,
    repeats: 1,
    run_repeat: |ctx| {
        Box::pin(async move {
            let schedule = Schedule::default_for(&ctx.options);
            run::run(&schedule, &ctx.options, &ctx.clock).map(|run| summarize(&run, true))
        })
    },
};

/// What to play, and which files to write.
#[derive(Debug, Default)]
pub struct Plan {
    pub schedules: Vec<Schedule>,
    /// Runs that were kept, and are reported with the new ones.
    pub earlier: Vec<Run>,
    /// The HTML report, which is rewritten after each run.
    pub report: Option<PathBuf>,
    /// Shrinks the first run that has a violation. The file always has the smallest schedule so far.
    pub shrink: Option<PathBuf>,
    /// Of several runs, only those that are not clean list their events. The HTML report always has all.
    pub is_brief: bool,
}

/// Rejects the options that do not apply to this drill.
pub fn check_options(options: &Options) -> Result<(), DrillError> {
    if options.kills.is_some() {
        return Err(DrillError::Usage("--kills does not apply to chaos".to_owned()));
    }
    SCENARIO.check(options)
}

/// Plays the schedules in turn, each as one repeat of the report. Blocks; must not be called from async code.
pub fn play(plan: Plan, options: &Options, clock: &Arc<dyn Clock>) -> Result<Report, DrillError> {
    check_options(options)?;
    let write_report =
        |runs: &[Run]| plan.report.iter().try_for_each(|path| write(path, &report::html(runs)));
    let mut runs = plan.earlier;
    write_report(&runs)?;

    for (index, schedule) in plan.schedules.iter().enumerate() {
        runs.push(match run::run(schedule, options, clock) {
            Ok(run) => run,
            // What keeps the first from starting, such as a missing program, would stop them all.
            Err(error) if index == 0 || matches!(error, DrillError::Interrupted) => return Err(error),
            Err(error) => run::not_started(schedule, &error),
        });
        write_report(&runs)?;
    }

    if let Some(path) = &plan.shrink {
        shrink_first_failure(&runs, path, options, clock)?;
    }

    let lists_all = !plan.is_brief || runs.len() == 1;
    let repeats = runs.iter().map(|run| summarize(run, lists_all || !run.findings.is_clean()));
    Ok(Report::new(&SCENARIO, options, repeats.collect()))
}

fn shrink_first_failure(
    runs: &[Run],
    path: &Path,
    options: &Options,
    clock: &Arc<dyn Clock>,
) -> Result<(), DrillError> {
    let Some((run, first)) = runs.iter().find_map(|run| Some((run, run.findings.violations.first()?))) else {
        progress("no run has a violation, so there is nothing to shrink");
        return Ok(());
    };
    let options = replay_options(run, options)?;
    let name = first.check.name();
    let save =
        |schedule: &Schedule| write(path, &format!("# Finds: {name}\n{}", run.schedule_file(schedule)));
    save(&run.schedule)?;

    let suspect = run.record.rounds.iter().rposition(|round| round.span.start <= first.at);
    let mut replays = 0;
    let smallest = shrink::shrink(&run.schedule, suspect, |candidate| {
        replays += 1;
        progress(&format!("shrinking: replay {replays} of at most {}", shrink::REPLAYS_MAX));
        let violations = run::run(candidate, &options, clock)?.findings.violations;
        let fails = violations.iter().any(|violation| violation.check == first.check);
        if fails {
            save(candidate)?;
        }
        Ok::<_, DrillError>(fails)
    })?;

    let file = path.display();
    match smallest {
        Some(smallest) => progress(&format!("{file} has the smallest schedule with {name}:\n{smallest}")),
        None => progress(&format!("no replay had {name}, so {file} has the whole schedule")),
    }
    Ok(())
}

/// Adds the run's failpoint. A binary runs as root, so only the command line may name one.
fn replay_options(run: &Run, options: &Options) -> Result<Options, DrillError> {
    let Some(origin) = &run.record.origin else { return Ok(options.clone()) };
    if let (Some(path), None) = (&origin.upgrade_from, &options.upgrade_from) {
        return Err(DrillError::Usage(format!(
            "the run upgraded from {path}; pass --upgrade-from to shrink it"
        )));
    }

    let failpoint = options.failpoint.clone().or_else(|| origin.failpoint.clone());
    let options = Options { failpoint, ..options.clone() };
    check_options(&options)?;
    Ok(options)
}

fn summarize(run: &Run, lists_events: bool) -> Repeat {
    let record = &run.record;
    let mut repeat = Repeat::new(record.seed);
    repeat.record(EVENTS.name, Value::Measured(report::played(run).count() as f64));

    let mut timeline = vec![(record.load.start, format!("the topology is {}", record.topology))];
    let flags = record.flags();
    if !flags.is_empty() {
        timeline.push((record.load.start, format!("played with{flags}")));
    }
    if lists_events {
        timeline.extend(record.events().map(|event| (event.span.start, event.to_string())));
    }
    for check in Check::ALL {
        repeat.record(check.name(), run.findings.value(check));
        for violation in
            run.findings.violations.iter().filter(|found| found.check == check).take(EXAMPLES_MAX)
        {
            timeline.push((violation.at, format!("{}: {}", check.name(), violation.description)));
        }
    }
    timeline
        .extend(run.logs.iter().map(|dir| (record.load.end, format!("the logs are in {}", dir.display()))));
    timeline.sort_by_key(|(at, _)| *at);
    // The violations' texts, the progress lines and the HTML report count from the drill's start too.
    repeat.add_events(Mono::default(), timeline);
    repeat
}

fn write(path: &Path, text: &str) -> Result<(), DrillError> {
    fs::write(path, text).map_err(|source| DrillError::Write { path: path.to_owned(), source })
}

fn progress(line: &str) {
    super::progress::show(SCENARIO.name, line);
}

#[cfg(test)]
mod tests {
    use super::record::Origin;
    use super::*;
    use crate::scenario::tests::options;

    #[test]
    fn replay_inherits_the_failpoint_but_no_binary() {
        let mut run = checks::tests::run("three-hosts", "{ action = 'erase' }");
        run.record.origin = Some(Origin { failpoint: Some("keep-comments".to_owned()), ..Origin::default() });
        assert_eq!(replay_options(&run, &options()).unwrap().failpoint.as_deref(), Some("keep-comments"));

        let file = run.schedule_file(&run.schedule);
        assert!(file.contains("--failpoint keep-comments"));
        assert_eq!(file.parse::<Schedule>().unwrap(), run.schedule);

        run.record.origin = Some(Origin { upgrade_from: Some("old".to_owned()), ..Origin::default() });
        assert!(replay_options(&run, &options()).unwrap_err().to_string().contains("pass --upgrade-from"));
    }

    #[test]
    fn summary_has_the_times_of_the_record() {
        let mut run = checks::tests::run("three-hosts", "{ action = 'erase', at = '30s' }");
        run.record.load.start = Mono::default() + std::time::Duration::from_secs(10);
        for (lists_events, expected) in [(true, vec![10.0, 30.0]), (false, vec![10.0])] {
            let times: Vec<f64> =
                summarize(&run, lists_events).events.iter().map(|event| event.at_s).collect();
            assert_eq!(times, expected);
        }
    }
}
