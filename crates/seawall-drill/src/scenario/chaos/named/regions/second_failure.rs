//! Drill: a region is lost after a failover to it, and during one. Each part has a cluster of its own.

use std::time::Duration;

use super::{
    EAST, LOST_SPAN, REUSED, Readings, TWO_PRIMARIES, approval, first_write, wait_for, wait_for_home,
    wait_for_status,
};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::named::{measures, play, schedule};
use crate::scenario::chaos::record::{PlayedEvent, Run};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::{Action, Fault, Kind, Regions, Topology};
use crate::scenario::chaos::site::HOLD_LAG_MAX;
use crate::scenario::hosts::members;
use crate::scenario::{
    Control, DrillError, Event, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const SPAN: Target = Target::at_most(
    LOST_SPAN,
    HOLD_LAG_MAX.as_secs_f64(),
    "s",
    "the new home holds writes for the former one",
);
const TAKEOVER: Target =
    Target::at_most("first write after the second failover", 45.0, "s", "from the loss, without an approval");
const REOPENED: Target = Target::at_most(
    "first write in the reopened home",
    45.0,
    "s",
    "from the approval that the status asks for",
);

/// Those of the first part, the counts of both, and that of the second part.
const TARGETS: [Target; 9] = [
    SPAN,
    TAKEOVER,
    REUSED,
    TWO_PRIMARIES,
    measures::LOST,
    measures::DUPLICATED,
    measures::WRONG,
    measures::ACKNOWLEDGED,
    REOPENED,
];

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "region-second-failure",
    title: "the new home is lost while the former one is stalled; with two sites, it is lost during the failover",
    promise: "the lag bound also holds for the former home, which takes over within 45 s; an approval reopens a home \
              that was demoted, and nothing is lost",
    targets: &TARGETS,
    controls: &[NegativeControl { control: Control::Without(Mechanism::Hold), breaks: &[LOST_SPAN] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run_parts(&ctx) }),
};

/// By how much `--quick` shortens the cut before the loss.
const QUICK_SAVING: Duration = Duration::from_secs(45);

fn run_parts(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut first = schedule(include_str!("../../../../../schedules/region-loss-after-failover.toml"));
    if ctx.options.quick {
        first.rounds[1].events[0].duration -= QUICK_SAVING;
        first.rounds[1].events[1].at -= QUICK_SAVING;
    }
    let part = Scenario { targets: &SCENARIO.targets[..8], ..SCENARIO };
    if ctx.options.without.contains(&Mechanism::Hold) {
        first.regions = Regions::Automatic;
        return play(ctx, &part, first, SecondFailure::default());
    }
    let mut repeat = play(ctx, &part, first, SecondFailure::default())?;

    let second = schedule(include_str!("../../../../../schedules/region-loss-during-failover.toml"));
    let part = Scenario { targets: &SCENARIO.targets[3..], ..SCENARIO };
    append(&mut repeat, play(ctx, &part, second, SecondFailure::default())?);
    Ok(repeat)
}

/// Adds up what both parts have counted. A count of zero needs both.
fn append(first: &mut Repeat, second: Repeat) {
    for (name, value) in second.values {
        let total = match (first.values.remove(&name), value) {
            (Some(Value::Measured(one)), Value::Measured(other)) => Value::Measured(one + other),
            (None | Some(Value::Measured(0.0)), value) => value,
            (Some(earlier), _) => earlier,
        };
        first.values.insert(name, total);
    }
    let offset = first.events.last().map_or(0.0, |event| event.at_s);
    first.events.extend(second.events.into_iter().map(|event| Event { at_s: offset + event.at_s, ..event }));
}

#[derive(Default)]
struct SecondFailure(Readings);

fn interrupts_failover(player: &Player<'_>) -> bool {
    player.site.topology == Topology::TwoSites
}

impl Drill for SecondFailure {
    async fn perform(&self, player: &Player<'_>, action: Action, hosts: &[String]) -> Result<(), DrillError> {
        if interrupts_failover(player) {
            return player.site.region(EAST, &["failover", "east", "--no-wait"]).await;
        }
        player.act(action, hosts).await
    }

    async fn before(&self, player: &Player<'_>, played: &PlayedEvent) -> Result<(), DrillError> {
        if !interrupts_failover(player) || played.event.kind != Kind::Fault(Fault::PowerCut) {
            return Ok(());
        }
        let patroni = player.site.setup()?.patroni_api(player.site.host(EAST));
        let is_demoted = async || {
            let status = members::get(&patroni, "/patroni").await;
            (status.is_object() && !members::reports_primary(&status)).then_some(())
        };
        wait_for(player, "east was not demoted", is_demoted).await
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        if fault.event.kind != Kind::Fault(Fault::PowerCut) {
            return Ok(());
        }
        let first = first_write(player, EAST, player.now()).await?;
        let approved = approval(player);
        if interrupts_failover(player) {
            self.0.add(REOPENED, Value::seconds(approved.map(|at| first.since(at))));
        } else {
            self.0.add(TAKEOVER, Value::seconds(approved.is_none().then(|| first.since(fault.span.start))));
        }

        let problem = "the failover of west did not end";
        wait_for_status(player, EAST, problem, |status| status["operations"][0]["state"] == "done")
            .await
            .map(drop)
    }

    async fn after(&self, player: &Player<'_>, played: &PlayedEvent) -> Result<(), DrillError> {
        if played.event.kind == Kind::Fault(Fault::PowerCut) {
            wait_for_home(player, EAST).await?;
        }
        Ok(())
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        self.0.report(run, repeat);

        // The checkers let an approved failover lose writes, but this one returns to the same server.
        let lost = run.record.history.lost_writes().map_or(0, |lost| lost.len());
        if run.record.topology == Topology::TwoSites && lost > 0 {
            repeat.record(measures::LOST.name, Value::Measured(lost as f64));
        }
    }
}
