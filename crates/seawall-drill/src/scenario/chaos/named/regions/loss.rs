//! Drills: the database's home region loses power, another takes over by itself, and the home returns by a failback.
//!
//! Just before the loss, the home is cut off from the other region, so that it has commits that the other lacks.

use std::time::Duration;

use tokio::time::sleep;

use super::{
    EAST, FAILED, LOST, LOST_SPAN, REUSED, Readings, WAIT_MAX, WEST, approval, wait_for, wait_for_home,
};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::named::{measures, play, schedule};
use crate::scenario::chaos::record::{PlayedEvent, Run};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::{Fault, Kind, Regions, Schedule};
use crate::scenario::chaos::site::{DELAY, HOLD_LAG_MAX};
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const RTO: Target = Target::at_most(
    "service from another region",
    45.0,
    "s",
    "until every operation of every system succeeds",
);
const MISSED: Target =
    Target::at_most("chat messages missed", 0.0, "messages", "each session gets every message that survived");
const FAILBACK: Target =
    Target::informational("outage, failback", "s", "from the command until the last failure");

/// A read that asks the home takes a round trip of 80 ms.
const fn local(name: &'static str, rationale: &'static str) -> Target {
    Target::at_most(name, DELAY.as_millis() as f64 / 4.0, "ms", rationale)
}

const REDIRECT: Target = local("remote redirect, median", "the first request for each link");
const GRAPH: Target = local("remote graph read, median", "the second request for each object");
const HISTORY: Target = local("remote chat history, median", "the newest 20 messages");
const WRITE: Target =
    Target::informational("remote link creation, median", "ms", "it goes to the home and pays the delay");

/// How long a full run stays with the other region.
const AWAY: Duration = Duration::from_secs(60);

const fn targets(lost: Target, span: Target) -> [Target; 15] {
    [
        RTO,
        lost,
        span,
        REUSED,
        MISSED,
        REDIRECT,
        GRAPH,
        HISTORY,
        WRITE,
        FAILBACK,
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        FAILED,
        measures::ACKNOWLEDGED,
    ]
}

pub(in crate::scenario) const SYNCHRONOUS: Scenario = Scenario {
    name: "region-loss",
    title: "the home of two synchronous regions loses power and returns, under load on all systems",
    promise: "the other region serves within 45 s (RTO); no acknowledged write is lost (RPO 0), nor by the failback; \
              chat sessions miss nothing; reads in the other region do not pay the delay",
    targets: &targets(
        Target::at_most(LOST, 0.0, "writes", "a commit waits for the other region"),
        Target::informational(LOST_SPAN, "s", "from the oldest lost write to the newest"),
    ),
    controls: &[NegativeControl { control: Control::Without(Mechanism::Synchronous), breaks: &[LOST] }],
    repeats: 1,
    run_repeat: |ctx| {
        Box::pin(async move {
            run(&ctx, &SYNCHRONOUS, schedule(include_str!("../../../../../schedules/region-loss.toml")))
        })
    },
};

pub(in crate::scenario) const ASYNCHRONOUS: Scenario = Scenario {
    name: "region-loss-async",
    title: "the home is cut off from an asynchronous region for twice the lag bound of 5 s, loses power and returns",
    promise: "the other region serves within 45 s (RTO); the lost writes span at most the bound (RPO); the failback \
              loses nothing; chat sessions miss no message that survived",
    targets: &targets(
        Target::informational(LOST, "writes", "acknowledged by the home during the cut"),
        Target::at_most(LOST_SPAN, HOLD_LAG_MAX.as_secs_f64(), "s", "the home holds writes at the bound"),
    ),
    controls: &[NegativeControl { control: Control::Without(Mechanism::Hold), breaks: &[LOST_SPAN] }],
    repeats: 1,
    run_repeat: |ctx| {
        Box::pin(async move {
            run(
                &ctx,
                &ASYNCHRONOUS,
                schedule(include_str!("../../../../../schedules/region-loss-async.toml")),
            )
        })
    },
};

fn run(ctx: &RunContext, scenario: &Scenario, mut schedule: Schedule) -> Result<Repeat, DrillError> {
    if ctx.options.is_control() {
        // This is neither synchronous, nor does it hold writes.
        schedule.regions = Regions::Automatic;
        schedule.rounds.truncate(1);
    }
    play(ctx, scenario, schedule, Loss::default())
}

#[derive(Default)]
struct Loss(Readings);

impl Drill for Loss {
    async fn before_round(&self, player: &Player<'_>, index: usize) -> Result<(), DrillError> {
        if index > 0 {
            return Ok(());
        }
        let times = player.workload.latencies_at(player.site.host(WEST)).await?;
        for (target, time) in [
            (REDIRECT, times.redirect),
            (GRAPH, times.graph_read),
            (HISTORY, times.chat_history),
            (WRITE, times.link_creation),
        ] {
            self.0.add(target, Value::Measured(time.as_secs_f64() * 1e3));
        }
        Ok(())
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        if fault.event.kind != Kind::Fault(Fault::PowerCut) {
            return Ok(());
        }
        if !player.ctx.options.quick {
            sleep(AWAY).await;
        }
        if !player.wait_for_clients(fault.span.start, WAIT_MAX).await || approval(player).is_some() {
            player.note("west did not take over by itself");
            self.0.add(RTO, Value::Never);
        }
        Ok(())
    }

    async fn after(&self, player: &Player<'_>, played: &PlayedEvent) -> Result<(), DrillError> {
        if matches!(played.event.kind, Kind::Fault(_)) {
            return Ok(());
        }
        wait_for_home(player, EAST).await?;
        let access = player.site.access().borrow().clone();
        let has_returned = async || access.resolved().filter(|host| host.name() == EAST).map(drop);
        wait_for(player, "east did not get its clients back", has_returned).await
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        let record = &run.record;
        let outage = |span| Value::seconds(measures::outage(measures::ordinary(record), span));
        if let Some(loss) = record.events().find(|played| played.event.kind == Kind::Fault(Fault::PowerCut)) {
            repeat.record(RTO.name, outage(loss.held()));
        }
        if let Some(failback) = record.rounds.get(1) {
            repeat.record(FAILBACK.name, outage(failback.span));
        }
        if let Some(missed) = record.history.missed_messages(record.load) {
            repeat.record(MISSED.name, Value::Measured(missed as f64));
        }
        self.0.report(run, repeat);
    }
}
