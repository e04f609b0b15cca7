//! The registry's own servers in the catalog: one node each, with the service `consul` and the check `serfHealth`.
//!
//! Every server sends the leader a heartbeat once a second. The leader lists it, and turns its check critical when
//! the heartbeats stop. Only changes go through the log.
//!
//! A server's node is called `registry.node_name`, unless another server has the same setting. Then that name is a
//! *shared node*, which belongs to no machine and never fails, and each server's node takes its member name.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Rng;
use serde::{Deserialize, Serialize};

use crate::cluster::Errand;
use crate::machine::{CheckSpec, Command, Machine, NodeSpec, Registration, ServiceSpec, Status, Weights};
use crate::service::{Denied, OWN_CHECK, OWN_SERVICE, Registry};
use crate::uuid;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Intervals without a heartbeat until a server has failed. They are counted and not timed, so that a leader that was
/// paused fails no server.
const MISSED_MAX: u32 = 5;

/// Keys in the `Meta` of the service `consul`.
const ID: &str = "seawall-id";
const NODE_NAME: &str = "seawall-node-name";
const MEMBER_NAME: &str = "seawall-member-name";
const PEER_ADDRESS: &str = "seawall-peer-address";
/// A key in the node's `Meta`.
const VERSION: &str = "seawall-version";

/// How a server describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Its Raft id.
    pub id: String,
    /// `registry.node_name`.
    pub node_name: String,
    /// `registry.cluster.name`, or its peer address.
    pub member_name: String,
    /// Where the other servers reach it.
    pub peer_address: String,
    /// `registry.advertise`.
    pub address: String,
    /// Its HTTP port.
    pub port: u16,
    /// `registry.datacenter`.
    pub datacenter: String,
    /// Its build.
    pub version: String,
}

/// A server as the catalog has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) node: String,
    pub(crate) server: Server,
    pub(crate) is_alive: bool,
}

/// What the leader knows about the other servers' heartbeats.
#[derive(Default)]
pub(crate) struct Liveness {
    term: u64,
    /// Intervals since the last heartbeat, by Raft id.
    missed: HashMap<String, u32>,
}

/// Every listed server.
pub(crate) fn listings(machine: &Machine) -> Vec<Listing> {
    let listing = |name: &str| {
        let (node, service) = (machine.node(name)?, machine.service(name, OWN_SERVICE)?);
        let meta = |key: &str| service.meta.get(key).cloned();
        let server = Server {
            id: meta(ID)?,
            node_name: meta(NODE_NAME)?,
            member_name: meta(MEMBER_NAME)?,
            peer_address: meta(PEER_ADDRESS)?,
            address: node.address.clone(),
            port: service.port,
            datacenter: node.datacenter.clone(),
            version: node.meta.get(VERSION)?.clone(),
        };
        let is_alive = machine.check(name, OWN_CHECK).is_some_and(|check| check.status == Status::Passing);
        Some(Listing { node: name.to_owned(), server, is_alive })
    };
    machine.nodes_with(OWN_SERVICE).filter_map(listing).collect()
}

/// The node of the server with this Raft id.
pub(crate) fn node_of<'a>(machine: &'a Machine, id: &str) -> Option<&'a str> {
    let has_id = |node: &&str| {
        machine
            .service(node, OWN_SERVICE)
            .is_some_and(|service| service.meta.get(ID).is_some_and(|own| own == id))
    };
    machine.nodes_with(OWN_SERVICE).find(has_id)
}

/// The id of a server's node follows from its name, so that it outlives the server's disk.
pub(crate) fn node_id(datacenter: &str, name: &str) -> String {
    uuid(&mut Rng::new(xxhash_rust::xxh3::xxh3_64(format!("{datacenter}/{name}").as_bytes())))
}

impl Server {
    pub(crate) fn node(&self, name: &str) -> NodeSpec {
        NodeSpec {
            name: name.to_owned(),
            id: node_id(&self.datacenter, name),
            address: self.address.clone(),
            datacenter: self.datacenter.clone(),
            tagged: ["lan", "lan_ipv4", "wan", "wan_ipv4"]
                .map(|tag| (tag.to_owned(), self.address.clone()))
                .into(),
            meta: [(VERSION.to_owned(), self.version.clone())].into(),
        }
    }

    fn service(&self) -> ServiceSpec {
        let meta = [
            (ID, &self.id),
            (NODE_NAME, &self.node_name),
            (MEMBER_NAME, &self.member_name),
            (PEER_ADDRESS, &self.peer_address),
        ];
        ServiceSpec {
            id: OWN_SERVICE.into(),
            name: OWN_SERVICE.into(),
            tags: Vec::new(),
            address: String::new(),
            port: self.port,
            socket_path: String::new(),
            meta: meta.map(|(key, value)| (key.to_owned(), value.clone())).into(),
            tagged: BTreeMap::new(),
            weights: Weights { passing: 1, warning: 1 },
            enable_tag_override: false,
            kind: String::new(),
        }
    }

    /// The same process, or its replacement on an empty disk.
    fn is_same_as(&self, other: &Server) -> bool {
        self.id == other.id || self.peer_address == other.peer_address
    }

    /// The name of its node while `node_name` is shared.
    fn alias(&self, listed: &[Listing]) -> &str {
        let is_taken = |other: &Listing| {
            other.node == self.member_name && other.is_alive && !self.is_same_as(&other.server)
        };
        if self.member_name == self.node_name || listed.iter().any(is_taken) {
            &self.peer_address
        } else {
            &self.member_name
        }
    }
}

impl Listing {
    fn register(&self) -> Command {
        register(self.server.node(&self.node), Some(self.server.service()), self.is_alive)
    }
}

/// Writes a node with its check. Without a service, an existing node keeps its address.
fn register(node: NodeSpec, service: Option<ServiceSpec>, is_alive: bool) -> Command {
    let (status, output) = match is_alive {
        true => (Status::Passing, "Agent alive and reachable"),
        false => (Status::Critical, "Agent not live or unreachable"),
    };
    let check = CheckSpec {
        id: OWN_CHECK.into(),
        name: "Serf Health Status".into(),
        status,
        notes: String::new(),
        output: output.into(),
        service_id: String::new(),
        kind: String::new(),
        ttl_ms: None,
        deregister_after_ms: None,
        definition: serde_json::json!({}),
        keep: false,
    };
    let skip_node_update = service.is_none();
    Command::Register(Box::new(Registration {
        node,
        skip_node_update,
        service,
        checks: vec![check],
        replace_checks: false,
    }))
}

fn unlist(node: &str) -> Command {
    Command::DeregisterService { node: node.to_owned(), id: OWN_SERVICE.into() }
}

/// The commands that list `server` as alive; none if it is. `is_present` says whether a Raft id is part of this cluster,
/// and not left over from a restored backup.
fn plan_listing(machine: &Machine, server: &Server, is_present: &dyn Fn(&str) -> bool) -> Vec<Command> {
    let listed = listings(machine);
    let name = &server.node_name;
    let shares_name = |other: &Listing| {
        other.server.node_name == *name
            && if server.is_same_as(&other.server) {
                other.node != *name
            } else {
                is_present(&other.server.id)
            }
    };
    let is_shared = listed.iter().any(shares_name);
    let node = if is_shared { server.alias(&listed) } else { name };
    let wanted = Listing { node: node.to_owned(), server: server.clone(), is_alive: true };

    let mut commands = Vec::new();
    if !listed.contains(&wanted) {
        commands.push(wanted.register());
    }
    let renamed = listed.iter().filter(|old| old.server.id == server.id && old.node != node);
    commands.extend(renamed.map(|old| unlist(&old.node)));
    if is_shared && (machine.service(name, OWN_SERVICE).is_some() || machine.check(name, OWN_CHECK).is_none())
    {
        // The server that had the name first may be down, and must not take the shared node with it.
        if let Some(first) =
            listed.iter().find(|first| first.node == *name && !server.is_same_as(&first.server))
        {
            commands
                .push(Listing { node: first.server.alias(&listed).to_owned(), ..first.clone() }.register());
        }
        commands.extend([unlist(name), register(server.node(name), None, true)]);
    }
    commands
}

/// The commands for a server whose heartbeats have stopped. One that has no vote is not expected back and is no longer
/// listed; its node stays while services or sessions are on it.
fn plan_failure(machine: &Machine, listing: &Listing, is_voter: bool) -> Vec<Command> {
    let node = &listing.node;
    let is_empty = machine.services_on(node).count() == 1 && machine.sessions_on(node).next().is_none();
    if !is_voter && is_empty && *node != listing.server.node_name {
        return vec![Command::DeregisterNode { node: node.clone() }];
    }
    let failed = listing.is_alive.then(|| Listing { is_alive: false, ..listing.clone() }.register());
    failed.into_iter().chain((!is_voter).then(|| unlist(node))).collect()
}

impl Registry {
    /// Sends the leader one heartbeat; returns once this server is listed there.
    pub(crate) async fn announce(&self) -> Result<(), Denied> {
        self.send(Errand::Heartbeat(self.me.clone())).await
    }

    /// Sends heartbeats and, while this server leads, looks for missing ones. Runs until a stop.
    pub(crate) async fn keep_listed(self: Arc<Self>) {
        while self.tasks.sleep(HEARTBEAT_INTERVAL).await {
            let round = async {
                // What fails here is tried again in the next round.
                if self.has_leader() && self.announce().await.is_ok() {
                    drop(self.fail_silent_servers().await);
                }
            };
            tokio::select! {
                () = round => {}
                _ = self.tasks.stopping() => return,
            }
        }
    }

    /// Takes a heartbeat, at the leader.
    pub(crate) async fn take_heartbeat(&self, server: &Server) -> Result<(), Denied> {
        let mut liveness = self.liveness().await;
        liveness.missed.insert(server.id.clone(), 0);
        let commands = {
            let is_present = |id: &str| {
                self.is_voter(id) || liveness.missed.get(id).is_some_and(|missed| *missed < MISSED_MAX)
            };
            plan_listing(&self.state.machine(), server, &is_present)
        };
        self.decide_all(commands).await
    }

    async fn fail_silent_servers(&self) -> Result<(), Denied> {
        if !self.takes_charge() {
            return Ok(());
        }
        let mut liveness = self.liveness().await;
        let mut commands = Vec::new();
        {
            let machine = self.state.machine();
            let before = std::mem::take(&mut liveness.missed);
            for listing in listings(&machine) {
                let id = &listing.server.id;
                let missed = before.get(id).map_or(1, |missed| missed.saturating_add(1));
                liveness.missed.insert(id.clone(), missed);
                if missed == MISSED_MAX + 1 && listing.is_alive {
                    tracing::warn!(node = listing.node, "registry server failed: no heartbeat");
                }
                if missed > MISSED_MAX {
                    commands.extend(plan_failure(&machine, &listing, self.is_voter(id)));
                }
            }
        }
        self.decide_all(commands).await
    }

    /// Held until the commands that follow from it are applied, so that two servers never claim one name.
    async fn liveness(&self) -> tokio::sync::MutexGuard<'_, Liveness> {
        let mut liveness = self.liveness.lock().await;
        let term = self.cluster().term;
        if liveness.term != term {
            *liveness = Liveness { term, missed: HashMap::new() };
        }
        liveness
    }

    fn is_voter(&self, id: &str) -> bool {
        self.cluster().members.0.iter().any(|member| member.id.to_string() == id)
    }

    async fn decide_all(&self, commands: Vec<Command>) -> Result<(), Denied> {
        for command in commands {
            self.log.decide(&command)?.done().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(number: u8, node_name: &str) -> Server {
        Server {
            id: format!("id{number}"),
            node_name: node_name.into(),
            member_name: format!("n{number}"),
            peer_address: format!("10.0.0.{number}:8300"),
            address: format!("10.0.0.{number}"),
            port: 8500,
            datacenter: "dc1".into(),
            version: "1".into(),
        }
    }

    fn apply(machine: &mut Machine, commands: Vec<Command>) {
        for command in commands {
            machine.apply(machine.index() + 1, &command);
        }
    }

    /// Lists the servers in turn, and checks that a second heartbeat of each changes nothing.
    fn list(machine: &mut Machine, servers: &[Server]) -> Vec<String> {
        let is_present = |id: &str| servers.iter().any(|server| server.id == id);
        for server in servers {
            apply(machine, plan_listing(machine, server, &is_present));
        }
        for server in servers {
            assert_eq!(plan_listing(machine, server, &is_present), [], "{server:?}");
        }
        listings(machine).into_iter().map(|listing| listing.node).collect()
    }

    fn commands_then(machine: &mut Machine, plan: impl Fn(&Machine) -> Vec<Command>) {
        let commands = plan(machine);
        apply(machine, commands);
    }

    #[test]
    fn a_server_keeps_its_node_name_unless_another_has_it_too() {
        assert_eq!(list(&mut Machine::new(), &[server(1, "a"), server(2, "b")]), ["a", "b"]);
        let mut machine = Machine::new();
        assert_eq!(list(&mut machine, &[server(1, "a"), server(2, "a"), server(3, "b")]), ["b", "n1", "n2"]);
        assert_eq!(machine.check("a", OWN_CHECK).unwrap().status, Status::Passing);
        assert_eq!(
            list(&mut machine, &[server(1, "a")]),
            ["b", "n1", "n2"],
            "a name stays when the others go"
        );
    }

    #[test]
    fn equal_member_names_fall_back_to_the_peer_address() {
        let named = |number, name: &str| Server { member_name: name.into(), ..server(number, "a") };
        let nodes = list(&mut Machine::new(), &[named(1, "a"), named(2, "x"), named(3, "x")]);
        assert_eq!(nodes, ["10.0.0.1:8300", "10.0.0.3:8300", "x"]);
    }

    #[test]
    fn a_restored_backup_leaves_the_name_to_the_new_server() {
        let mut machine = Machine::new();
        list(&mut machine, &[server(1, "a")]);
        assert_eq!(list(&mut machine, &[server(2, "a")]), ["a"]);
        assert_eq!(machine.node("a").unwrap().address, "10.0.0.2");
    }

    #[test]
    fn a_failed_voter_stays_listed_and_a_failed_non_voter_does_not() {
        let mut machine = Machine::new();
        list(&mut machine, &[server(1, "a"), server(2, "a")]);
        commands_then(&mut machine, |machine| plan_failure(machine, &listings(machine)[0], true));
        commands_then(&mut machine, |machine| plan_failure(machine, &listings(machine)[1], false));
        let left: Vec<_> =
            listings(&machine).into_iter().map(|listing| (listing.node, listing.is_alive)).collect();
        assert_eq!((left, machine.nodes_count()), (vec![("n1".to_owned(), false)], 2));
    }
}
