//! The catalog: nodes, their services, and the checks of both.
//!
//! Records are stored under their node, as in Consul. A second index from service name to instances serves
//! the far more frequent lookup by name. Each instance lists its own checks, so reading it does not scan all
//! checks of a node with many services.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Machine;
use super::command::{CheckSpec, NodeSpec, Registration, Reply, ServiceSpec};
use super::effects::{Effects, Topic};
use super::map::{Map, Set};
use super::model::{Check, Node, OWN_CHECK, Service, Shared, Status};
use super::probe::ProbeResult;

/// A node with its services and checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeEntry {
    pub(super) node: Shared<Node>,
    pub(super) index: u64,
    services: Map<Instance>,
    checks: Map<Shared<Check>>,
    /// Ids of the node-level checks.
    #[serde(rename = "own")]
    node_checks: Set<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Instance {
    service: Shared<Service>,
    checks: BTreeSet<String>,
}

/// The index entry of a service name: its instances, and how many carry each tag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ServiceEntry {
    pub(super) index: u64,
    /// Node and service id.
    members: Set<(String, String)>,
    tags: BTreeMap<String, u32>,
}

/// An instance with its node and the checks that determine its health.
#[derive(Debug, Clone)]
pub struct InstanceView {
    pub node: Shared<Node>,
    pub service: Shared<Service>,
    /// The node's checks, then the instance's.
    pub checks: Vec<Shared<Check>>,
}

/// Queries.
impl Machine {
    /// All nodes, by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Shared<Node>> {
        self.nodes.values().map(|entry| &entry.node)
    }

    #[must_use]
    pub fn node(&self, name: &str) -> Option<&Shared<Node>> {
        self.nodes.get(name).map(|entry| &entry.node)
    }

    /// The node with this name, or else one whose name differs only in case.
    #[must_use]
    pub fn node_ignoring_case(&self, name: &str) -> Option<&Shared<Node>> {
        self.node(name).or_else(|| self.nodes.ignoring_case(name).next().map(|entry| &entry.node))
    }

    /// The nodes with an instance whose id and name are both `service`.
    pub fn nodes_with(&self, service: &str) -> impl Iterator<Item = &str> {
        let members = self.services_by_name.get(service).into_iter().flat_map(|entry| entry.members.iter());
        members.filter(move |(_, id)| id == service).map(|(node, _)| node.as_str())
    }

    /// The services of a node, by id.
    pub fn services_on(&self, node: &str) -> impl Iterator<Item = &Shared<Service>> {
        self.nodes.get(node).into_iter().flat_map(|entry| entry.services.values().map(|i| &i.service))
    }

    #[must_use]
    pub fn service(&self, node: &str, id: &str) -> Option<&Shared<Service>> {
        Some(&self.nodes.get(node)?.services.get(id)?.service)
    }

    /// The checks of a node and of the services on it, by id.
    pub fn checks_on(&self, node: &str) -> impl Iterator<Item = &Shared<Check>> {
        self.nodes.get(node).into_iter().flat_map(|entry| entry.checks.values())
    }

    #[must_use]
    pub fn check(&self, node: &str, id: &str) -> Option<&Shared<Check>> {
        self.nodes.get(node)?.checks.get(id)
    }

    /// The checks of a node itself, by id.
    pub fn node_checks(&self, node: &str) -> impl Iterator<Item = &Shared<Check>> {
        let entry = self.nodes.get(node).into_iter();
        entry.flat_map(|entry| entry.node_checks.iter().filter_map(|id| entry.checks.get(id)))
    }

    /// The checks of one service, by id.
    pub fn service_checks<'a>(
        &'a self,
        node: &str,
        id: &str,
    ) -> impl Iterator<Item = &'a Shared<Check>> + use<'a> {
        let entry = self.nodes.get(node);
        let instance = entry.and_then(|entry| entry.services.get(id));
        instance.into_iter().flat_map(|instance| &instance.checks).filter_map(move |id| entry?.checks.get(id))
    }

    /// All checks, by node and id.
    pub fn checks(&self) -> impl Iterator<Item = &Shared<Check>> {
        self.nodes.values().flat_map(|entry| entry.checks.values())
    }

    /// The service names with their tags.
    pub fn names(&self) -> impl Iterator<Item = (&String, impl Iterator<Item = &String>)> {
        self.services_by_name.iter().map(|(name, entry)| (name, entry.tags.keys()))
    }

    /// The instances of a service, matching its name case-insensitively; ordered by name, node and id.
    pub fn instances_of(&self, name: &str) -> impl Iterator<Item = InstanceView> {
        let members = self.services_by_name.ignoring_case(name).flat_map(|entry| entry.members.iter());
        members.filter_map(|(node, id)| self.instance(node, id))
    }

    #[must_use]
    pub fn instance(&self, node: &str, id: &str) -> Option<InstanceView> {
        let entry = self.nodes.get(node)?;
        let instance = entry.services.get(id)?;
        let checks = entry.node_checks.iter().chain(&instance.checks);
        Some(InstanceView {
            node: entry.node.clone(),
            service: instance.service.clone(),
            checks: checks.filter_map(|check| entry.checks.get(check)).cloned().collect(),
        })
    }
}

/// Mutations.
impl Machine {
    pub(super) fn register(
        &mut self,
        index: u64,
        registration: &Registration,
        effects: &mut Effects,
    ) -> Reply {
        let node = &registration.node.name;
        // Validate before changing anything: a registration is atomic.
        let orphan = registration.checks.iter().find(|check| {
            let is_included =
                registration.service.as_ref().is_some_and(|service| service.id == check.service_id);
            !check.service_id.is_empty() && !is_included && self.service(node, &check.service_id).is_none()
        });
        if let Some(check) = orphan {
            return Reply::NoService(check.service_id.clone());
        }
        self.put_node(index, &registration.node, registration.skip_node_update, effects);
        if let Some(service) = &registration.service {
            self.put_service(index, node, service, effects);
            if registration.replace_checks {
                let listed_ids: BTreeSet<&str> =
                    registration.checks.iter().map(|check| check.id.as_str()).collect();
                let entry = self.nodes.get(node).and_then(|entry| entry.services.get(&service.id));
                let old = entry.map(|instance| instance.checks.clone()).unwrap_or_default();
                for id in old.iter().filter(|id| !listed_ids.contains(id.as_str())) {
                    self.remove_check(index, node, id, effects);
                }
            }
        }
        for check in &registration.checks {
            self.put_check(index, node, check, effects);
        }
        Reply::Done
    }

    pub(super) fn deregister_node(&mut self, index: u64, node: &str, effects: &mut Effects) -> Reply {
        let Some(entry) = self.nodes.get(node) else { return Reply::NoNode };
        let services: Vec<String> = entry.services.iter().map(|(id, _)| id.clone()).collect();
        let checks: Vec<String> = entry.node_checks.iter().cloned().collect();
        for id in &services {
            self.deregister_service(index, node, id, effects);
        }
        for id in &checks {
            self.remove_check(index, node, id, effects);
        }
        self.invalidate_node_sessions(index, node, effects);
        self.nodes.remove(node);
        self.node_tombstones.insert(node, index);
        self.touch_node(index, node, effects);
        self.touch_nodes(index, effects);
        Reply::Done
    }

    pub(super) fn deregister_service(
        &mut self,
        index: u64,
        node: &str,
        id: &str,
        effects: &mut Effects,
    ) -> Reply {
        let Some(entry) = self.nodes.get_mut(node) else { return Reply::NoNode };
        let Some(instance) = entry.services.get(id) else { return Reply::NoService(id.to_owned()) };
        let checks = instance.checks.clone();
        for check in &checks {
            self.remove_check(index, node, check, effects);
        }
        if let Some(instance) = self.nodes.get_mut(node).and_then(|entry| entry.services.remove(id)) {
            self.instances -= 1;
            effects.services.insert((node.to_owned(), id.to_owned()));
            self.detach(index, node, &instance.service, effects);
            self.touch_node(index, node, effects);
            self.touch_instances(index, effects);
        }
        Reply::Done
    }

    pub(super) fn deregister_check(
        &mut self,
        index: u64,
        node: &str,
        id: &str,
        effects: &mut Effects,
    ) -> Reply {
        if self.check(node, id).is_none() {
            return Reply::NoCheck;
        }
        self.remove_check(index, node, id, effects);
        Reply::Done
    }

    pub(super) fn update_check(
        &mut self,
        index: u64,
        (node, id): (&str, &str),
        status: Status,
        output: &str,
        effects: &mut Effects,
    ) -> Reply {
        let Some(old) = self.check(node, id) else { return Reply::NoCheck };
        let check = Check { status, output: output.to_owned(), ..Check::clone(old) };
        self.set_check(index, check, effects);
        Reply::Done
    }

    pub(super) fn put_node(&mut self, index: u64, spec: &NodeSpec, skip_update: bool, effects: &mut Effects) {
        let old = self.nodes.get(&spec.name).map(|entry| entry.node.clone());
        let mut node = Node {
            name: spec.name.clone(),
            id: spec.id.clone(),
            address: spec.address.clone(),
            datacenter: spec.datacenter.clone(),
            tagged: spec.tagged.clone(),
            meta: spec.meta.clone(),
            created: index,
            modified: index,
        };
        let Some(old) = old else {
            self.node_tombstones.remove(&node.name);
            let name = node.name.clone();
            let entry = NodeEntry {
                node: Shared::new(node),
                index,
                services: Map::default(),
                checks: Map::default(),
                node_checks: Set::default(),
            };
            self.nodes.insert(name.clone(), entry);
            self.touch_node(index, &name, effects);
            self.touch_nodes(index, effects);
            return;
        };
        if node.id.is_empty() {
            node.id.clone_from(&old.id);
        }
        (node.created, node.modified) = (old.created, old.modified);
        if skip_update || node == *old {
            return;
        }
        node.modified = index;
        let name = node.name.clone();
        if let Some(entry) = self.nodes.get_mut(&name) {
            entry.node = Shared::new(node);
        }
        self.touch_node(index, &name, effects);
        self.touch_nodes(index, effects);
        self.touch_services_on(index, &name, effects);
    }

    pub(super) fn put_service(&mut self, index: u64, node: &str, spec: &ServiceSpec, effects: &mut Effects) {
        let old = self.service(node, &spec.id).cloned();
        let mut service = Service {
            id: spec.id.clone(),
            name: spec.name.clone(),
            tags: spec.tags.clone(),
            address: spec.address.clone(),
            port: spec.port,
            socket_path: spec.socket_path.clone(),
            meta: spec.meta.clone(),
            tagged: spec.tagged.clone(),
            weights: spec.weights,
            enable_tag_override: spec.enable_tag_override,
            kind: spec.kind.clone(),
            created: old.as_ref().map_or(index, |old| old.created),
            modified: old.as_ref().map_or(index, |old| old.modified),
        };
        if old.as_ref().is_some_and(|old| **old == service) {
            return;
        }
        service.modified = index;
        let service = Shared::new(service);
        let Some(entry) = self.nodes.get_mut(node) else { return };
        let checks = entry.services.remove(&spec.id).map(|old| old.checks).unwrap_or_default();
        let instance = Instance { service: service.clone(), checks: checks.clone() };
        entry.services.insert(spec.id.clone(), instance);
        effects.services.insert((node.to_owned(), spec.id.clone()));
        match &old {
            None => {
                self.instances += 1;
                self.attach(index, node, &service, effects);
            }
            Some(old) if old.name == service.name => self.retag(index, node, old, &service, effects),
            Some(old) => {
                self.detach(index, node, old, effects);
                self.attach(index, node, &service, effects);
            }
        }
        self.touch_node(index, node, effects);
        self.touch_instances(index, effects);
        // Checks repeat their service's name and tags.
        for id in &checks {
            if let Some(old) = self.check(node, id) {
                let check = Check::clone(old);
                self.set_check(index, check, effects);
            }
        }
    }

    pub(super) fn put_check(&mut self, index: u64, node: &str, spec: &CheckSpec, effects: &mut Effects) {
        let old = self.check(node, &spec.id).cloned();
        let preserved = old.as_ref().filter(|_| spec.keep_status);
        let check = Check {
            node: node.to_owned(),
            id: spec.id.clone(),
            name: spec.name.clone(),
            status: preserved.map_or(spec.status, |old| old.status),
            notes: spec.notes.clone(),
            output: preserved.map_or_else(|| spec.output.clone(), |old| old.output.clone()),
            service_id: spec.service_id.clone(),
            service_name: String::new(),
            service_tags: Vec::new(),
            kind: spec.kind.clone(),
            ttl_ms: spec.ttl_ms,
            deregister_after_ms: spec.deregister_after_ms,
            definition: spec.definition.clone(),
            probe: spec.probe.clone(),
            created: 0,
            modified: 0,
        };
        if old.is_some_and(|old| old.service_id != check.service_id) {
            // The check moves to another service; sessions that depend on it stay valid.
            self.unlink_check(index, node, &spec.id, effects);
        }
        self.set_check(index, check, effects);
    }

    /// Stores a check, with its service's current name and tags, if it changed.
    fn set_check(&mut self, index: u64, mut check: Check, effects: &mut Effects) {
        let (node, id) = (check.node.clone(), check.id.clone());
        effects.checks.insert((node.clone(), id.clone()));
        let Some(entry) = self.nodes.get_mut(&node) else { return };
        if let Some(instance) = entry.services.get_mut(&check.service_id) {
            check.service_name.clone_from(&instance.service.name);
            check.service_tags.clone_from(&instance.service.tags);
            instance.checks.insert(id.clone());
        } else {
            entry.node_checks.insert(id.clone());
        }
        let old = entry.checks.get(&id);
        (check.created, check.modified) = old.map_or((index, index), |old| (old.created, old.modified));
        if old.is_some_and(|old| **old == check) {
            return;
        }
        check.modified = index;
        let check = Shared::new(check);
        if entry.checks.insert(id, check.clone()).is_none() {
            self.checks_count += 1;
        }
        self.touch_check(index, &check, effects);
        if check.status == Status::Critical {
            self.invalidate_check_sessions(index, &check.node, &check.id, effects);
        }
    }

    fn remove_check(&mut self, index: u64, node: &str, id: &str, effects: &mut Effects) {
        self.unlink_check(index, node, id, effects);
        self.invalidate_check_sessions(index, node, id, effects);
    }

    fn unlink_check(&mut self, index: u64, node: &str, id: &str, effects: &mut Effects) {
        let Some(entry) = self.nodes.get_mut(node) else { return };
        let Some(check) = entry.checks.remove(id) else { return };
        self.checks_count -= 1;
        entry.node_checks.remove(&id.to_owned());
        if let Some(instance) = entry.services.get_mut(&check.service_id) {
            instance.checks.remove(id);
        }
        effects.checks.insert((node.to_owned(), id.to_owned()));
        self.touch_check(index, &check, effects);
    }

    fn attach(&mut self, index: u64, node: &str, service: &Service, effects: &mut Effects) {
        self.service_tombstones.remove(&service.name);
        let exists = self.services_by_name.get(&service.name).is_some();
        let empty = || ServiceEntry { index, members: Set::default(), tags: BTreeMap::new() };
        let entry = self.services_by_name.get_or_insert_with(&service.name, empty);
        entry.members.insert((node.to_owned(), service.id.clone()));
        let mut changed = !exists;
        for tag in &service.tags {
            let count = entry.tags.entry(tag.clone()).or_insert(0);
            changed |= *count == 0;
            *count += 1;
        }
        self.touch_name(index, &service.name, changed, effects);
    }

    fn detach(&mut self, index: u64, node: &str, service: &Service, effects: &mut Effects) {
        let Some(entry) = self.services_by_name.get_mut(&service.name) else { return };
        entry.members.remove(&(node.to_owned(), service.id.clone()));
        let mut changed = untag(&mut entry.tags, &service.tags);
        if entry.members.is_empty() {
            self.services_by_name.remove(&service.name);
            self.service_tombstones.insert(&service.name, index);
            changed = true;
        }
        self.touch_name(index, &service.name, changed, effects);
    }

    /// Updates the tags of a service that keeps its name. Adding before removing keeps unchanged tags from
    /// counting as changes.
    fn retag(&mut self, index: u64, node: &str, old: &Service, new: &Service, effects: &mut Effects) {
        self.attach(index, node, new, effects);
        if let Some(entry) = self.services_by_name.get_mut(&new.name) {
            let changed = untag(&mut entry.tags, &old.tags);
            self.touch_name(index, &new.name, changed, effects);
        }
    }

    fn touch_nodes(&mut self, index: u64, effects: &mut Effects) {
        self.nodes_index = index;
        effects.touch(Topic::Nodes);
        self.touch_instances(index, effects);
        // Check queries can filter on node metadata.
        self.checks_index = index;
        effects.touch(Topic::Checks);
    }

    fn touch_instances(&mut self, index: u64, effects: &mut Effects) {
        self.instances_index = index;
        effects.touch(Topic::Instances);
    }

    fn touch_node(&mut self, index: u64, node: &str, effects: &mut Effects) {
        if let Some(entry) = self.nodes.get_mut(node) {
            entry.index = index;
        }
        effects.touch(Topic::Node(node.to_owned()));
    }

    fn touch_name(&mut self, index: u64, name: &str, list_changed: bool, effects: &mut Effects) {
        if let Some(entry) = self.services_by_name.get_mut(name) {
            entry.index = index;
        }
        effects.touch(Topic::Service(name.to_owned()));
        if list_changed {
            self.services_index = index;
            effects.touch(Topic::Services);
        }
    }

    /// A change to a node or its checks affects every service on it.
    fn touch_services_on(&mut self, index: u64, node: &str, effects: &mut Effects) {
        let names: BTreeSet<String> = self.services_on(node).map(|service| service.name.clone()).collect();
        for name in &names {
            self.touch_name(index, name, false, effects);
        }
    }

    fn touch_check(&mut self, index: u64, check: &Check, effects: &mut Effects) {
        self.checks_index = index;
        effects.touch(Topic::Checks);
        self.touch_node(index, &check.node, effects);
        if check.service_id.is_empty() {
            self.touch_services_on(index, &check.node, effects);
        } else {
            self.touch_name(index, &check.service_name, false, effects);
        }
    }
}

/// Decrements each tag's count; returns true if any reached zero.
fn untag(counts: &mut BTreeMap<String, u32>, tags: &[String]) -> bool {
    let mut changed = false;
    for tag in tags {
        if let Some(count) = counts.get_mut(tag) {
            *count -= 1;
            if *count == 0 {
                counts.remove(tag);
                changed = true;
            }
        }
    }
    changed
}

impl Machine {
    pub(super) fn record_result(&mut self, index: u64, result: &ProbeResult, effects: &mut Effects) -> Reply {
        let ProbeResult { node, id, status, output, modified, checker } = result;
        let is_at =
            |node: &str, id: &str, index: u64| self.check(node, id).is_some_and(|c| c.modified == index);
        if !is_at(node, id, *modified)
            || checker.as_ref().is_some_and(|(node, at)| !is_at(node, OWN_CHECK, *at))
        {
            return Reply::Conflict;
        }
        self.update_check(index, (node, id), *status, output, effects)
    }
}
