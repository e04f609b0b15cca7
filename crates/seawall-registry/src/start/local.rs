//! Opens the registry of an agent or a gossip node, which holds only what was registered at that process.
//!
//! It is a Raft cluster of one without a peer port. Registrations are therefore durable, and TTLs, active checks and the
//! agent API work as on a server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_consensus::{NodeConfig, Timing};
use seawall_net::host::Host;
use seawall_store::Files;

use super::Opened;
use crate::machine::{CheckSpec, Command, Machine, NodeSpec, Registration};
use crate::service::Role;
use crate::state::State;
use crate::storage::RaftSetup;
use crate::{Config, StartError};

/// One machine's services take little space, and a short log is replayed at once.
const LOG_BYTES_MAX: u64 = 1 << 20;
/// A sole voter has no follower to reassure.
const TIMING: Timing = Timing { heartbeat: Duration::from_millis(500), election: Duration::from_secs(5) };

/// Opens the log in the subdirectory `dir`. `addr` is where other machines reach the HTTP port, and `catalog` is
/// described at [`Role::Local`].
pub async fn open(
    config: &Config,
    dir: &'static str,
    catalog: Option<Arc<State>>,
    addr: SocketAddr,
    files: &Files,
    host: &Host,
) -> Result<Opened, StartError> {
    let node = NodeConfig {
        name: dir.to_owned(),
        address: String::new(),
        seeds: Vec::new(),
        wants_vote: true,
        force_bootstrap: true,
        timing: TIMING,
        log_bytes_max: LOG_BYTES_MAX,
    };
    let raft = RaftSetup { dir, config: node, listener: None, secret: None };
    let is_agent = catalog.is_none();
    let opened = Opened::open(config, Role::Local { catalog }, raft, addr, files, host).await?;
    let registry = &opened.registry;
    registry.catch_up().await.map_err(StartError::CatchUp)?;
    let commands = move_to(&registry.state.machine(), &registry.me.node(&registry.me.node_name), is_agent);
    for command in commands {
        registry.propose(command).await.map_err(StartError::CatchUp)?;
    }
    Ok(opened)
}

/// The commands that make `node` the only node. Its name or address may have changed since the last start.
fn move_to(machine: &Machine, node: &NodeSpec, is_agent: bool) -> Vec<Command> {
    let register = |service, checks| {
        let (node, skip_node_update, replace_checks) = (node.clone(), false, false);
        Command::Register(Box::new(Registration { node, skip_node_update, service, checks, replace_checks }))
    };
    let mut commands = vec![register(None, Vec::new())];
    // A node that a client registered in a gossip node's catalog has other metadata, and stays.
    for old in machine
        .nodes()
        .filter(|old| old.name != node.name && (is_agent || old.meta.keys().eq(node.meta.keys())))
    {
        commands.extend(
            machine.services_on(&old.name).map(|service| register(Some((&**service).into()), Vec::new())),
        );
        commands.extend(
            machine.checks_on(&old.name).map(|check| register(None, vec![CheckSpec::from(&**check)])),
        );
        commands.push(Command::DeregisterNode { node: old.name.clone() });
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::{check, node, register, web};

    #[test]
    fn renamed_node_keeps_its_services_and_checks() {
        let mut machine = Machine::new();
        let old = NodeSpec { meta: [("rack".to_owned(), "r1".to_owned())].into(), ..node("old") };
        machine.apply(2, &register(old, Some(web("web-1")), vec![check("alive", "web-1")]));
        for command in move_to(&machine, &node("new"), true) {
            machine.apply(machine.index() + 1, &command);
        }
        assert_eq!((machine.nodes_count(), machine.instance("new", "web-1").unwrap().checks.len()), (1, 1));
    }
}
