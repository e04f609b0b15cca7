//! Drill: both synchronous regions are destroyed, and the asynchronous one takes over. Then it is destroyed too, and
//! all three are rebuilt from S3. The drill runs the runbooks' commands, without a person's time to decide.

use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use tokio::time::sleep;

use super::super::cluster::succeed;
use super::super::{FAILED_REQUESTS, Run, audit};
use super::at_risk::{AtRisk, REUSED};
use super::backups::{self, ARCHIVE_TIMEOUT};
use super::{EAST, Layout, SOUTH, ThirdSite, WEST, approve_until, longest_outage};
use crate::scenario::{Control, DrillError, Mechanism, NegativeControl, Scenario, Target, Value};

const RTO: Duration = Duration::from_secs(180);
const LAG_MAX: Duration = Duration::from_secs(5);
/// The archive's timeout, and the upload of one segment.
const ARCHIVE_RPO: Duration = ARCHIVE_TIMEOUT.saturating_add(Duration::from_secs(5));

/// The measures of one disaster.
struct Measures {
    rto: Target,
    lost: Target,
    span: Target,
}

const fn measures(names: [&'static str; 3], rpo: Duration, rationale: &'static str) -> Measures {
    Measures {
        rto: Target::at_most(
            names[0],
            RTO.as_secs_f64(),
            "s",
            "until every operation of every system succeeds",
        ),
        lost: Target::informational(names[1], "writes", "acknowledged, and missing afterwards"),
        span: Target::at_most(names[2], rpo.as_secs_f64(), "s", rationale),
    }
}

const STANDBY: Measures = measures(
    ["service from the asynchronous region", "lost with two regions", "time that they span, two regions"],
    LAG_MAX,
    "the lag bound",
);
const BACKUP: Measures = measures(
    ["service from the backup", "lost with all regions", "time that they span, all regions"],
    ARCHIVE_RPO,
    "archive_timeout, which is 15 s here, and an upload",
);

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "disaster-recovery",
    title: "all regions but the asynchronous one are destroyed, and then all, under load on all systems",
    promise: "every system serves again within 3 minutes (RTO), first from the asynchronous region and then from a \
              backup in S3; no more is lost than the lag bound and the archive's timeout allow (RPO)",
    targets: &[
        STANDBY.rto,
        STANDBY.lost,
        STANDBY.span,
        BACKUP.rto,
        BACKUP.lost,
        BACKUP.span,
        REUSED,
        audit::LOST,
        audit::DUPLICATED,
        audit::WRONG,
        Target::informational(FAILED_REQUESTS, "requests", "the clients do not retry"),
        audit::ACKNOWLEDGED,
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Backup),
        breaks: &[BACKUP.span.name, audit::LOST.name],
    }],
    repeats: 1,
    run_repeat: |ctx| {
        let settings = "lag_max = '5s'";
        let layout = Layout { is_synchronous: true, third_site: Some(ThirdSite::RegionAndS3), settings };
        Box::pin(async move { super::run(&ctx, &SCENARIO, layout, script) })
    },
};

async fn script(run: &mut Run<'_>) -> Result<(), DrillError> {
    backups::back_up(run.ctx, &run.cluster).await?;
    run.note("the database has a backup".to_owned());
    let mut reused = survive(run, &[EAST, WEST], &STANDBY, promote_south).await?;
    // Writes that only the promoted region has archived must come back too.
    sleep(ARCHIVE_RPO + LAG_MAX).await;
    reused += survive(run, &[SOUTH], &BACKUP, restore_all).await?;
    run.repeat.record(REUSED.name, Value::Measured(reused as f64));
    super::prepare(run.ctx, &run.cluster).await
}

/// Destroys `regions`, runs `runbook` and records the measures. Returns the number of reused ids.
async fn survive(
    run: &mut Run<'_>,
    regions: &[usize],
    measures: &Measures,
    runbook: impl AsyncFnOnce(&mut Run<'_>) -> Result<(), DrillError>,
) -> Result<usize, DrillError> {
    let names: Vec<&str> = regions.iter().map(|region| super::REGIONS[*region]).collect();
    let (phase, rpo) = (run.phases.len(), Duration::from_secs_f64(measures.span.at_most.unwrap_or_default()));
    let began = run.begin(format!("destroyed: {}", names.join(" and ")));
    run.cluster.destroy(regions)?;
    let at_risk = AtRisk::take(run, began, rpo).await;
    run.repeat.record(measures.rto.name, Value::Never);
    runbook(run).await?;
    if !run.wait_until_serving_within(run.seconds(5, 30), RTO + LAG_MAX).await {
        return Err(DrillError::not_serving("the service did not return", RTO));
    }
    run.repeat.record(measures.rto.name, longest_outage(run, phase));
    let losses = at_risk.settle(run).await?;
    run.repeat.record(measures.lost.name, Value::Measured(losses.count as f64));
    run.repeat.record(measures.span.name, Value::seconds(Some(losses.span)));
    Ok(losses.reused)
}

async fn promote_south(run: &mut Run<'_>) -> Result<(), DrillError> {
    let (ctx, host, deadline) = (run.ctx, &run.cluster.nodes()[SOUTH], run.now() + RTO);
    if !ctx.options.without.contains(&Mechanism::Recovery) {
        let (setup, sites) = run.cluster.sites_mut()?;
        sites.stop_global_registry(SOUTH);
        let data = sites.global_registry_data(SOUTH);
        let args = ["registry", "recover", "--data", &data.to_string_lossy()];
        succeed(host.start("recover", &ctx.options.binary, &args)?, host, "recover").await?;
        sites.start_global_registry(ctx, setup, SOUTH)?;
        run.note("the global registry is recovered from south's member".to_owned());
    }
    for lost in [&["east", "--to", "south"][..], &["west"]] {
        approve_until(run, SOUTH, lost, deadline).await?;
    }
    Ok(())
}

async fn restore_all(run: &mut Run<'_>) -> Result<(), DrillError> {
    let (ctx, nodes) = (run.ctx, run.cluster.nodes());
    nodes.iter().try_for_each(|node| node.power_on())?;
    let setup = &run.cluster.setup;
    let data = try_join_all(nodes.iter().map(|node| backups::restore_data(ctx, setup, node)));
    try_join(backups::restore_database(ctx, setup, &nodes[EAST]), data).await?;
    run.note("the database and the data directories are restored".to_owned());
    (0..nodes.len()).try_for_each(|node| run.cluster.restart_member(node))?;
    run.cluster.start_all().await?;
    run.note("all regions are ready".to_owned());
    Ok(())
}
