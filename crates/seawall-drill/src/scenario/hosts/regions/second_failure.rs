//! Drill: a region is lost after a failover to it, and during one. Each part has a cluster of its own.
//!
//! The registry's load stays in `west`, so the load is judged once `west` is back. Until then, [`Homes`] shows that
//! `east` takes writes.

use serde_json::Value as Json;
use tokio::time::sleep;

use super::super::{POLL_INTERVAL, Run, audit};
use super::at_risk::{AtRisk, REUSED};
use super::homes::Homes;
use super::loss::{ALERT, HOLD, LAG_MAX, LOST_SPAN};
use super::partition::{TWO_PRIMARIES, TWO_SITES};
use super::{EAST, Layout, ThirdSite, WEST, approve_until, wait_for};
use crate::scenario::{
    Control, DrillError, Event, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const SPAN: Target =
    Target::at_most(LOST_SPAN, LAG_MAX.as_secs_f64(), "s", "the new home holds writes for the former one");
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
    audit::LOST,
    audit::DUPLICATED,
    audit::WRONG,
    audit::ACKNOWLEDGED,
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

fn run_parts(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let has_hold = !ctx.options.without.contains(&Mechanism::Hold);
    let settings = if has_hold { HOLD } else { ALERT };
    let layout = Layout { third_site: Some(ThirdSite::Witness), settings, ..TWO_SITES };
    let part = Scenario { targets: &SCENARIO.targets[..8], ..SCENARIO };
    let mut repeat = super::run(ctx, &part, layout, async |run| after_failover(run, has_hold).await)?;

    if has_hold {
        let part = Scenario { targets: &SCENARIO.targets[3..], ..SCENARIO };
        append(&mut repeat, super::run(ctx, &part, TWO_SITES, async |run| during_failover(run).await)?);
    }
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

async fn after_failover(run: &mut Run<'_>, has_hold: bool) -> Result<(), DrillError> {
    let nodes = run.cluster.nodes();
    run.begin("seawall region failover east".to_owned());
    run.cluster.call_operator(WEST, &["region", "failover", "east"]).await?;
    run.begin("west is the home, and east follows it".to_owned());
    serve(run).await?;

    let cut_at = run.begin("east is cut off from west".to_owned());
    run.cluster.network.partition(&[&nodes[EAST]], &[&nodes[WEST]])?;
    sleep(run.seconds(15, 60)).await;
    let lost_at = run.begin("west loses power".to_owned());
    nodes[WEST].power_off()?;
    run.cluster.network.heal()?;
    let at_risk = AtRisk::take(run, cut_at, LAG_MAX).await;

    let homes = Homes::watch(run)?;
    if !has_hold {
        wait_until_asked(run).await?;
        approve_until(run, EAST, &["west"], run.now() + run.recovery_timeout()).await?;
    }
    let first = homes.first_write_in(run, EAST).await?;
    run.repeat.record(TAKEOVER.name, Value::seconds(Some(first.since(lost_at))));
    boot_west(run, &homes).await?;

    let losses = at_risk.settle(run).await?;
    run.repeat.record(SPAN.name, Value::seconds(Some(losses.span)));
    run.repeat.record(REUSED.name, Value::Measured(losses.reused as f64));
    Ok(())
}

async fn during_failover(run: &mut Run<'_>) -> Result<(), DrillError> {
    let began = run.begin("without a witness: seawall region failover east".to_owned());
    run.cluster.call_operator(EAST, &["region", "failover", "east", "--no-wait"]).await?;
    while run.cluster.members()?.is_primary(EAST).await != Some(false) {
        if run.now().since(began) > run.recovery_timeout() {
            return Err(DrillError::not_serving("east was not demoted", run.recovery_timeout()));
        }
        sleep(POLL_INTERVAL).await;
    }
    run.begin("east is demoted, and west loses power".to_owned());
    run.cluster.nodes()[WEST].power_off()?;

    let homes = Homes::watch(run)?;
    wait_until_asked(run).await?;
    let approved_at = run.now();
    run.cluster.call_operator(EAST, &["region", "failover", "west", "--approve"]).await?;
    let first = homes.first_write_in(run, EAST).await?;
    run.repeat.record(REOPENED.name, Value::seconds(Some(first.since(approved_at))));
    boot_west(run, &homes).await
}

async fn wait_until_asked(run: &mut Run<'_>) -> Result<(), DrillError> {
    let is_asked = |status: &Json| status["regions"][WEST]["awaiting_approval"].is_string();
    let status = wait_for(run, EAST, "east did not ask for approval", is_asked).await?;
    run.note(format!("east asks for approval: {}", status["regions"][WEST]["awaiting_approval"]));
    Ok(())
}

/// Waits for the end of the failover first.
async fn boot_west(run: &mut Run<'_>, homes: &Homes) -> Result<(), DrillError> {
    homes.stop_writing();
    let is_done = |status: &Json| status["operations"][0]["state"] == "done";
    wait_for(run, EAST, "the failover of west did not end", is_done).await?;

    run.begin("west is failed over, and boots".to_owned());
    run.cluster.nodes()[WEST].power_on()?;
    run.cluster.restart_member(WEST)?;
    run.start_node(WEST).await?;
    let follows = |status: &Json| status["databases"][0]["members"][WEST]["lag_bytes"].is_u64();
    wait_for(run, EAST, "west did not follow east", follows).await?;
    run.begin("west follows east".to_owned());
    serve(run).await?;
    run.repeat.record(TWO_PRIMARIES.name, Value::Measured(homes.samples_with_two_primaries() as f64));
    Ok(())
}

/// Also outlasts the clients' cached DNS answer.
async fn serve(run: &mut Run<'_>) -> Result<(), DrillError> {
    if run.wait_until_serving(run.seconds(7, 15)).await {
        return Ok(());
    }
    Err(DrillError::not_serving("the clients were not served", run.recovery_timeout()))
}
