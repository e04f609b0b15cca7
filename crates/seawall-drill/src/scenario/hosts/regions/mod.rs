//! Drills on several regions, which run the directories that `seawall cluster init --regions` writes.
//!
//! A region is one host with all systems, an operator, Patroni and a member of the global registry. `east` is the home
//! of the database and the clients' nearest region. The clients' host is in no region, so it is close to all: the
//! delay that they see is the servers' own. The load and the audit are those of the other drills on several hosts.

mod at_risk;
mod backups;
pub(in crate::scenario) mod disaster;
mod homes;
mod local_reads;
pub(in crate::scenario) mod loss;
pub(in crate::scenario) mod partition;
pub(in crate::scenario) mod resolver;
pub(in crate::scenario) mod second_failure;
mod sites;

use std::time::Duration;

use seawall_policy::Mono;
use serde_json::Value as Json;

pub(super) use self::sites::Sites;
use super::cluster::Cluster;
use super::journal::System;
use super::setup::OPERATOR_PORT;
use super::{POLL_INTERVAL, Run, api, measure, on_network};
use crate::scenario::traffic::{TIMEOUT, Traffic};
use crate::scenario::{DrillError, Repeat, RunContext, Scenario, Value};

/// A layout leaves some of them idle.
const HOSTS: [&str; 6] = ["east1", "west1", "south1", "witness", "client", "s3"];
const REGIONS: [&str; 3] = ["east", "west", "south"];
/// Indexes of the hosts. Those of a region's host are also the index of its node and of its Patroni.
const EAST: usize = 0;
const WEST: usize = 1;
const SOUTH: usize = 2;
const WITNESS: usize = 3;
const CLIENT: usize = 4;
const STORAGE: usize = 5;

/// One way, so a round trip takes 80 ms.
pub(in crate::scenario) const DELAY: Duration = Duration::from_millis(40);

/// Between two attempts to approve a failover, which needs an operator that holds the lease.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// What `regions.toml` says.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    /// Whether `east` and `west` replicate synchronously.
    is_synchronous: bool,
    third_site: Option<ThirdSite>,
    /// The top-level keys.
    settings: &'static str,
}

#[derive(Clone, Copy, PartialEq)]
enum ThirdSite {
    Witness,
    /// The asynchronous region `south`. All regions then have backups, in an S3 service that is close to all.
    RegionAndS3,
}

impl Layout {
    pub(super) fn regions(&self) -> usize {
        if self.third_site == Some(ThirdSite::RegionAndS3) { 3 } else { 2 }
    }

    /// Whether a failover may lose acknowledged writes.
    pub(super) fn is_lossy(&self) -> bool {
        !self.is_synchronous || self.third_site == Some(ThirdSite::RegionAndS3)
    }
}

/// Builds the regions, puts them under load and runs `script`. Blocks.
fn run(
    ctx: &RunContext,
    scenario: &Scenario,
    layout: Layout,
    script: impl AsyncFnOnce(&mut Run<'_>) -> Result<(), DrillError> + Send,
) -> Result<Repeat, DrillError> {
    on_network(ctx, scenario, &HOSTS, async |network| {
        measure(ctx, scenario, Cluster::create_regions(ctx, network, layout)?, script).await
    })
}

/// Waits until a cluster of regions replicates, and sets its backups up. Does nothing on another cluster.
pub(super) async fn prepare(ctx: &RunContext, cluster: &Cluster<'_>) -> Result<(), DrillError> {
    let Ok(sites) = cluster.sites() else { return Ok(()) };
    sites.members.wait_settled(!sites.layout.is_synchronous).await?;
    if sites.layout.third_site == Some(ThirdSite::RegionAndS3) {
        backups::set_up(ctx, cluster).await?;
    }
    Ok(())
}

/// Repeats `seawall region failover --approve ARGS` against the operator of `region` until it succeeds.
async fn approve_until(
    run: &mut Run<'_>,
    region: usize,
    args: &[&str],
    deadline: Mono,
) -> Result<(), DrillError> {
    let command = [&["region", "failover", "--approve"], args].concat();
    while let Err(error) = run.cluster.call_operator(region, &command).await {
        if run.now() > deadline {
            return Err(error);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    run.note(format!("the approved failover of {} is complete", args[0]));
    Ok(())
}

/// The longest outage of any system in a phase.
fn longest_outage(run: &Run<'_>, phase: usize) -> Value {
    Value::longest(System::ALL.into_iter().map(|system| run.load.journal.outage(system, &run.phases[phase])))
}

/// Returns the first `GET /v1/regions` in `region` that meets the condition.
async fn wait_for(
    run: &Run<'_>,
    region: usize,
    problem: &str,
    is_met: impl Fn(&Json) -> bool,
) -> Result<Json, DrillError> {
    let mut operator = Traffic::connect(run.cluster.direct(OPERATOR_PORT).swap_remove(region));
    let deadline = run.now() + run.recovery_timeout();
    while run.now() < deadline {
        let response = operator.send(api::get("/v1/regions"), TIMEOUT).await;
        if let Some(status) = response.ok().and_then(|response| api::parse(&response).ok()).filter(&is_met) {
            return Ok(status);
        }
        tokio::time::sleep(5 * POLL_INTERVAL).await;
    }
    Err(DrillError::not_serving(problem, run.recovery_timeout()))
}
