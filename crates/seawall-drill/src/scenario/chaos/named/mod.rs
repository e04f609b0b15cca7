//! The named drills: each is a file in `schedules/`, its targets, and a [`Drill`] that takes its own measures.
//!
//! All share the checkers of the data, through [`measures`]. Their targets take the place of the checkers of the service.

pub(in crate::scenario) mod app_loss;
pub(in crate::scenario) mod database_failover;
mod fencing;
pub(in crate::scenario) mod host_loss;
pub(in crate::scenario) mod hosts;
pub(in crate::scenario) mod lifecycle;
mod measures;
pub(in crate::scenario) mod operator_loss;
pub(in crate::scenario) mod partition;
pub(in crate::scenario) mod regions;

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::drill::Drill;
use super::record::{Outcome, Run};
use super::schedule::Schedule;
use super::{EXAMPLES_MAX, run};
use crate::scenario::verdict::judge;
use crate::scenario::{DrillError, Options, Repeat, RunContext, Scenario, Value, Verdict};

/// How long a fault lasts with `--quick`, unless the drill prolongs it.
const QUICK_FAULT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn schedule(text: &str) -> Schedule {
    text.parse().expect("a test parses the file")
}

fn shorten_if_quick(mut schedule: Schedule, options: &Options) -> Schedule {
    for event in schedule.rounds.iter_mut().flat_map(|round| &mut round.events).filter(|_| options.quick) {
        event.duration = event.duration.min(QUICK_FAULT);
    }
    schedule
}

/// False if the condition is not met within `limit`.
async fn poll(limit: Duration, mut is_met: impl AsyncFnMut() -> bool) -> bool {
    let polling = async {
        while !is_met().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(limit, polling).await.is_ok()
}

/// Blocks.
fn play(
    ctx: &RunContext,
    scenario: &Scenario,
    schedule: Schedule,
    mut drill: impl Drill + Send,
) -> Result<Repeat, DrillError> {
    let schedule = Schedule { seed: ctx.seed, ..schedule };
    let mut repeat = Repeat::new(ctx.seed);
    let run = run::run_drill(ctx, &schedule, &mut drill, |drill, run| {
        measures::record_common(run, &mut repeat);
        drill.measure(run, &mut repeat);
        conclude(scenario, run, &mut repeat) == Verdict::Pass
    })?;
    add_timeline(&run, &mut repeat);
    Ok(repeat)
}

/// A drill that skipped a part has not shown that a target is met. Its misses still count.
fn conclude(scenario: &Scenario, run: &Run, repeat: &mut Repeat) -> Verdict {
    let measures = judge(scenario.targets, std::slice::from_ref(repeat));
    let undone = run.record.events().find(|played| played.outcome != Outcome::Done);
    let Some(reason) = run.record.stopped_early.clone().or(undone.map(ToString::to_string)) else {
        return Verdict::worst_of(measures.iter().filter_map(|measure| measure.verdict));
    };
    for measure in measures.iter().filter(|measure| measure.verdict == Some(Verdict::Pass)) {
        repeat.record(&measure.name, Value::NotMeasured(format!("the drill is incomplete: {reason}")));
    }
    Verdict::NotMeasured
}

fn add_timeline(run: &Run, repeat: &mut Repeat) {
    let record = &run.record;
    let mut timeline = measures::describe_failures(record);
    timeline.extend(record.events().map(|event| (event.span.start, event.to_string())));
    timeline.extend(record.notes.iter().map(|note| (note.at, note.text.clone())));
    for check in measures::checks() {
        let found = run.findings.violations.iter().filter(|found| found.check == check).take(EXAMPLES_MAX);
        timeline.extend(found.map(|found| (found.at, format!("{}: {}", check.name(), found.description))));
    }

    let end = record.load.end;
    timeline.extend(record.stopped_early.iter().map(|why| (end, format!("the drill stopped early: {why}"))));
    timeline.extend(run.logs.iter().map(|dir| (end, format!("the hosts' logs are in {}", dir.display()))));
    timeline.sort_by_key(|(at, _)| *at);
    repeat.add_events(record.load.start, timeline);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_drill_keeps_its_misses_and_passes_nothing() {
        let mut run = Run::new(&Schedule::default());
        run.record.stopped_early = Some("no disk".to_owned());
        let mut repeat = Repeat::new(1);
        repeat.record(measures::LOST.name, Value::Measured(1.0));
        repeat.record(measures::WRONG.name, Value::Measured(0.0));

        assert_ne!(conclude(&hosts::POWER_LOSS, &run, &mut repeat), Verdict::Pass);
        assert_eq!(repeat.values[measures::LOST.name], Value::Measured(1.0));
        assert!(matches!(repeat.values[measures::WRONG.name], Value::NotMeasured(_)));
    }
}
