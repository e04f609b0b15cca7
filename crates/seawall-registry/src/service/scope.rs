//! The catalog nodes that a request to one server's agent API covers.
//!
//! What a client registers is on the server's own node, as with a Consul agent. The *shared node* never fails. It has
//! the services whose clients use several servers and, where servers share their name, every service with an address.

use std::collections::BTreeMap;

use crate::caller::{self, Caller, Candidate, Match, SHARED_META, id_names_address, means_own_machine};
use crate::machine::model::{OWN_CHECK, OWN_SERVICE};
use crate::machine::probe::{host_of, is_loopback_host};
use crate::machine::transaction::{Operation, Record, WriteOp};
use crate::machine::{Command, Machine, Service, ServiceSpec};
use crate::servers::{self, NODE_NAME, PEER_ADDRESS, SHARED_NAME, SHARED_NODE, meta_on};

#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    machine: &'a Machine,
    caller: Caller,
    pub(crate) own: &'a str,
    /// The same as `own` outside a cluster.
    pub(crate) shared: &'a str,
    /// Whether the server has the same `registry.node_name` as others.
    pub(crate) shares_name: bool,
}

/// Where a service is to be registered.
pub(super) struct Destination {
    pub(super) node: String,
    /// Whether that is the shared node of servers that have names of their own.
    pub(super) is_shared: bool,
    /// Brings it there from the node that it is on.
    pub(super) move_first: Option<Command>,
}

impl<'a> Scope<'a> {
    /// The scope of the server with this Raft id. `fallback` is the node of a process that is not in the catalog.
    pub(super) fn new(machine: &'a Machine, server: &str, fallback: &'a str, caller: Caller) -> Scope<'a> {
        let Some(own) = servers::node_of(machine, server) else {
            return Scope { machine, caller, own: fallback, shared: fallback, shares_name: false };
        };
        let mut scope = Scope { machine, caller, own, shared: own, shares_name: false };

        let common_name = |node: &str| meta_on(machine, node, NODE_NAME).filter(|name| *name != node);
        let recorded = common_name(own).or_else(|| meta_on(machine, own, SHARED_NODE));
        scope.shares_name = common_name(own).is_some();
        if let Some(shared) = recorded.or_else(|| scope.peers().find_map(common_name)) {
            scope.shared = shared;
        } else if scope.peers().next().is_some() || machine.node(SHARED_NAME).is_some() {
            scope.shared = SHARED_NAME;
        }
        scope
    }

    /// The nodes of the other servers.
    fn peers(self) -> impl Iterator<Item = &'a str> {
        let is_peer =
            move |node: &&str| *node != self.own && meta_on(self.machine, node, servers::ID).is_some();
        self.machine.nodes_with(OWN_SERVICE).filter(is_peer)
    }

    /// The nodes that stand for the server's machine.
    pub(crate) fn machine_nodes(self) -> Vec<String> {
        [self.own].into_iter().chain(self.shares_name.then_some(self.shared)).map(str::to_owned).collect()
    }

    /// Whether the server is a node of its own in a cluster.
    pub(super) fn is_one_of_several(self) -> bool {
        !self.shares_name && self.peers().next().is_some()
    }

    /// `has_local_check` means that only this machine can check the service.
    pub(super) fn place(self, service: &ServiceSpec, has_local_check: bool) -> Destination {
        let is_for_shared =
            !has_local_check && self.is_for_shared(&service.id, &service.address, &service.meta);
        let target = if is_for_shared { self.shared } else { self.own };
        let former = self.former_node(service, target);
        // Moving it would invalidate the session and release its locks.
        let node = former.filter(|node| self.has_dependent_session(node, &service.id)).unwrap_or(target);
        Destination {
            node: node.to_owned(),
            is_shared: node == self.shared && node != self.own && !self.shares_name,
            move_first: former.and_then(|former| self.move_service(&service.id, former, node)),
        }
    }

    /// Whether the agent API lists the shared node's service with this id, or its node checks for an empty one.
    pub(super) fn lists_shared(self, id: &str) -> bool {
        let service = self.machine.service(self.shared, id).filter(|_| self.shared != self.own);
        self.shares_name
            || service.is_some_and(|service| self.is_for_shared(id, &service.address, &service.meta))
    }

    /// Whether this caller's registration of such a service belongs on the shared node.
    fn is_for_shared(self, id: &str, address: &str, meta: &BTreeMap<String, String>) -> bool {
        if self.shares_name {
            return !address.is_empty();
        }
        let is_from_elsewhere = match self.caller {
            Caller::Local => false,
            Caller::Remote(_) => id_names_address(id, address),
            Caller::Balanced(_) => true,
        };
        (is_from_elsewhere || meta.contains_key(SHARED_META)) && self.is_valid_everywhere(address)
    }

    /// The node that has the service.
    pub(super) fn service(self, id: &str) -> Option<&'a str> {
        let rank = |node| Some((self.rank(node, self.machine.service(node, id)?)?, node));
        caller::best(self.nodes().filter_map(rank)).filter(|_| id != OWN_SERVICE)
    }

    /// The node that has the check.
    pub(super) fn check(self, id: &str) -> Option<&'a str> {
        let rank = |node| {
            let check = self.machine.check(node, id)?;
            let rank = match self.machine.service(node, &check.service_id) {
                Some(service) => self.rank(node, service)?,
                None if node == self.own => Match::Node,
                None if node == self.shared => Match::SecondNode,
                None if self.shares_name && self.is_on_this_machine(node) => Match::Identity,
                None => return None,
            };
            Some((rank, node))
        };
        caller::best(self.nodes().filter_map(rank)).filter(|_| id != OWN_CHECK)
    }

    /// The nodes that have the check. Where the name is shared, a node check has a copy on the shared node.
    pub(super) fn check_nodes(self, id: &str) -> Vec<String> {
        let Some(node) = self.check(id) else { return Vec::new() };
        let is_node_check =
            |node| self.machine.check(node, id).is_some_and(|check| check.service_id.is_empty());
        let has_copy =
            self.shares_name && node != self.shared && is_node_check(node) && is_node_check(self.shared);
        [node].into_iter().chain(has_copy.then_some(self.shared)).map(str::to_owned).collect()
    }

    /// Another node than `target` on which this caller has registered the same instance before.
    pub(super) fn former_node(self, service: &ServiceSpec, target: &str) -> Option<&'a str> {
        self.nodes().filter(|node| *node != target).find(|node| {
            let Some(old) = self.machine.service(node, &service.id) else { return false };
            if *node == self.own || *node == self.shared {
                return self.shares_name || old.address == service.address;
            }
            // Programs on several machines may each register one address, such as a virtual IP.
            let may_have_moved = self.caller != Caller::Local || self.rank(node, old).is_some();
            let is_same =
                old.name == service.name && old.address == service.address && old.port == service.port;
            is_same && may_have_moved && self.is_valid_everywhere(&old.address)
        })
    }

    /// If the heartbeat of `check` is for another server's service, its client uses several servers. Returns the
    /// command that moves the service to the shared node, where it does not fail with that server.
    pub(super) fn follow_heartbeat(self, check: &str) -> Option<Command> {
        let node = self.check(check).filter(|node| *node != self.own && *node != self.shared)?;
        let service = self.machine.service(node, &self.machine.check(node, check)?.service_id)?;
        self.share(node, service)
    }

    /// The command that moves a service from a server's `node` to the shared one, unless it needs that server.
    pub(super) fn share(self, node: &str, service: &Service) -> Option<Command> {
        let mut probes =
            self.machine.service_checks(node, &service.id).filter_map(|check| check.probe.as_ref());
        let is_tied_to_server = service.id == OWN_SERVICE || probes.any(|probe| !probe.origin.is_empty());
        if is_tied_to_server || !self.is_valid_everywhere(&service.address) {
            return None;
        }
        self.move_service(&service.id, node, self.shared)
    }

    /// Moves a service with its checks in one step, unless one of them changes first. `None` if a session depends on
    /// it, or one of its ids is in use at `to`.
    fn move_service(self, id: &str, from: &str, to: &str) -> Option<Command> {
        let service = self.machine.service(from, id)?;
        let checks = || self.machine.service_checks(from, id);
        let is_in_use = self.machine.service(to, id).is_some()
            || checks().any(|check| self.machine.check(to, &check.id).is_some());
        if is_in_use || self.has_dependent_session(from, id) {
            return None;
        }

        let records = |node: &str| {
            let spec = (&**service).into();
            let mut records = vec![(Record::Service { node: node.to_owned(), spec }, service.modified)];
            for check in checks() {
                records
                    .push((Record::Check { node: node.to_owned(), spec: (&**check).into() }, check.modified));
            }
            records.into_iter()
        };
        let added = records(to).map(|(record, _)| WriteOp::Set { record: Box::new(record), cas: Some(0) });
        let removed = records(from)
            .rev()
            .map(|(record, index)| WriteOp::Remove { record: Box::new(record), cas: Some(index) });
        Some(Command::Transaction(added.chain(removed).map(Operation::Write).collect()))
    }

    pub(super) fn has_dependent_session(self, node: &str, service: &str) -> bool {
        let mut checks = self.machine.service_checks(node, service);
        checks.any(|check| self.machine.sessions_with_check(node, &check.id).next().is_some())
    }

    /// Every node on which an id may be found.
    pub(super) fn nodes(self) -> impl Iterator<Item = &'a str> {
        [self.own].into_iter().chain((self.shared != self.own).then_some(self.shared)).chain(self.peers())
    }

    fn rank(self, node: &str, service: &Service) -> Option<Match> {
        if self.caller.is_at(&service.address) {
            return Some(Match::Address);
        }
        if node == self.own {
            if !self.caller.is_balanced() {
                return Some(Match::Node);
            }
            // The balancer chose this server, so a service with an address is not more the caller's than a peer's is.
            let is_foreign = self.is_one_of_several()
                && self.is_valid_everywhere(&service.address)
                && !id_names_address(&service.id, &service.address)
                && !self.peers().all(|peer| self.is_on_this_machine(peer));
            return (!is_foreign).then_some(Match::SecondNode);
        }
        if node == self.shared && (self.shares_name || self.caller.is_balanced()) {
            return Some(Match::Node);
        }

        let Service { id, name, address, .. } = service;
        if node == self.shared {
            let is_its_machine = |peer| self.address_of(peer) == address && !self.is_on_this_machine(peer);
            let is_of_another_machine = self.caller == Caller::Local
                && address != self.address_of(self.own)
                && !id_names_address(id, address)
                && self.peers().any(is_its_machine);
            return (!is_of_another_machine).then_some(Match::SecondNode);
        }
        let candidate = Candidate {
            id,
            name,
            address,
            is_shared: false,
            is_on_this_machine: self.is_on_this_machine(node),
        };
        self.caller.matches(&candidate, self.address_of(self.own))
    }

    /// Whether a service's address means the same at every server.
    fn is_valid_everywhere(self, address: &str) -> bool {
        !means_own_machine(address)
            || (!address.is_empty() && self.peers().all(|peer| self.is_on_this_machine(peer)))
    }

    /// Servers whose API is on loopback have the same address on every machine, so the Raft address counts too.
    fn is_on_this_machine(self, node: &str) -> bool {
        let raft_host = |node| {
            meta_on(self.machine, node, PEER_ADDRESS).map(host_of).filter(|host| !is_loopback_host(host))
        };
        self.address_of(node) == self.address_of(self.own) && raft_host(node) == raft_host(self.own)
    }

    fn address_of(self, node: &str) -> &'a str {
        self.machine.node(node).map_or("", |node| &node.address)
    }
}
