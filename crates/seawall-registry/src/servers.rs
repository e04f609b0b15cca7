//! Registers the registry's own servers in the catalog: one node each, with the service `consul` and the
//! check `serfHealth`.
//!
//! Every server sends the leader a heartbeat once a second. The leader registers it, and turns its check
//! critical when the heartbeats stop. Only changes go through the log.
//!
//! A server's node is called `registry.node_name`, or gets a name from `naming`. If several servers have the same
//! name, it is that of their *shared node*, which belongs to no machine and never fails, and each server's node takes
//! its member name.

pub(crate) mod departure;
mod naming;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Rng;
use serde::{Deserialize, Serialize};

use crate::cluster::ForwardedRequest;
use crate::error::{RegistryError, Result};
use crate::ids::uuid;
use crate::machine::model::{OWN_CHECK, OWN_SERVICE};
use crate::machine::{CheckSpec, Command, Machine, NodeSpec, Registration, ServiceSpec, Status, Weights};
use crate::service::Registry;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Missed intervals before a server is marked failed. Counted rather than timed, so a paused leader marks no
/// server failed.
const MISSED_MAX: u32 = 5;
pub(crate) const FAILED_AFTER: Duration = HEARTBEAT_INTERVAL.saturating_mul(MISSED_MAX);
const FAILED_OUTPUT: &str = "Agent not live or unreachable";

/// The commands and fields that this build applies. 1 adds active checks, prepared queries and events.
pub(crate) const FEATURE_LEVEL: u32 = 3;
/// Adds the commands that spare Seawall's own records, and the owners of sessions.
pub(crate) const RESERVED_KEYS_LEVEL: u32 = 2;
/// Adds tokens with rules, roles, expiry, logins and the replication of ACLs.
pub(crate) const ACL_RULES_LEVEL: u32 = 3;
/// Adds the balancers' shared certificates to the records that a recursive delete spares.
pub(crate) const ACME_KEYS_LEVEL: u32 = 3;

/// The node of a server that runs alone. Up to 0.2.0 it was the default of every server.
pub(crate) const DEFAULT_NAME: &str = "registry-1";
/// The shared node of servers that have never shared a name. It is created when a service needs it.
pub(crate) const SHARED_NAME: &str = "seawall-shared";

/// Keys in the `Meta` of the service `consul`.
pub(crate) const ID: &str = "seawall-id";
pub const NODE_NAME: &str = "seawall-node-name";
pub(crate) const SHARED_NODE: &str = "seawall-shared-node";
const MEMBER_NAME: &str = "seawall-member-name";
pub(crate) const PEER_ADDRESS: &str = "seawall-peer-address";
const FEATURES: &str = "seawall-features";
/// A key in the node's `Meta`.
const VERSION: &str = "seawall-version";

/// A server's identity and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerInfo {
    /// Its Raft id.
    pub id: String,
    /// `registry.node_name`. If that is empty, `registry-1` until the leader has resolved it.
    pub node_name: String,
    /// If `registry.node_name` is empty, the name to take unless the catalog has one for this server.
    #[serde(default)]
    pub default_name: Option<String>,
    /// In the catalog: a name that this cluster's servers once shared, which remains that of their shared node.
    #[serde(skip)]
    pub shared_node: Option<String>,
    /// `registry.cluster.name`, or its peer address.
    pub member_name: String,
    pub peer_address: String,
    /// `registry.advertise`.
    pub address: String,
    pub port: u16,
    /// `registry.datacenter`.
    pub datacenter: String,
    pub version: String,
    /// Its build's `FEATURE_LEVEL`.
    #[serde(default)]
    pub features: u32,
}

/// A server's entry in the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerRecord {
    pub(crate) node: String,
    pub(crate) server: ServerInfo,
    pub(crate) is_alive: bool,
}

/// The leader's record of server heartbeats.
#[derive(Default)]
pub(crate) struct Liveness {
    term: u64,
    /// Intervals since the last heartbeat, by Raft id.
    missed: HashMap<String, u32>,
}

pub(crate) fn server_records(machine: &Machine) -> Vec<ServerRecord> {
    let record = |name: &str| {
        let (node, service) = (machine.node(name)?, machine.service(name, OWN_SERVICE)?);
        let meta = |key: &str| service.meta.get(key).cloned();
        let server = ServerInfo {
            id: meta(ID)?,
            node_name: meta(NODE_NAME)?,
            default_name: None,
            shared_node: meta(SHARED_NODE),
            member_name: meta(MEMBER_NAME)?,
            peer_address: meta(PEER_ADDRESS)?,
            address: node.address.clone(),
            port: service.port,
            datacenter: node.datacenter.clone(),
            version: node.meta.get(VERSION)?.clone(),
            features: meta(FEATURES).and_then(|level| level.parse().ok()).unwrap_or(0),
        };
        let is_alive = machine.check(name, OWN_CHECK).is_some_and(|check| check.status == Status::Passing);
        Some(ServerRecord { node: name.to_owned(), server, is_alive })
    };
    machine.nodes_with(OWN_SERVICE).filter_map(record).collect()
}

pub(crate) fn node_of<'a>(machine: &'a Machine, id: &str) -> Option<&'a str> {
    machine.nodes_with(OWN_SERVICE).find(|node| meta_on(machine, node, ID) == Some(id))
}

/// One value of the server record on `node`.
pub(crate) fn meta_on<'a>(machine: &'a Machine, node: &str, key: &str) -> Option<&'a str> {
    machine.service(node, OWN_SERVICE)?.meta.get(key).map(String::as_str)
}

/// Derives a server's node id from its name, so the id survives the loss of its disk.
pub(crate) fn node_id(datacenter: &str, name: &str) -> String {
    uuid(&mut Rng::new(xxhash_rust::xxh3::xxh3_64(format!("{datacenter}/{name}").as_bytes())))
}

impl ServerInfo {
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
            (FEATURES, &self.features.to_string()),
        ];
        let meta = meta.into_iter().chain(self.shared_node.as_ref().map(|node| (SHARED_NODE, node)));
        ServiceSpec {
            id: OWN_SERVICE.into(),
            name: OWN_SERVICE.into(),
            tags: Vec::new(),
            address: String::new(),
            port: self.port,
            socket_path: String::new(),
            meta: meta.map(|(key, value)| (key.to_owned(), value.clone())).collect(),
            tagged: BTreeMap::new(),
            weights: Weights { passing: 1, warning: 1 },
            enable_tag_override: false,
            kind: String::new(),
        }
    }

    /// Whether `other` is the same server, or its replacement on an empty disk.
    fn is_same_as(&self, other: &ServerInfo) -> bool {
        self.id == other.id || self.peer_address == other.peer_address
    }

    /// The server's node name while `node_name` is shared.
    fn alias(&self, records: &[ServerRecord]) -> &str {
        let is_taken = |other: &ServerRecord| {
            other.node == self.member_name && other.is_alive && !self.is_same_as(&other.server)
        };
        if self.member_name == self.node_name || records.iter().any(is_taken) {
            &self.peer_address
        } else {
            &self.member_name
        }
    }
}

impl ServerRecord {
    fn shares_name(&self) -> bool {
        self.node != self.server.node_name
    }

    /// `None` stands for [`SHARED_NAME`].
    pub(crate) fn shared_node(&self) -> Option<&str> {
        if self.shares_name() { Some(&self.server.node_name) } else { self.server.shared_node.as_deref() }
    }

    fn register(&self) -> Command {
        register(self.server.node(&self.node), Some(self.server.service()), self.is_alive)
    }
}

/// Builds the registration of a node with its check. Without a service, an existing node keeps its address.
pub(crate) fn register(node: NodeSpec, service: Option<ServiceSpec>, is_alive: bool) -> Command {
    let (status, output) = match is_alive {
        true => (Status::Passing, "Agent alive and reachable"),
        false => (Status::Critical, FAILED_OUTPUT),
    };
    let check = CheckSpec {
        id: OWN_CHECK.into(),
        name: "Serf Health Status".into(),
        status,
        output: output.into(),
        ..CheckSpec::default()
    };
    let skip_node_update = service.is_none();
    let checks = vec![check];
    let registration = Registration { node, skip_node_update, service, checks, replace_checks: false };
    Command::Register(Box::new(registration))
}

fn deregister(node: &str) -> Command {
    Command::DeregisterService { node: node.to_owned(), id: OWN_SERVICE.into() }
}

/// The commands that register `server` as alive; empty if it already is. `is_present` says whether a Raft id
/// belongs to this cluster, rather than to a restored backup.
fn plan_registration(
    machine: &Machine,
    server: &ServerInfo,
    is_present: &dyn Fn(&str) -> bool,
    voters: usize,
) -> Vec<Command> {
    let records = server_records(machine);
    let server = &naming::resolve(machine, server, is_present);
    let name = &server.node_name;
    let has_name = |other: &ServerRecord| {
        let is_namesake = other.server.node_name == *name && !server.is_same_as(&other.server);
        other.shared_node() == Some(name) || (is_namesake && is_present(&other.server.id))
    };
    // The servers of 0.1.0 have no records.
    let was_shared =
        records.is_empty() && voters > 1 && name == DEFAULT_NAME && machine.check(name, OWN_CHECK).is_some();
    let is_shared = was_shared || records.iter().any(has_name);
    let node = if is_shared { server.alias(&records) } else { name };
    let desired = ServerRecord { node: node.to_owned(), server: server.clone(), is_alive: true };

    let mut commands = Vec::new();
    let own = || records.iter().filter(|old| old.server.id == server.id);
    for old in own().filter(|old| old.shares_name() && !is_shared) {
        commands.extend(naming::stop_sharing(machine, old));
    }
    if !records.contains(&desired) {
        commands.push(desired.register());
    }
    for old in own().filter(|old| old.node != node && old.node != *name) {
        commands.extend(naming::rename(machine, &old.node, &desired));
    }
    if is_shared && (machine.service(name, OWN_SERVICE).is_some() || machine.check(name, OWN_CHECK).is_none())
    {
        // Move the server that had the name first: if it is down, the shared node must not fail with it.
        if let Some(first) =
            records.iter().find(|first| first.node == *name && !server.is_same_as(&first.server))
        {
            let node = first.server.alias(&records).to_owned();
            commands.push(ServerRecord { node, ..first.clone() }.register());
        }
        commands.extend([deregister(name), register(server.node(name), None, true)]);
    }
    commands
}

/// The commands for a server whose heartbeats have stopped. A learner is not expected back and is
/// deregistered; its node stays while it has services, checks or sessions.
fn plan_failure(machine: &Machine, record: &ServerRecord, is_voter: bool) -> Vec<Command> {
    let node = &record.node;
    let is_empty = machine.services_on(node).count() == 1 && machine.sessions_on(node).next().is_none();
    let has_checks = !record.shares_name() && machine.node_checks(node).count() > 1;
    if !is_voter && is_empty && !has_checks {
        return vec![Command::DeregisterNode { node: node.clone() }];
    }
    let failed = record.is_alive.then(|| ServerRecord { is_alive: false, ..record.clone() }.register());
    failed.into_iter().chain((!is_voter).then(|| deregister(node))).collect()
}

impl Registry {
    /// Sends the leader one heartbeat; returns once this server is in the catalog.
    pub(crate) async fn send_heartbeat(&self) -> Result<()> {
        self.run_on_leader(ForwardedRequest::Heartbeat(self.me.clone())).await
    }

    /// Refuses `feature` while a server runs a build without it. Such a server would stop at a command that it cannot
    /// decode, or drop a field and diverge.
    pub async fn require_feature(&self, feature: &str) -> Result<()> {
        self.require_level(1, feature).await
    }

    pub(crate) async fn require_level(&self, level: u32, feature: &str) -> Result<()> {
        let outdated = || {
            let (records, voters) = (self.server_records(), self.cluster().members);
            let is_listed = |id: String| records.iter().any(|record| record.server.id == id);
            let unlisted = voters.0.iter().find(|voter| !is_listed(voter.id.to_string()));
            let is_member = |record: &&ServerRecord| record.is_alive || self.is_voter(&record.server.id);
            let older = records.iter().filter(is_member).find(|record| record.server.features < level);
            unlisted.map(|voter| voter.name.clone()).or(older.map(|record| record.server.member_name.clone()))
        };
        if !self.is_server || outdated().is_none() {
            return Ok(());
        }
        self.catch_up().await?;
        outdated().map_or(Ok(()), |name| {
            Err(RegistryError::Invalid(format!(
                "{feature} need a newer build on every registry server; upgrade or remove {name}"
            )))
        })
    }

    /// Sends heartbeats and, on the leader, detects failed servers. Runs until shutdown.
    pub(crate) async fn run_heartbeats(self: Arc<Self>) {
        while self.tasks.tick(HEARTBEAT_INTERVAL).await {
            let round = async {
                // The next round retries any failure.
                if self.has_leader() && self.send_heartbeat().await.is_ok() {
                    drop(self.fail_silent_servers().await);
                }
            };
            tokio::select! {
                () = round => {}
                _ = self.tasks.stopping() => return,
            }
        }
    }

    pub(crate) async fn handle_heartbeat(&self, server: &ServerInfo) -> Result<()> {
        let mut liveness = self.liveness().await;
        liveness.missed.insert(server.id.clone(), 0);
        let commands = {
            let is_present = |id: &str| {
                self.is_voter(id) || liveness.missed.get(id).is_some_and(|missed| *missed < MISSED_MAX)
            };
            let voters = self.cluster().members.0.len();
            plan_registration(&self.state.machine(), server, &is_present, voters)
        };
        self.propose_all(commands).await
    }

    async fn fail_silent_servers(&self) -> Result<()> {
        if !self.sync_leadership() {
            return Ok(());
        }
        let mut liveness = self.liveness().await;
        let mut commands = Vec::new();
        {
            let machine = self.state.machine();
            let before = std::mem::take(&mut liveness.missed);
            for record in server_records(&machine) {
                let id = &record.server.id;
                let missed = before.get(id).map_or(1, |missed| missed.saturating_add(1));
                liveness.missed.insert(id.clone(), missed);
                if missed == MISSED_MAX + 1 && record.is_alive {
                    tracing::warn!(node = record.node, "registry server failed: no heartbeat");
                }
                if missed > MISSED_MAX {
                    commands.extend(plan_failure(&machine, &record, self.is_voter(id)));
                }
                if self.is_voter(id) {
                    commands.extend(departure::plan(&machine, &record.node, missed));
                }
            }
        }
        self.propose_all(commands).await
    }

    /// Locks the liveness table. Hold the guard until the resulting commands are applied, so two servers
    /// never claim one name.
    async fn liveness(&self) -> tokio::sync::MutexGuard<'_, Liveness> {
        let mut liveness = self.liveness.lock().await;
        let term = self.cluster().term;
        if liveness.term != term {
            *liveness = Liveness { term, missed: HashMap::new() };
        }
        liveness
    }

    pub(crate) fn is_voter(&self, id: &str) -> bool {
        self.cluster().members.0.iter().any(|member| member.id.to_string() == id)
    }

    async fn propose_all(&self, commands: Vec<Command>) -> Result<()> {
        for command in commands {
            self.log.submit_as_leader(&command)?.applied().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn server(number: u8, node_name: &str) -> ServerInfo {
        ServerInfo {
            id: format!("id{number}"),
            node_name: node_name.into(),
            default_name: None,
            shared_node: None,
            member_name: format!("n{number}"),
            peer_address: format!("10.0.0.{number}:8300"),
            address: format!("10.0.0.{number}"),
            port: 8500,
            datacenter: "dc1".into(),
            version: "1".into(),
            features: FEATURE_LEVEL,
        }
    }

    pub(super) fn apply(machine: &mut Machine, commands: Vec<Command>) {
        for command in commands {
            machine.apply(machine.index() + 1, &command);
        }
    }

    /// Registers the servers in turn, and checks that a second heartbeat from each changes nothing.
    pub(super) fn register_all(machine: &mut Machine, servers: &[ServerInfo]) -> Vec<String> {
        let is_present = |id: &str| servers.iter().any(|server| server.id == id);
        for server in servers {
            apply(machine, plan_registration(machine, server, &is_present, servers.len()));
        }
        for server in servers {
            assert_eq!(plan_registration(machine, server, &is_present, servers.len()), [], "{server:?}");
        }
        server_records(machine).into_iter().map(|record| record.node).collect()
    }

    pub(super) fn plan_and_apply(machine: &mut Machine, plan: impl Fn(&Machine) -> Vec<Command>) {
        let commands = plan(machine);
        apply(machine, commands);
    }

    #[test]
    fn server_keeps_node_name_unless_shared() {
        assert_eq!(register_all(&mut Machine::new(), &[server(1, "a"), server(2, "b")]), ["a", "b"]);
        let mut machine = Machine::new();
        assert_eq!(
            register_all(&mut machine, &[server(1, "a"), server(2, "a"), server(3, "b")]),
            ["b", "n1", "n2"]
        );
        assert_eq!(machine.check("a", OWN_CHECK).unwrap().status, Status::Passing);
        assert_eq!(
            register_all(&mut machine, &[server(1, "a")]),
            ["b", "n1", "n2"],
            "the name is kept when the other servers leave"
        );
    }

    fn unnamed(number: u8, host: &str) -> ServerInfo {
        ServerInfo {
            default_name: Some(host.into()),
            member_name: host.into(),
            ..server(number, DEFAULT_NAME)
        }
    }

    fn sharing(machine: &Machine) -> usize {
        server_records(machine).iter().filter(|record| record.shares_name()).count()
    }

    #[test]
    fn default_names_are_unique_and_outlast_a_new_host_name() {
        let mut machine = Machine::new();
        let expected = ["10.0.0.3:8300", "a", DEFAULT_NAME];
        assert_eq!(
            register_all(&mut machine, &[unnamed(1, DEFAULT_NAME), unnamed(2, "a"), unnamed(3, "a")]),
            expected
        );
        assert_eq!(
            register_all(&mut machine, &[unnamed(1, "x"), unnamed(2, "y"), unnamed(3, "z")]),
            expected
        );
        assert_eq!((sharing(&machine), machine.nodes_count()), (0, 3));
    }

    #[test]
    fn released_cluster_shares_its_name_until_servers_are_named() {
        let mut without_records = Machine::new();
        apply(&mut without_records, vec![register(server(1, "").node(DEFAULT_NAME), None, true)]);
        let mut with_records = Machine::new();
        register_all(&mut with_records, &[server(1, DEFAULT_NAME), server(2, DEFAULT_NAME)]);

        for mut machine in [without_records, with_records] {
            register_all(&mut machine, &[unnamed(1, "n1"), unnamed(2, "n2"), unnamed(3, "n3")]);
            assert_eq!(sharing(&machine), 3);
            register_all(
                &mut machine,
                &[server(1, "n1"), server(2, "n2"), server(3, "n3"), unnamed(4, "n4")],
            );
            assert_eq!(sharing(&machine), 0);
            assert!(server_records(&machine).iter().all(|record| record.shared_node() == Some(DEFAULT_NAME)));
        }
    }

    #[test]
    fn single_server_keeps_the_node_of_its_data_or_backup() {
        for number in [1, 2] {
            let mut machine = Machine::new();
            register_all(&mut machine, &[server(1, DEFAULT_NAME)]);
            assert_eq!(register_all(&mut machine, &[unnamed(number, "host")]), [DEFAULT_NAME]);
        }
    }

    #[test]
    fn rename_moves_services_and_resumes_after_any_step() {
        use crate::machine::tests::{check, node, register, web};

        for steps in 0..5 {
            let mut machine = Machine::new();
            register_all(&mut machine, &[server(1, "old")]);
            let Command::Register(mut service) = register(node("old"), Some(web("w")), vec![check("c", "w")])
            else {
                unreachable!()
            };
            service.skip_node_update = true;
            apply(&mut machine, vec![Command::Register(service)]);

            let mut commands = plan_registration(&machine, &server(1, "new"), &|_| true, 1);
            commands.truncate(steps);
            apply(&mut machine, commands);
            assert_eq!(register_all(&mut machine, &[server(1, "new")]), ["new"]);
            assert_eq!((machine.nodes_count(), machine.service_checks("new", "w").count()), (1, 1));
        }
    }

    #[test]
    fn duplicate_member_names_fall_back_to_peer_address() {
        let named = |number, name: &str| ServerInfo { member_name: name.into(), ..server(number, "a") };
        let nodes = register_all(&mut Machine::new(), &[named(1, "a"), named(2, "x"), named(3, "x")]);
        assert_eq!(nodes, ["10.0.0.1:8300", "10.0.0.3:8300", "x"]);
    }

    #[test]
    fn new_server_takes_over_name_from_restored_backup() {
        let mut machine = Machine::new();
        register_all(&mut machine, &[server(1, "a")]);
        assert_eq!(register_all(&mut machine, &[server(2, "a")]), ["a"]);
        assert_eq!(machine.node("a").unwrap().address, "10.0.0.2");
    }

    #[test]
    fn failed_voter_stays_registered_but_learner_is_removed() {
        let mut machine = Machine::new();
        register_all(&mut machine, &[server(1, "a"), server(2, "a")]);
        plan_and_apply(&mut machine, |machine| plan_failure(machine, &server_records(machine)[0], true));
        plan_and_apply(&mut machine, |machine| plan_failure(machine, &server_records(machine)[1], false));
        let remaining: Vec<_> =
            server_records(&machine).into_iter().map(|record| (record.node, record.is_alive)).collect();
        assert_eq!((remaining, machine.nodes_count()), (vec![("n1".to_owned(), false)], 2));
    }
}
