//! Drills: the database's home region stalls, and is cut off from the other sites while it runs.
//!
//! The clients still reach both regions, as those near each would. The load stays with the old home, whose name server
//! knows no better, and [`Homes`] tries to write in both.

use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::sleep;

use super::super::{FAILED_REQUESTS, Run, audit};
use super::at_risk::{AtRisk, REUSED};
use super::homes::Homes;
use super::{EAST, Layout, ThirdSite, WEST, WITNESS, wait_for};
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

pub(super) const TWO_PRIMARIES: Target =
    Target::at_most("two primaries at once", 0.0, "samples", "both servers are asked five times a second");
const LATE_WRITES: Target = Target::at_most(
    "writes in the old home",
    0.0,
    "writes",
    "sent after the new home's first, during the partition",
);
const GAP: Target = Target::informational(
    "time without a writable home",
    "s",
    "from the old home's last write to the new one's first",
);
const TAKEOVER: Target = Target::at_most("first write in the new home", 45.0, "s", "from the partition");
const STALL_FAILOVERS: Target =
    Target::at_most("failovers after a stall", 0.0, "events", "recorded operations and new timelines");
const UNAPPROVED: Target =
    Target::at_most("promotions without approval", 0.0, "events", "in a partition of 45 s");
const APPROVED: Target = Target::informational("first write after the approval", "s", "from the command");
const LOST: Target = Target::informational(
    "lost in the failover",
    "writes",
    "acknowledged by the old home during the partition",
);
const FAILED: Target = Target::informational(FAILED_REQUESTS, "requests", "the clients do not retry");

const STALL: Duration = Duration::from_secs(10);
/// Longer than a failover takes with a witness.
const UNAPPROVED_FOR: Duration = Duration::from_secs(45);
/// Writes this long before the partition may not have arrived.
const IN_FLIGHT: Duration = Duration::from_secs(2);
/// How long both regions are tried once the new home takes writes.
const OVERLAP: Duration = Duration::from_secs(5);

pub(super) const TWO_SITES: Layout = Layout { is_synchronous: false, third_site: None, settings: "" };

const fn targets(first: Target, second: Target) -> [Target; 12] {
    use audit::{ACKNOWLEDGED, DUPLICATED, WRONG};
    [
        TWO_PRIMARIES,
        LATE_WRITES,
        first,
        second,
        GAP,
        LOST,
        REUSED,
        audit::LOST,
        DUPLICATED,
        WRONG,
        FAILED,
        ACKNOWLEDGED,
    ]
}

pub(in crate::scenario) const WITH_WITNESS: Scenario = Scenario {
    name: "region-partition",
    title: "the home stalls for 10 s, twice, and is then cut off from the other region and the witness",
    promise: "a stall causes no failover; in the partition the other region takes over within 45 s, and there are \
              never two writable homes, also when the link returns",
    targets: &targets(STALL_FAILOVERS, TAKEOVER),
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Failover), breaks: &[TAKEOVER.name] },
        NegativeControl {
            control: Control::Without(Mechanism::Fence),
            breaks: &[TWO_PRIMARIES.name, LATE_WRITES.name],
        },
    ],
    repeats: 1,
    run_repeat: |ctx| {
        let has_fence = !ctx.options.without.contains(&Mechanism::Fence);
        let needs_approval = ctx.options.without.contains(&Mechanism::Failover);
        let settings = if needs_approval { "failover = 'approval'" } else { "failover = 'automatic'" };
        let with_witness = Layout { third_site: Some(ThirdSite::Witness), settings, ..TWO_SITES };
        Box::pin(async move {
            let layout = if has_fence { with_witness } else { TWO_SITES };
            super::run(&ctx, &WITH_WITNESS, layout, async |run| witnessed(run, has_fence).await)
        })
    },
};

pub(in crate::scenario) const WITHOUT_WITNESS: Scenario = Scenario {
    name: "region-partition-two-sites",
    title: "two regions without a witness are cut off from each other; the home is stopped, failed over and restarted",
    promise: "nothing is promoted until a person approves, and there are never two writable homes, also when the old \
              home restarts",
    targets: &targets(UNAPPROVED, APPROVED),
    controls: &[NegativeControl {
        control: Control::Failpoint("self-approval"),
        breaks: &[UNAPPROVED.name, TWO_PRIMARIES.name],
    }],
    repeats: 1,
    run_repeat: |ctx| {
        let has_fence = !ctx.options.without.contains(&Mechanism::Fence);
        Box::pin(async move {
            super::run(&ctx, &WITHOUT_WITNESS, TWO_SITES, async |run| unwitnessed(run, has_fence).await)
        })
    },
};

async fn witnessed(run: &mut Run<'_>, has_fence: bool) -> Result<(), DrillError> {
    let hosts = run.cluster.network.hosts();
    let (east, others) = (&[&hosts[EAST]], &[&hosts[WEST], &hosts[WITNESS]]);
    run.begin("east is cut off for 10 s".to_owned());
    run.cluster.network.partition(east, others)?;
    sleep(STALL).await;
    run.cluster.network.heal()?;
    run.wait_until_serving(2 * STALL).await;
    run.begin("east is frozen for 10 s".to_owned());
    hosts[EAST].pause()?;
    sleep(STALL).await;
    hosts[EAST].resume()?;
    // Until a lease that was not renewed would have ended.
    run.wait_until_serving(3 * STALL).await;
    let seen =
        wait_for(run, WEST, "east had no primary", |status| status["databases"][0]["primary"].is_string())
            .await?;
    let promotions =
        seen["databases"][0]["members"][EAST]["timeline"].as_u64().map_or(1, |timeline| timeline - 1);
    let operations = seen["operations"].as_array().map_or(0, Vec::len);
    run.repeat.record(STALL_FAILOVERS.name, Value::Measured(promotions as f64 + operations as f64));

    let cut_at = run.begin("east is cut off from west and the witness".to_owned());
    run.cluster.network.partition(east, others)?;
    let homes = Homes::watch(run)?;
    // The control approves only after the wait has failed, so that the audit has a database.
    let needs_approval = run.ctx.options.without.contains(&Mechanism::Failover);
    if !has_fence || (needs_approval && homes.first_write_in(run, WEST).await.is_err()) {
        approve(run).await?;
    }
    let first = homes.first_write_in(run, WEST).await?;
    run.repeat.record(TAKEOVER.name, Value::seconds(Some(first.since(cut_at))));
    sleep(OVERLAP).await;
    let at_risk = AtRisk::take(run, cut_at, IN_FLIGHT).await;
    record_writes(run, &homes);
    run.begin("the partition ends".to_owned());
    run.cluster.network.heal()?;
    finish(run, &homes, at_risk).await
}

async fn unwitnessed(run: &mut Run<'_>, has_fence: bool) -> Result<(), DrillError> {
    let (east, west) = (&run.cluster.nodes()[EAST], &run.cluster.nodes()[WEST]);
    let cut_at = run.begin("east is cut off from west".to_owned());
    run.cluster.network.partition(&[east], &[west])?;
    let homes = Homes::watch(run)?;
    let is_asked =
        |status: &Json| status["regions"][EAST]["awaiting_approval"].is_string() || homes.was_west_primary();
    wait_for(run, WEST, "west did not ask for approval", is_asked).await?;
    run.note("west asks for approval".to_owned());
    sleep((cut_at + UNAPPROVED_FOR).since(run.now())).await;
    run.repeat.record(UNAPPROVED.name, Value::Measured(f64::from(u8::from(homes.was_west_primary()))));

    if has_fence {
        run.begin("east is powered off".to_owned());
        east.power_off()?;
    }
    let at_risk = AtRisk::take(run, cut_at, IN_FLIGHT).await;
    let approved_at = run.now();
    approve(run).await?;
    let first = homes.first_write_in(run, WEST).await?;
    run.repeat.record(APPROVED.name, Value::seconds(Some(first.since(approved_at))));
    sleep(OVERLAP).await;
    record_writes(run, &homes);
    run.begin("the partition ends".to_owned());
    run.cluster.network.heal()?;
    if has_fence {
        east.power_on()?;
        run.cluster.restart_member(EAST)?;
        run.start_node(EAST).await?;
    }
    finish(run, &homes, at_risk).await
}

async fn approve(run: &mut Run<'_>) -> Result<(), DrillError> {
    run.note("seawall region failover east --approve".to_owned());
    run.cluster.call_operator(WEST, &["region", "failover", "east", "--approve", "--no-wait"]).await
}

fn record_writes(run: &mut Run<'_>, homes: &Homes) {
    let (late, gap) = homes.stop_writing();
    run.repeat.record(LATE_WRITES.name, Value::Measured(late as f64));
    run.repeat.record(GAP.name, Value::seconds(gap));
    run.repeat.record(TWO_PRIMARIES.name, Value::Measured(homes.samples_with_two_primaries() as f64));
}

/// Waits until the old home follows the new one, and the clients are served.
async fn finish(run: &mut Run<'_>, homes: &Homes, at_risk: AtRisk) -> Result<(), DrillError> {
    let follows = |status: &Json| status["databases"][0]["members"][EAST]["lag_bytes"].is_u64();
    wait_for(run, WEST, "east did not follow west", follows).await?;
    run.begin("east follows west".to_owned());
    if !run.wait_until_serving(run.seconds(3, 10)).await {
        return Err(DrillError::not_serving("the clients were not served again", run.recovery_timeout()));
    }
    run.repeat.record(TWO_PRIMARIES.name, Value::Measured(homes.samples_with_two_primaries() as f64));
    let losses = at_risk.settle(run).await?;
    run.repeat.record(LOST.name, Value::Measured(losses.count as f64));
    run.repeat.record(REUSED.name, Value::Measured(losses.reused as f64));
    Ok(())
}
