//! Separates a restored catalog from the installation that it was copied from, and tells the administrator what a
//! restored server waits for. [`seawall_consensus::restored`] decides whether it joins a cluster or starts one.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_consensus::restored::RestoreWait;

use crate::machine::model::OWN_SERVICE;
use crate::machine::probe::Probe;
use crate::machine::{CheckSpec, Command, Machine, NodeSpec, Registration, Service, ServiceSpec, Shared};
use crate::servers::ID;
use crate::service::Registry;

/// As in every [`seawall_cluster::Registration`].
const DEREGISTER_AFTER_MS: u64 = 60_000;
/// Running peers have responded by then, so a restore that needs no help logs no advice.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// The commands that remove Seawall's own instances, whose addresses are the original's. Those that belong in this
/// catalog register again with their next heartbeat.
pub(crate) fn remove_own_instances(machine: &Machine) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in machine.nodes().map(|node| &node.name) {
        let own = machine.services_on(node).filter(|service| is_own_instance(machine, node, service));
        commands.extend(
            own.map(|service| Command::DeregisterService { node: node.clone(), id: service.id.clone() }),
        );
    }
    commands
}

/// Goes by the form of the registration, because release 0.2.0 marks only the instances that have a store.
pub(crate) fn is_own_instance(machine: &Machine, node: &str, service: &Service) -> bool {
    let Service { id, name, address, port, .. } = service;
    let heartbeat = machine.check(node, &format!("service:{id}")).filter(|check| check.ttl_ms.is_some());

    *id == format!("{name}-{address}-{port}")
        && heartbeat.is_some_and(|check| check.deregister_after_ms == Some(DEREGISTER_AFTER_MS))
}

/// The commands that pass a server's catalog node and its loopback checks from its `old` Raft id to its `new` one.
pub(crate) fn change_server_id(machine: &Machine, old: &str, new: &str) -> Vec<Command> {
    let register = |node: &str, service, checks| {
        let node = NodeSpec { name: node.to_owned(), ..NodeSpec::default() };
        let registration =
            Registration { node, skip_node_update: true, service, checks, replace_checks: false };
        Command::Register(Box::new(registration))
    };

    let mut commands = Vec::new();
    if let Some(node) = crate::servers::node_of(machine, old)
        && let Some(record) = machine.service(node, OWN_SERVICE)
    {
        let mut record = ServiceSpec::from(&**record);
        record.meta.insert(ID.to_owned(), new.to_owned());
        commands.push(register(node, Some(record), Vec::new()));
    }

    for check in machine.checks() {
        let Some(probe) = check.probe.as_ref().filter(|probe| probe.origin == old) else { continue };
        let probe = Some(Shared::new(Probe { origin: new.to_owned(), ..Probe::clone(probe) }));
        commands.push(register(&check.node, None, vec![CheckSpec { probe, ..CheckSpec::from(&**check) }]));
    }
    commands
}

/// The cause and the way out, as `/-/ready` shows them.
pub(crate) fn advice(wait: &RestoreWait) -> &'static str {
    match wait {
        RestoreWait::Silent(_) => {
            "restored, and waiting for every other registry node to respond; if they are lost for good, stop this one \
             and run `seawall registry recover --data DIR`"
        }
        RestoreWait::Deferring => {
            "restored, and waiting for another voter to start the cluster; if none has a backup, stop this node and run \
             `seawall registry recover --data DIR`"
        }
        RestoreWait::Joining(_) => {
            "restored, and waiting for the running cluster's leader to reach this node's address; if that cluster has \
             lost its majority, stop a surviving node and run `seawall registry recover --data DIR` there"
        }
        RestoreWait::Copy { .. } => {
            "restored at a new address beside the running cluster; to run a separate copy, empty \
             registry.cluster.join; to join the cluster, stop this node and run `rm -r DIR/registry`"
        }
        RestoreWait::Foreign { .. } => {
            "restored, but another registry node has the state of a different cluster; stop the nodes whose state you \
             want to discard, and run `rm -r DIR/registry` on them"
        }
    }
}

impl Registry {
    /// Logs each reason for which this restored server waits, until it has a cluster.
    pub(crate) async fn report_restore(self: Arc<Self>, data: PathBuf) {
        let mut reported = None;
        while self.tasks.sleep(REPORT_INTERVAL).await {
            let Some(wait) = self.cluster().restore_wait else { return };
            if reported.as_ref() == Some(&wait) {
                continue;
            }

            let advice = advice(&wait).replace("DIR", &data.to_string_lossy());
            match &wait {
                RestoreWait::Silent(peers) => tracing::warn!(silent = peers.join(","), "{advice}"),
                RestoreWait::Deferring | RestoreWait::Joining(_) => tracing::info!("{advice}"),
                RestoreWait::Copy { peer } => tracing::error!(peer, "{advice}"),
                RestoreWait::Foreign { peer, theirs, ours } => {
                    tracing::error!(peer, peer_cluster = theirs, backup_cluster = ours, "{advice}");
                }
            }
            reported = Some(wait);
        }
    }
}
