//! One process with the registry, the balancer, links and an operator that adds links processes.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_rig::client::Client;
use serde_json::Value as Json;

use super::{
    DrillError, Mechanism, Member, PASSING, POLL_INTERVAL, READY_TIMEOUT, RunContext, free_addresses,
    get_json, poll, spec, wire,
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Every redirect reads the store, and the failpoint limits each process to 200 reads per second. The policy's times
/// are seconds where the defaults are minutes.
const CONFIG: &str = r#"
links.cache_entries = 1
links.cache_ttl = "1ms"
operator.scrape_interval = "500ms"
operator.scaling.interval = "500ms"
operator.scaling.window = "3s"

[operator.scaling.group.links]
max = 6
policy.target = [{ metric = "requests", kind = "average", value = 110 }]
policy.scale_in.window = "6s"
"#;

pub(in crate::scenario) struct ScaledLinks {
    front: Member,
    pub(in crate::scenario) balancer: SocketAddr,
    registry: SocketAddr,
}

impl ScaledLinks {
    pub(in crate::scenario) async fn start(ctx: &RunContext) -> Result<ScaledLinks, DrillError> {
        let [registry, balancer, admin, links, operator] = free_addresses()?;
        let driver = if ctx.options.without.contains(&Mechanism::Autoscaling) { "observe" } else { "local" };
        let config = format!(
            "registry.listen = \"{registry}\"\nregistry.cluster.listen = \"127.0.0.1:0\"\n\
             discovery.registry = [\"{registry}\"]\nbalancer.listen = \"{balancer}\"\n\
             balancer.admin.listen = \"{admin}\"\nlinks.listen = \"{links}\"\noperator.listen = \"{operator}\"\n\
             operator.systems = [\"registry\", \"balancer\", \"links\"]\n{CONFIG}driver = \"{driver}\"\n"
        );
        let mut spec =
            spec(ctx, "front", &["registry", "balancer", "links", "operator"], "data", &config, &[])?;
        spec.args.extend(["--failpoint".into(), "slow-store".into()]);
        let fleet = ScaledLinks { front: Member::start_ready(operator, spec).await?, balancer, registry };
        let is_routed = async || {
            let response =
                Client::new(balancer, QUERY_TIMEOUT).send(wire::follow("drill-none"), QUERY_TIMEOUT).await;
            response.ok().filter(|response| response.status() == 404)
        };
        let routed = poll(READY_TIMEOUT, is_routed).await;
        routed
            .map(|_| fleet)
            .ok_or(DrillError::not_serving("the balancer did not reach links", READY_TIMEOUT))
    }

    /// The number of links processes that pass in the registry.
    pub(in crate::scenario) async fn instances(&self) -> Option<usize> {
        Some(get_json(&mut Client::new(self.registry, QUERY_TIMEOUT), PASSING).await?.as_array()?.len())
    }

    /// The operator's decisions, oldest first, without those that it only observed.
    pub(in crate::scenario) async fn decisions(&self) -> Option<Vec<Json>> {
        let json =
            get_json(&mut Client::new(self.front.address, QUERY_TIMEOUT), "/v1/scaling/decisions").await?;
        Some(
            json["decisions"]
                .as_array()?
                .iter()
                .rev()
                .filter(|d| d["outcome"] != "observed")
                .cloned()
                .collect(),
        )
    }
}

/// The added processes would survive a kill of the operator, so it gets the time to stop them.
impl Drop for ScaledLinks {
    fn drop(&mut self) {
        let process = &mut self.front.process;
        drop(process.terminate());
        for _ in 0..READY_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
            if process.check_alive().is_err() {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
