//! Drills on hosts that do not form a whole installation: datacenters, zones, routers, agents, Cassandra,
//! or one system by itself. Those of an installation are schedules of [`chaos`](super::chaos).

pub(super) mod agents;
pub(super) mod anycast;
pub(super) mod api;
pub(super) mod datacenter_loss;
pub(super) mod dns_clients;
pub(super) mod geodns_failover;
pub(super) mod history;
pub(super) mod logs;
pub(super) mod members;
pub(super) mod scale;
pub(super) mod setup;
pub(super) mod zone_loss;

use std::time::Duration;

use seawall_rig::hosts::Network;

use super::verdict::judge;
use super::{DrillError, Repeat, RunContext, Scenario, Verdict};

/// Between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `measure` on the host named `client`, and keeps the logs of a failed run.
fn on_network(
    ctx: &RunContext,
    scenario: &Scenario,
    hosts: &[&str],
    measure: impl AsyncFnOnce(&Network) -> Result<Repeat, DrillError> + Send,
) -> Result<Repeat, DrillError> {
    let dir = logs::unused_dir(&ctx.dir);
    let network = Network::create_in(&dir, hosts)?;
    let client =
        network.hosts().iter().find(|host| host.name() == "client").expect("every drill has clients");
    let result = client.enter(|| crate::block_on(measure(&network)))?;
    let result = result.map_err(DrillError::setup("start a runtime"))?;
    let has_passed = result.as_ref().is_ok_and(|repeat| {
        let measures = judge(scenario.targets, std::slice::from_ref(repeat));
        Verdict::worst_of(measures.iter().filter_map(|measure| measure.verdict)) == Verdict::Pass
    });
    let logs = match &ctx.options.keep {
        Some(_) => Some(dir),
        // A negative control is meant to fail.
        None if has_passed || (result.is_ok() && ctx.options.is_control()) => None,
        None => logs::keep(network.hosts()),
    };
    match (result, logs) {
        (Ok(mut repeat), Some(logs)) => {
            let at_s = repeat.events.last().map_or(0.0, |event| event.at_s);
            let description = format!("the hosts' logs are in {}", logs.display());
            repeat.events.push(super::Event { at_s, description });
            Ok(repeat)
        }
        (Err(error), Some(logs)) => Err(DrillError::WithLogs { logs, source: Box::new(error) }),
        (result, None) => result,
    }
}
