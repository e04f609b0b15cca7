//! Drill: the registry that holds the balancer's configuration is killed.
//!
//! The balancer's file has version 0 and the registry version 1, so the responses show where a restarted
//! balancer got its configuration.

use std::time::Duration;

use tokio::time::sleep;

use super::{Load, NO_ERRORS, NO_WRONG_BYTES, PER_SECOND, conclude, failpoint};
use crate::scenario::fleet::{Balanced, Layout};
use crate::scenario::{DrillError, Mechanism, REPEATS, Repeat, RunContext, Scenario, Target, Value};

const LOST_RUNNING: &str = "configuration lost in the outage";
const LOST_RESTARTED: &str = "configuration lost in a restart";
const FOLLOWS_AGAIN: &str = "time until changes apply again";

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "balancer-config-store-down",
    title: "kill -9 of the registry that holds the configuration, then a restart of the balancer",
    promise: "the last good configuration stays in effect, also after the restart, and no request fails",
    targets: &[
        NO_ERRORS,
        NO_WRONG_BYTES,
        Target::at_most(LOST_RUNNING, 0.0, "times", "the registry's last document is an invalid one"),
        Target::at_most(LOST_RESTARTED, 0.0, "times", "the first response comes from the copy on disk"),
        Target::at_most(
            FOLLOWS_AGAIN,
            2.5,
            "s",
            "from the first write to the restarted registry; a watch backs off for up to 2 s",
        ),
    ],
    controls: &[failpoint("no-last-good", &[LOST_RESTARTED])],
    repeats: REPEATS,
    run_repeat: |ctx| Box::pin(run(ctx)),
};

const FOLLOW_MAX: Duration = Duration::from_secs(40);

async fn run(ctx: RunContext) -> Result<Repeat, DrillError> {
    let mut fleet = Balanced::start(&ctx, Layout { follows_registry: true, ..Layout::default() }).await?;
    fleet.publish(&fleet.config(1, None)).await?;
    if !fleet.serves(1, FOLLOW_MAX).await {
        return Err(DrillError::not_serving(
            "the balancer did not apply the registry's configuration",
            FOLLOW_MAX,
        ));
    }
    let mut repeat = Repeat::new(ctx.seed);
    let is_lost = |version| Value::Measured(f64::from(version != Some(1)));

    let load = Load::constant(&ctx, &fleet, PER_SECOND)?;
    fleet.publish(&fleet.config(2, None).replace("pool = \"app\"", "pool = \"missing\"")).await?;
    sleep(ctx.phase(1, 5)).await;
    fleet.kill_registry()?;
    sleep(ctx.phase(3, 60)).await;
    repeat.record(LOST_RUNNING, is_lost(fleet.version().await));
    // The load ends here, because a restart of the only balancer fails requests whatever it serves.
    let load = load.finish().await?;

    fleet.stop().await?;
    if !ctx.has(Mechanism::Cache) {
        fleet.erase_data()?;
    }
    repeat.record(LOST_RESTARTED, is_lost(Some(fleet.start_again().await?)));

    fleet.restart_registry().await?;
    fleet.publish(&fleet.config(3, None)).await?;
    let published = ctx.clock.now();
    let took = fleet.serves(3, FOLLOW_MAX).await.then(|| ctx.clock.now().since(published));
    repeat.record(FOLLOWS_AGAIN, Value::seconds(took));
    Ok(conclude(repeat, load, &fleet.layout.pools))
}
