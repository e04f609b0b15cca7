//! Drills: three hosts lose power or restart in turn, and their provider's database restarts.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;

use super::measures::{self, FAILED_REQUESTS, failed, has_failed, ordinary, outage_target};
use super::{play, schedule, shorten_if_quick};
use crate::scenario::chaos::drill::{Drill, Plain};
use crate::scenario::chaos::record::{PlayedEvent, Run, Span};
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::site::DATABASE;
use crate::scenario::chaos::workload::{Operation, System};
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const LAST_ERROR: &str = "last error after the server's return";
const REDIRECTS: &str = "failed redirects";
const CREATES: &str = "failed keyed creates";
/// In seconds.
const RTO: Option<f64> = Some(10.0);
/// For a system that waits for no lease: both attempts of a request, and the next request.
const RTO_NO_LEASE: Option<f64> = Some(5.0);

/// For `--without probe`.
const SLOW_BREAKERS: &str =
    "[links.store_breaker.open]\nfor = '15s'\n[graph.store_breaker.open]\nfor = '15s'";
/// For `--without reconnect`: longer than the target plus both attempts of a request.
const RECONNECT_DELAY: Duration = Duration::from_secs(8);

pub(in crate::scenario) const POWER_LOSS: Scenario = Scenario {
    name: "host-power-loss",
    title: "each of three hosts in turn loses power, under load on all systems",
    promise: "every system serves again within 10 s (RTO); no redirect or keyed create of a link fails; no \
              acknowledged write is lost (RPO 0)",
    targets: &[
        outage_target(measures::BALANCER, RTO_NO_LEASE),
        outage_target(measures::REGISTRY, RTO_NO_LEASE),
        outage_target(measures::LINKS, RTO_NO_LEASE),
        outage_target(measures::CHAT, RTO),
        outage_target(measures::GRAPH, RTO),
        outage_target(measures::FEED, RTO),
        Target::at_most(REDIRECTS, 0.0, "requests", "links has no leader, so one retry is enough"),
        Target::at_most(CREATES, 0.0, "requests", "links has no leader, so one retry is enough"),
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        Target::informational(
            FAILED_REQUESTS,
            "requests",
            "of all systems, after the retry on another balancer",
        ),
        measures::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl {
        control: Control::Failpoint("no-takeover"),
        breaks: &[measures::CHAT, measures::GRAPH],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { lose_power(&ctx) }),
};

fn lose_power(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let schedule = schedule(include_str!("../../../../schedules/host-power-loss.toml"));
    play(ctx, &POWER_LOSS, shorten_if_quick(schedule, &ctx.options), PowerLoss::default())
}

#[derive(Default)]
struct PowerLoss {
    has_missed: Cell<bool>,
}

impl Drill for PowerLoss {
    /// Recovery must not be due to the host's return. A full run can time an outage that a timeout of a minute ends.
    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        let limit = Duration::from_secs(if player.ctx.options.quick { 20 } else { 90 });
        let is_serving = player.wait_for_clients(fault.span.start, limit).await;
        self.has_missed.set(!is_serving);
        Ok(())
    }

    fn has_missed(&self) -> bool {
        self.has_missed.get()
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        for (name, operation) in [(REDIRECTS, Operation::Read), (CREATES, Operation::Create)] {
            let sent =
                ordinary(&run.record).filter(|r| r.system == System::Links && r.operation == operation);
            repeat.record(name, failed(sent));
        }
    }
}

pub(in crate::scenario) const ROLLING_RESTART: Scenario = Scenario {
    name: "rolling-restart",
    title: "three hosts restart one after another, under load on all systems",
    promise: "no request fails; no acknowledged write is lost (RPO 0)",
    targets: &[
        Target::at_most(
            FAILED_REQUESTS,
            0.0,
            "requests",
            "a process hands over its leaderships before it exits",
        ),
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        outage_target(measures::BALANCER, None),
        outage_target(measures::REGISTRY, None),
        outage_target(measures::LINKS, None),
        outage_target(measures::CHAT, None),
        outage_target(measures::GRAPH, None),
        outage_target(measures::FEED, None),
        measures::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl { control: Control::Failpoint("no-handover"), breaks: &[FAILED_REQUESTS] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { restart_hosts(&ctx) }),
};

fn restart_hosts(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../schedules/rolling-restart.toml"));
    if ctx.options.quick {
        schedule.rounds.truncate(1);
    }
    play(ctx, &ROLLING_RESTART, schedule, Plain)
}

pub(in crate::scenario) const DATABASE_RESTART: Scenario = Scenario {
    name: "database-restart",
    title: "PostgreSQL restarts, then crashes and recovers, under load on all systems of three hosts",
    promise: "errors end within 2 s of the server's return; no acknowledged write is lost (RPO 0)",
    targets: &[
        Target::at_most(LAST_ERROR, 2.0, "s", "breakers close as soon as their dependency is back"),
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        outage_target(measures::BALANCER, None),
        outage_target(measures::REGISTRY, None),
        outage_target(measures::LINKS, None),
        outage_target(measures::CHAT, None),
        outage_target(measures::GRAPH, None),
        outage_target(measures::FEED, None),
        Target::informational(FAILED_REQUESTS, "requests", "after the retry on another balancer"),
        measures::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl { control: Control::Without(Mechanism::Probe), breaks: &[LAST_ERROR] }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { restart_database(&ctx) }),
};

fn restart_database(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../schedules/database-restart.toml"));
    if ctx.options.without.contains(&Mechanism::Probe) {
        schedule.settings.push_str(SLOW_BREAKERS);
    }
    play(ctx, &DATABASE_RESTART, shorten_if_quick(schedule, &ctx.options), DatabaseRestart)
}

struct DatabaseRestart;

impl Drill for DatabaseRestart {
    async fn after(&self, player: &Player<'_>, _fault: &PlayedEvent) -> Result<(), DrillError> {
        if player.ctx.options.without.contains(&Mechanism::Reconnect) {
            player.site.host(DATABASE).silence()?;
            sleep(RECONNECT_DELAY).await;
            player.site.host(DATABASE).restore()?;
        }
        // Time for a relapse.
        sleep(Duration::from_secs(if player.ctx.options.quick { 2 } else { 20 })).await;
        Ok(())
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        let delays = run.record.rounds.iter().flat_map(|round| {
            let back = Span { start: round.events[0].span.end, end: round.span.end };
            let errors = ordinary(&run.record).filter(move |r| has_failed(r) && back.contains(r.end));
            errors.map(move |request| Some(request.end.since(back.start)))
        });
        repeat.record(LAST_ERROR, Value::longest(delays));
    }
}
