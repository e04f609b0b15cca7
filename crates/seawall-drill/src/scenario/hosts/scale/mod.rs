//! Drills of chat, the graph and the feed on a changing set of hosts, through one balancer.
//!
//! `edge` runs the registry and the balancer, and up to four more hosts run the system under test. Unlike the other
//! drills on several hosts, clients never try a second balancer, so every failure is the system's own.
//!
//! The drills of a lost host put the same workloads on a whole installation.

pub(in crate::scenario) mod chat;
pub(in crate::scenario) mod feed;
pub(in crate::scenario) mod graph;
pub(in crate::scenario) mod pacer;
pub(in crate::scenario) mod scale_out;
mod site;
pub(in crate::scenario) mod storm;

use std::time::Duration;

use self::site::Site;
use crate::scenario::{DrillError, Repeat, RunContext, Scenario, Value};

/// Builds the rig and runs `script` on it. Blocks.
fn run(
    ctx: &RunContext,
    scenario: &Scenario,
    script: impl AsyncFnOnce(&mut Site<'_>) -> Result<(), DrillError> + Send,
) -> Result<Repeat, DrillError> {
    super::on_network(ctx, scenario, &site::NAMES, async |network| {
        let mut site = Site::create(ctx, network)?;
        script(&mut site).await?;
        Ok(site.finish())
    })
}

fn p99(mut samples: Vec<Duration>) -> Option<Duration> {
    samples.sort_unstable();
    samples.get(samples.len() * 99 / 100).copied()
}

/// NOT MEASURED without samples.
pub(in crate::scenario) fn p99_seconds(samples: Vec<Duration>) -> Value {
    p99(samples).map_or(Value::NotMeasured("there was no sample".to_owned()), |p99| Value::seconds(Some(p99)))
}
