//! The servers' side: registers agents' nodes, and keeps them alive.
//!
//! An agent's node has the check `serfHealth` with a TTL, which its heartbeats renew. It is a lease like any other, so a
//! heartbeat writes nothing to the log, and a leader change, restart or pause fails no agent.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Mono;
use serde_json::{Value, json};

use crate::api::bodies;
use crate::api::error::ApiError;
use crate::api::options::ParseOptions;
use crate::caller::Caller;
use crate::cluster::ForwardedRequest;
use crate::error::{RegistryError, Result};
use crate::leases::HeartbeatOutcome;
use crate::machine::model::OWN_CHECK;
use crate::machine::{Check, CheckSpec, Command, Machine, Node, NodeSpec, Registration, Status, Topic};
use crate::servers::server_records;
use crate::service::Registry;

/// Five heartbeats, and time for an agent to restart.
const TTL_MS: u64 = 10_000;
/// A failed agent's node is removed after this long, as in Consul.
const REMOVE_AFTER: Duration = Duration::from_secs(72 * 3600);
/// Each sweep reads all nodes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
const OUTPUT: &str = "Agent alive and reachable";
/// Serf's member status codes.
pub(super) const ALIVE: u8 = 1;
const FAILED: u8 = 4;

/// Parses a heartbeat, which is a registration of only a node.
pub(crate) fn parse(body: &[u8], options: &ParseOptions) -> Result<NodeSpec, ApiError> {
    match bodies::catalog_register(body, options)? {
        Registration { node, skip_node_update: false, service: None, checks, .. } if checks.is_empty() => {
            Ok(node)
        }
        _ => Err(ApiError::bad_request("A heartbeat registers only a node")),
    }
}

/// The node's `serfHealth`, with the status that a heartbeat gives it.
pub(super) fn alive_check(node: &NodeSpec) -> CheckSpec {
    CheckSpec {
        id: OWN_CHECK.into(),
        name: "Serf Health Status".into(),
        status: Status::Passing,
        // Identifies the holder of the name. The node's own fields cannot: the catalog API may overwrite them. The
        // address tells apart two machines that were cloned with their data directory.
        notes: format!("agent {} at {}", node.id, node.address),
        output: OUTPUT.into(),
        ..CheckSpec::default()
    }
}

/// An entry of `/v1/agent/members`.
pub(super) fn member(node: &Node, is_alive: bool) -> Value {
    json!({
        "Name": node.name,
        "Addr": node.address,
        // Agents have no port for each other.
        "Port": 0,
        "Tags": {
            "build": "1.15.4:seawall", "dc": node.datacenter, "id": node.id, "role": "node", "segment": "", "vsn": "2",
        },
        "Status": if is_alive { ALIVE } else { FAILED },
        "ProtocolMin": 1,
        "ProtocolMax": 5,
        "ProtocolCur": 2,
        "DelegateMin": 2,
        "DelegateMax": 5,
        "DelegateCur": 4,
    })
}

/// The `serfHealth` of a node, if it is an agent's.
fn agent_check<'a>(machine: &'a Machine, node: &str) -> Option<&'a Check> {
    machine.check(node, OWN_CHECK).map(|check| &**check).filter(|check| check.ttl_ms.is_some())
}

/// Self-preservation keeps a silent agent's check passing.
fn is_alive(check: &Check) -> bool {
    check.status == Status::Passing && !check.is_stale()
}

fn is_registered(stored: &Node, node: &NodeSpec) -> bool {
    (&stored.id, &stored.address, &stored.tagged, &stored.meta)
        == (&node.id, &node.address, &node.tagged, &node.meta)
}

/// When the leader first saw each failed agent, with the modify index of its check.
#[derive(Default)]
struct Failures(HashMap<String, (u64, Mono)>);

impl Failures {
    /// Returns the nodes that have been failed for [`REMOVE_AFTER`].
    fn sweep(&mut self, machine: &Machine, now: Mono) -> Vec<String> {
        let checks = machine.nodes().filter_map(|node| agent_check(machine, &node.name));
        let failed = checks.filter(|check| check.status == Status::Critical).map(|check| {
            let earlier = self.0.get(&check.node).filter(|(modified, _)| *modified == check.modified);
            (check.node.clone(), earlier.copied().unwrap_or((check.modified, now)))
        });
        self.0 = failed.collect();
        let overdue = self.0.iter().filter(|(_, (_, since))| now.since(*since) >= REMOVE_AFTER);
        overdue.map(|(node, _)| node.clone()).collect()
    }
}

impl Registry {
    /// Registers an agent's node or renews its lease. Returns the node's name as the catalog spells it, and a version
    /// that changes with anything on the node, and with the cluster.
    pub(crate) async fn agent_heartbeat(&self, node: NodeSpec) -> Result<Value> {
        if !self.is_server {
            return Err(RegistryError::Invalid("This process is not a registry server".to_owned()));
        }
        let name = node.name.clone();
        self.run_on_leader(ForwardedRequest::AgentHeartbeat(Box::new(node))).await?;
        let (cluster, machine) = (self.cluster().cluster, self.state.machine());
        let name = machine.node_ignoring_case(&name).map_or(name, |node| node.name.clone());
        let state = format!("{cluster:?} {}", machine.index_of(&Topic::Node(name.clone())));
        Ok(json!({ "Node": name, "Version": xxhash_rust::xxh3::xxh3_64(state.as_bytes()) }))
    }

    pub(crate) async fn handle_agent_heartbeat(&self, mut node: NodeSpec) -> Result<()> {
        let desired = CheckSpec { ttl_ms: Some(TTL_MS), ..alive_check(&node) };
        {
            // Expiries are submitted under this lock, so one that is under way precedes the registration below.
            let mut leases = self.state.leases();
            let machine = self.state.machine();
            let stored = machine.node_ignoring_case(&node.name);
            if let Some(stored) = stored {
                node.name.clone_from(&stored.name);
            }
            let taken = |holder: &str| {
                let name = &node.name;
                Err(RegistryError::Invalid(format!(
                    "Node name {name:?} is in use by {holder}; set agent.node_name"
                )))
            };
            match agent_check(&machine, &node.name).filter(|check| check.status == Status::Passing) {
                Some(check) if check.notes != desired.notes => return taken(&check.notes),
                Some(check) => {
                    let outcome = leases.heartbeat(check, Status::Passing, OUTPUT, self.now());
                    let is_current = stored.is_some_and(|stored| is_registered(stored, &node));
                    if outcome == HeartbeatOutcome::Renewed && is_current {
                        self.metrics.heartbeats.inc();
                        return Ok(());
                    }
                }
                None => {
                    let scope = self.scope(&machine, Caller::Local);
                    let servers = server_records(&machine).into_iter();
                    let names = servers.flat_map(|record| [record.node, record.server.node_name]);
                    if names
                        .chain([scope.own, scope.shared].map(str::to_owned))
                        .any(|name| name.eq_ignore_ascii_case(&node.name))
                    {
                        return taken("a registry server");
                    }
                }
            }
        }
        let checks = vec![desired];
        self.register(Registration {
            node,
            skip_node_update: false,
            service: None,
            checks,
            replace_checks: false,
        })
        .await
    }

    /// The agents as entries of `/v1/agent/members`.
    pub(crate) fn agent_members(&self) -> Vec<Value> {
        let machine = self.state.machine().clone();
        let entry = |node: &Node| Some(member(node, is_alive(agent_check(&machine, &node.name)?)));
        machine.nodes().filter_map(|node| entry(node)).collect()
    }

    /// Removes the nodes of agents that failed long ago, while this server leads. Runs until shutdown.
    pub(crate) async fn remove_failed_agents(self: Arc<Self>) {
        let mut failures = Failures::default();
        while self.tasks.sleep(SWEEP_INTERVAL).await {
            // Followers keep count too, or a cluster that changes its leader every day would remove nothing.
            let machine = self.state.machine().clone();
            for node in failures.sweep(&machine, self.now()) {
                // An agent that returns at this moment registers again.
                let Ok(proposal) = self.log.submit_as_leader(&Command::DeregisterNode { node: node.clone() })
                else {
                    break;
                };
                if proposal.applied().await.is_ok() {
                    tracing::info!(node, "failed agent removed");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::{node, register};

    #[test]
    fn agent_that_self_preservation_holds_is_not_alive() {
        for (output, expected) in [(OUTPUT, true), (crate::preservation::STALE_OUTPUT, false)] {
            let (mut machine, check) = (Machine::new(), alive_check(&node("a")));
            machine.apply(2, &register(node("a"), None, vec![CheckSpec { output: output.into(), ..check }]));
            assert_eq!(is_alive(machine.check("a", OWN_CHECK).unwrap()), expected);
        }
    }

    #[test]
    fn only_an_agent_that_stays_failed_is_removed() {
        let (mut machine, mut failures) = (Machine::new(), Failures::default());
        let set = |machine: &mut Machine, name, status, ttl_ms| {
            let check = CheckSpec { status, ttl_ms, ..alive_check(&node(name)) };
            machine.apply(machine.index() + 1, &register(node(name), None, vec![check]));
        };
        set(&mut machine, "alive", Status::Passing, Some(TTL_MS));
        set(&mut machine, "server", Status::Critical, None);
        for name in ["failed", "returns"] {
            set(&mut machine, name, Status::Critical, Some(TTL_MS));
        }
        assert!(failures.sweep(&machine, Mono(0)).is_empty());
        set(&mut machine, "returns", Status::Passing, Some(TTL_MS));
        set(&mut machine, "returns", Status::Critical, Some(TTL_MS));
        assert!(failures.sweep(&machine, Mono(0) + (REMOVE_AFTER - SWEEP_INTERVAL)).is_empty());
        assert_eq!(failures.sweep(&machine, Mono(0) + REMOVE_AFTER), ["failed"]);
    }
}
