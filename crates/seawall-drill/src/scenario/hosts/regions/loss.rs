//! Drills: the database's home region loses power, another takes over by itself, and the home returns by a failback.
//!
//! Just before the loss, the home is cut off from the other region, so that it has commits that the other lacks.

use std::time::Duration;

use tokio::time::sleep;

use super::super::{FAILED_REQUESTS, POLL_INTERVAL, Run, audit};
use super::at_risk::{AtRisk, REUSED};
use super::{EAST, Layout, ThirdSite, WEST, approve_until, local_reads, longest_outage};
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

const RTO: Target = Target::at_most(
    "service from another region",
    45.0,
    "s",
    "until every operation of every system succeeds",
);
const LOST: &str = "lost in the failover";
pub(super) const LOST_SPAN: &str = "time that the lost writes span (RPO)";
const MISSED: Target =
    Target::at_most("chat messages missed", 0.0, "messages", "each session gets every message that survived");
const FAILBACK: Target =
    Target::informational("outage, failback", "s", "from the command until the last failure");
const FAILED: Target = Target::informational(FAILED_REQUESTS, "requests", "the clients do not retry");

pub(super) const LAG_MAX: Duration = Duration::from_secs(5);
pub(super) const HOLD: &str = "failover = 'automatic'\nlag_max = '5s'\non_lag = 'hold'";
pub(super) const ALERT: &str = "failover = 'automatic'\nlag_max = '5s'\non_lag = 'alert'";
/// Well below the time after which Patroni gives up a synchronous standby.
const SYNCHRONOUS_CUT: Duration = Duration::from_secs(2);

const fn targets(lost: Target, span: Target) -> [Target; 15] {
    [
        RTO,
        lost,
        span,
        REUSED,
        MISSED,
        local_reads::REDIRECT,
        local_reads::GRAPH,
        local_reads::HISTORY,
        local_reads::WRITE,
        FAILBACK,
        audit::LOST,
        audit::DUPLICATED,
        audit::WRONG,
        FAILED,
        audit::ACKNOWLEDGED,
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
        let is_synchronous = !ctx.options.without.contains(&Mechanism::Synchronous);
        let layout = Layout { is_synchronous, third_site: Some(ThirdSite::Witness), settings: ALERT };
        Box::pin(async move {
            super::run(&ctx, &SYNCHRONOUS, layout, async |run| script(run, SYNCHRONOUS_CUT).await)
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
        Target::at_most(LOST_SPAN, LAG_MAX.as_secs_f64(), "s", "the home holds writes at the bound"),
    ),
    controls: &[NegativeControl { control: Control::Without(Mechanism::Hold), breaks: &[LOST_SPAN] }],
    repeats: 1,
    run_repeat: |ctx| {
        let settings = if ctx.options.without.contains(&Mechanism::Hold) { ALERT } else { HOLD };
        let layout = Layout { is_synchronous: false, third_site: Some(ThirdSite::Witness), settings };
        Box::pin(async move {
            super::run(&ctx, &ASYNCHRONOUS, layout, async |run| script(run, 2 * LAG_MAX).await)
        })
    },
};

async fn script(run: &mut Run<'_>, cut: Duration) -> Result<(), DrillError> {
    local_reads::measure(run).await?;
    let (east, west) = (&run.cluster.nodes()[EAST], &run.cluster.nodes()[WEST]);
    let cut_at = run.begin("east is cut off from west".to_owned());
    run.cluster.network.partition(&[east], &[west])?;
    sleep(cut).await;

    let loss = run.phases.len();
    run.begin("east loses power".to_owned());
    east.power_off()?;
    run.cluster.network.heal()?;
    let at_risk = AtRisk::take(run, cut_at, LAG_MAX).await;
    if run.ctx.options.without.contains(&Mechanism::Hold) {
        // Beyond the bound, nothing is promoted without approval.
        approve_until(run, WEST, &["east"], run.now() + run.recovery_timeout()).await?;
    }
    let is_serving = run.wait_until_serving(run.seconds(5, 60)).await;
    run.repeat.record(RTO.name, if is_serving { longest_outage(run, loss) } else { Value::Never });
    if !is_serving {
        return Err(DrillError::not_serving("west did not take over", run.recovery_timeout()));
    }
    let losses = at_risk.settle(run).await?;
    run.repeat.record(LOST, Value::Measured(losses.count as f64));
    run.repeat.record(LOST_SPAN, Value::seconds(Some(losses.span)));
    run.repeat.record(REUSED.name, Value::Measured(losses.reused as f64));

    let failback = fail_back(run).await?;
    run.load.drain().await?;
    run.repeat.record(FAILBACK.name, longest_outage(run, failback));
    let missed = run.load.missed_messages().await;
    run.repeat
        .record(MISSED.name, missed.map_or_else(Value::NotMeasured, |count| Value::Measured(count as f64)));
    Ok(())
}

/// Boots `east` and moves the database and the clients back to it. Returns the phase of the move.
async fn fail_back(run: &mut Run<'_>) -> Result<usize, DrillError> {
    run.begin("east boots".to_owned());
    run.cluster.nodes()[EAST].power_on()?;
    run.cluster.restart_member(EAST)?;
    run.start_node(EAST).await?;
    let phase = run.phases.len();
    let began = run.begin("seawall region failback east".to_owned());
    run.cluster.call_operator(WEST, &["region", "failback", "east"]).await?;
    run.note("the failback is complete".to_owned());
    while run.cluster.sites()?.resolved_region() != EAST
        || run.cluster.members()?.is_primary(EAST).await != Some(true)
    {
        if run.now().since(began) > 2 * run.recovery_timeout() {
            return Err(DrillError::not_serving(
                "east did not get its clients and its database back",
                2 * run.recovery_timeout(),
            ));
        }
        sleep(5 * POLL_INTERVAL).await;
    }
    run.note("the clients use east".to_owned());
    run.wait_until_serving(run.now().since(began) + run.seconds(3, 10)).await;
    Ok(phase)
}
