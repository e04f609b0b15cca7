//! Plays one schedule from the installation to the final restore, and judges it.
//!
//! Machines, faults and the load end when they are dropped, so an error or a signal needs no clean-up of its own.

use std::cell::RefCell;
use std::sync::Arc;

use seawall_policy::Clock;
use seawall_rig::hosts::Network;

use super::drill::{Drill, Plain};
use super::interrupt::Interrupt;
use super::observe::Observer;
use super::record::{Check, Findings, Origin, Outcome, Record, Run, Violation};
use super::round::Player;
use super::schedule::{Action, Kind, Schedule};
use super::site::{self, Site};
use super::workload::{self, Audit, Workload};
use super::{actions, checks, draw, progress, write};
use crate::scenario::hosts::logs;
use crate::scenario::matrix::{chain, first_and_last_line};
use crate::scenario::{DrillError, Options, RunContext};

/// Blocks. An error means that the load never started, or that a signal arrived.
pub(super) fn run(schedule: &Schedule, options: &Options, clock: &Arc<dyn Clock>) -> Result<Run, DrillError> {
    let name = format!("chaos-{}-{}", schedule.topology, schedule.seed);
    let (ctx, _temporary) = RunContext::new(options, schedule.seed, &name, clock.clone())?;
    run_drill(&ctx, schedule, &mut Plain, |_, run| announce(run))
}

/// Prints the checks that did not pass. Returns whether all did.
fn announce(run: &Run) -> bool {
    progress(&format!("seed {}: {}", run.schedule.seed, run.findings.summary()));
    run.findings.is_clean()
}

/// Like [`run`]. The logs are kept unless the run `has_passed`.
pub(super) fn run_drill<D: Drill + Send>(
    ctx: &RunContext,
    schedule: &Schedule,
    drill: &mut D,
    has_passed: impl FnOnce(&D, &Run) -> bool,
) -> Result<Run, DrillError> {
    let interrupt = Interrupt::listen()?;
    interrupt.check()?;
    let options = &ctx.options;
    let ctx = RunContext { dir: logs::unused_dir(&ctx.dir), ..ctx.clone() };

    progress(&format!("installing {} for seed {}", schedule.topology, schedule.seed));
    let network = Network::create_in(&ctx.dir, &site::hosts_of(schedule))?;
    let client =
        network.hosts().iter().find(|host| host.name() == site::CLIENT).expect("every topology has clients");
    let result =
        client.enter(|| crate::block_on(Box::pin(play(&ctx, &network, schedule, &mut *drill, &interrupt))));
    if !matches!(result, Ok(Ok(Ok(_)))) {
        interrupt.check()?;
    }

    let kept = options.keep.as_ref().map(|_| ctx.dir.clone());
    let keep_logs = || kept.clone().or_else(|| logs::keep(network.hosts()));
    let mut run =
        result?.map_err(DrillError::setup("start a runtime"))?.map_err(|error| match keep_logs() {
            Some(logs) => DrillError::WithLogs { logs, source: Box::new(error) },
            None => error,
        })?;

    run.logs = if has_passed(drill, &run) || options.is_control() { kept } else { keep_logs() };
    if let Some(dir) = &run.logs {
        write(&dir.join("schedule.toml"), &run.schedule_file(schedule))?;
        write(&dir.join("run.json"), &serde_json::to_string(&run).expect("every map has names as keys"))?;
        progress(&format!("the schedule, the record and the logs are in {}", dir.display()));
    }
    interrupt.check().map(|()| run)
}

pub(super) fn not_started(schedule: &Schedule, error: &DrillError) -> Run {
    let mut run = Run::new(schedule);
    discard_passes(&mut run.findings, error);
    run
}

async fn play(
    ctx: &RunContext,
    network: &Network,
    schedule: &Schedule,
    drill: &mut impl Drill,
    interrupt: &Interrupt,
) -> Result<Run, DrillError> {
    let site = interrupt.guard(Box::pin(Site::install(ctx, network, schedule, &*drill))).await?;
    let workload = interrupt.guard(Box::pin(Workload::start(ctx, &site, schedule))).await?;
    let observer = Observer::start(ctx, &site, schedule.clients);
    let player = Player {
        ctx,
        site: &site,
        workload: &workload,
        observer,
        manual_steps: RefCell::default(),
        notes: RefCell::default(),
    };

    let mut run = Run::new(schedule);
    let Run { record, findings, .. } = &mut run;
    record.origin = Some(Origin {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        installed: ctx.clock.wall().to_string(),
        failpoint: ctx.options.failpoint.clone(),
        upgrade_from: ctx.options.upgrade_from.as_ref().map(|path| path.display().to_string()),
    });
    record.load.start = ctx.clock.now();
    let rounds = async {
        drill.start(&player).await?;
        player.play(&*drill, &schedule.rounds, record).await?;
        drill.end(&player).await
    };
    let outcome = interrupt.guard(Box::pin(rounds)).await;
    record.load.end = match outcome {
        // The record lacks the events that explain the failures of an unfinished round.
        Err(DrillError::Interrupted) => {
            record.rounds.last().map_or(record.load.start, |round| round.span.end)
        }
        _ => ctx.clock.now(),
    };
    record.samples = player.observer.samples();
    record.loss_allowed = [site.loss_allowed(), site.restores()].concat();
    record.chat_rollbacks = site.chat_rollbacks();
    record.notes = player.notes.take();
    drop(player);
    workload.stop().await?;

    let outcome = match outcome {
        Ok(()) => interrupt.guard(Box::pin(audit(ctx, schedule, &site, &workload, findings))).await,
        stopped => stopped,
    };
    record.history = workload.history();
    findings.merge(workload::check(record));
    findings.merge(checks::all(record));
    findings.add(Check::Action, failed_actions(record));
    findings.violations.sort_by_key(|violation| violation.at);
    if let Err(error) = outcome {
        record.stopped_early = Some(first_and_last_line(&chain(&error)));
        discard_passes(findings, &error);
    }
    Ok(run)
}

async fn audit(
    ctx: &RunContext,
    schedule: &Schedule,
    site: &Site<'_>,
    workload: &Workload,
    findings: &mut Findings,
) -> Result<(), DrillError> {
    progress("reading everything back without caches");
    site.restart_without_caches().await?;
    workload.audit(site, Audit::Final).await;
    workload.audit_resp(findings).await;
    if schedule.skip_restore {
        return Ok(());
    }

    progress("restoring a backup on empty disks");
    match actions::perform(site, Action::Restore, &[]).await {
        Ok(()) => workload.audit(site, Audit::Restored).await,
        Err(error) => {
            let description = format!("the restore failed: {}", chain(&error));
            findings.violations.push(Violation { check: Check::Restore, at: ctx.clock.now(), description });
        }
    }
    Ok(())
}

/// A run that skipped a part has not shown that a check passes. Its violations still count.
fn discard_passes(findings: &mut Findings, error: &DrillError) {
    progress(&format!("the run stopped early: {}", chain(error)));
    let reason = format!("the run stopped early: {}", first_and_last_line(&chain(error)));
    findings.unmeasured.extend(Check::ALL.map(|check| (check, reason.clone())));
}

/// The actions that never succeeded, or that failed before any other event of their round could disturb them.
fn failed_actions(record: &Record) -> Vec<Violation> {
    let mut violations = Vec::new();
    for events in record.rounds.iter().map(|round| &round.events) {
        for first in events
            .iter()
            .filter(|played| !played.is_repetition && matches!(played.event.kind, Kind::Action(_)))
        {
            let is_alone = events.iter().all(|other| {
                other.event == first.event
                    || other.span.start > first.span.end
                    || draw::is_brief(other.event.kind)
            });
            let judged =
                events.iter().rfind(|other| !is_alone && other.event == first.event).unwrap_or(first);
            if let Outcome::Failed(error) = &judged.outcome {
                let description = format!("{}: {error}", first.event);
                violations.push(Violation { check: Check::Action, at: judged.span.end, description });
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::record::{PlayedEvent, PlayedRound};
    use super::*;
    use crate::scenario::Value;

    #[test]
    fn action_may_fail_only_beside_another_event_and_must_then_succeed() {
        let played = |keys: &str, is_repetition, outcome| PlayedEvent {
            event: toml::from_str(keys).unwrap(),
            hosts: Vec::new(),
            peers: Vec::new(),
            span: Default::default(),
            is_repetition,
            outcome,
        };
        let failed = || Outcome::Failed("exit 1".to_owned());
        for (has_fault, repetition, expected) in
            [(true, Outcome::Done, 0), (true, failed(), 1), (false, Outcome::Done, 1)]
        {
            let mut events =
                Vec::from_iter(has_fault.then(|| played("fault = 'silence'", false, Outcome::Done)));
            events.extend([
                played("action = 'backup'", false, failed()),
                played("action = 'backup'", true, repetition),
            ]);
            let record = Record {
                rounds: vec![PlayedRound { events, ..PlayedRound::default() }],
                ..Record::default()
            };
            assert_eq!(failed_actions(&record).len(), expected);
        }
    }

    #[test]
    fn run_that_stopped_early_keeps_its_violations_and_passes_nothing() {
        let mut findings = Findings::default();
        findings.add(Check::Doubled, Vec::new());
        findings.add(
            Check::Lost,
            vec![Violation { check: Check::Lost, at: Default::default(), description: String::new() }],
        );
        discard_passes(&mut findings, &DrillError::Unexpected("no disk".to_owned()));
        assert_eq!(findings.value(Check::Lost), Value::Measured(1.0));
        assert!(matches!(findings.value(Check::Doubled), Value::NotMeasured(_)));
        assert_eq!(
            findings.summary(),
            format!("1 lost writes, {} checks not measured", Check::ALL.len() - 1)
        );
    }
}
