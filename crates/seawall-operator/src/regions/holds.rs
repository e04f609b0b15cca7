//! Each host's statement of the regions for which it holds writes.
//!
//! `on_lag = "hold"` does not show that a failover loses little: a host can be set to go on without a region, and a
//! region that was lost is exempt until it has caught up. The statements are in the global registry, which a primary
//! must reach, so they outlast the home and do not depend on the link to the standby.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_store::{AppliedHold, Files};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Shared;
use super::observation::Observation;
use super::topology::{Database, Failover, OnLag, Topology};
use crate::Context;
use crate::records::{Condition, Records};

const PREFIX: &str = "holds/";
const INTERVAL: Duration = Duration::from_millis(500);
/// An unchanged statement is written again after this many rounds, for a registry that was rebuilt.
const REPEAT_ROUNDS: u32 = 600;

/// By [`key`].
pub(super) type Statements = BTreeMap<String, Statement>;

/// An [`AppliedHold`] as it is stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Statement {
    pub(super) timeline: u64,
    pub(super) bounds_ms: BTreeMap<String, u64>,
}

impl From<AppliedHold> for Statement {
    fn from(hold: AppliedHold) -> Statement {
        let bounds = hold.bounds.into_iter().map(|(region, bound)| (region, bound.as_millis() as u64));
        Statement { timeline: hold.timeline, bounds_ms: bounds.collect() }
    }
}

pub(super) fn key(database: &str, host: &str) -> String {
    format!("{PREFIX}{database}/{host}")
}

fn are_used(topology: &Topology) -> bool {
    topology.on_lag == OnLag::Hold && topology.failover == Failover::Automatic
}

/// Passes if every host that has used the primary on `timeline` has kept its writes within `lag_max` of `region`.
pub(super) fn check(seen: &Observation, database: &str, timeline: u64, region: &str) -> Result<(), String> {
    let mut result = Err("no host has stated that it holds writes for it".to_owned());
    for host in seen.topology.regions.iter().flat_map(|region| &region.hosts) {
        let statement = seen.holds.get(&key(database, host));
        let statement = statement.ok_or_else(|| format!("{host} has not stated that it holds writes"))?;
        if statement.timeline < timeline {
            continue;
        }
        let bound = statement.bounds_ms.get(region).copied().map(Duration::from_millis);
        if bound.is_none_or(|bound| bound > seen.topology.lag_max) {
            return Err(format!("{host} may not have held writes for it"));
        }
        result = Ok(());
    }
    result
}

pub(super) async fn read(records: &Records, topology: &Topology) -> Result<Statements, String> {
    if !are_used(topology) {
        return Ok(Statements::new());
    }
    let stored = records.list(PREFIX).await.map_err(|error| error.to_string())?;
    Ok(stored
        .into_iter()
        .filter_map(|one| Some((one.key, serde_json::from_value(one.value).ok()?)))
        .collect())
}

/// Stores this host's statement whenever it changes. A process that has not reached the primary leaves the last one.
pub(super) async fn publish(
    shared: &Shared,
    files: &Files,
    topology: &Topology,
    site: &str,
    database: &Database,
) {
    let mut stored = None;
    let mut round = 0;
    while are_used(topology) && shared.context.host.tasks.sleep(INTERVAL).await {
        round = (round + 1) % REPEAT_ROUNDS;
        let statement =
            files.applied_hold(&database.name).filter(|hold| hold.timeline > 0).map(Statement::from);
        if statement.is_none() || (statement == stored && round != 0) {
            continue;
        }

        let Some(host) = own_host(&shared.context, topology, site).await else { continue };
        let always = Condition { is_fenced: false, version: None };
        let result = shared.sites.records().put(&key(&database.name, host), &json!(statement), always).await;
        stored = statement.filter(|_| result.is_ok());
    }
}

/// This host's name in `regions.toml`.
async fn own_host<'a>(context: &Context, topology: &'a Topology, site: &str) -> Option<&'a str> {
    let address = context.host.node().advertise?;
    for host in &topology.region(site)?.hosts {
        if context.peers.client.resolve(host).await.is_ok_and(|found| found.contains(&address)) {
            return Some(host);
        }
    }
    None
}
