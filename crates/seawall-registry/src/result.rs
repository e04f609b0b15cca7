//! Read queries on the catalog, KV store and sessions, and their evaluation.
//!
//! A [`ReadQuery`] is a comparable value, so identical queries can share one cached response. [`evaluate`]
//! collects references under the caller's lock and copies no records.

use std::collections::{BTreeMap, BTreeSet};

use crate::machine::catalog::InstanceView;
use crate::machine::{Check, Entry, Machine, Node, Service, Session, Shared, Status, Topic};

/// A node metadata filter; every pair must match.
pub type NodeMeta = Vec<(String, String)>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ReadQuery {
    Nodes(NodeMeta),
    /// All service names with their tags.
    Services(NodeMeta),
    /// A service's instances as flat records.
    CatalogService(InstanceFilter),
    CatalogNode(String),
    /// A service's instances with nodes and checks.
    HealthService(InstanceFilter),
    /// The checks of a service's instances.
    ServiceChecks(String, NodeMeta),
    /// The checks of a node and its services.
    NodeChecks(String),
    /// All checks, optionally filtered by status.
    ChecksIn(Option<Status>, NodeMeta),
    /// Checks in state `unknown`, which Consul's API accepts but no check has.
    NoChecks,
    Key(String),
    /// All keys with a prefix, with values.
    Tree(String),
    /// Key names with a prefix, truncated after the first separator that follows it.
    Keys(String, String),
    Sessions,
    SessionsOn(String),
    Session(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct InstanceFilter {
    pub name: String,
    /// Required tags; all must be present.
    pub tags: Vec<String>,
    /// Only instances whose checks all pass.
    pub passing: bool,
    pub node_meta: NodeMeta,
}

/// The result of a query, before encoding.
#[derive(Debug)]
pub enum ReadResult {
    Nodes(Vec<Shared<Node>>),
    Names(BTreeMap<String, BTreeSet<String>>),
    CatalogService(Vec<InstanceView>),
    CatalogNode(Option<(Shared<Node>, Vec<Shared<Service>>)>),
    HealthService(Vec<InstanceView>),
    Checks(Vec<Shared<Check>>),
    Entries(Vec<(String, Shared<Entry>)>),
    /// The queried prefix and the key names.
    Keys(String, Vec<String>),
    Sessions(Vec<Shared<Session>>),
}

impl ReadResult {
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            ReadResult::Entries(entries) => entries.iter().map(|(_, entry)| entry.value.len()).sum(),
            _ => 0,
        }
    }
}

impl ReadQuery {
    /// The topic whose index covers this query's result.
    #[must_use]
    pub fn topic(&self) -> Topic {
        match self {
            Self::Nodes(_) => Topic::Nodes,
            Self::Services(meta) if meta.is_empty() => Topic::Services,
            Self::Services(_) => Topic::Instances,
            Self::CatalogService(i) | Self::HealthService(i) => Topic::Service(i.name.clone()),
            Self::ServiceChecks(name, _) => Topic::Service(name.clone()),
            Self::CatalogNode(name) | Self::NodeChecks(name) => Topic::Node(name.clone()),
            Self::ChecksIn(..) | Self::NoChecks => Topic::Checks,
            Self::Key(key) => Topic::Key(key.clone()),
            Self::Tree(prefix) | Self::Keys(prefix, _) => Topic::Prefix(prefix.clone()),
            Self::Sessions => Topic::Sessions,
            Self::SessionsOn(node) => Topic::SessionsOn(node.clone()),
            Self::Session(id) => Topic::Session(id.clone()),
        }
    }
}

#[must_use]
pub fn evaluate(machine: &Machine, read: &ReadQuery) -> ReadResult {
    match read {
        ReadQuery::Nodes(meta) => {
            ReadResult::Nodes(machine.nodes().filter(|node| matches_meta(node, meta)).cloned().collect())
        }
        ReadQuery::Services(meta) if meta.is_empty() => ReadResult::Names(
            machine.names().map(|(name, tags)| (name.clone(), tags.cloned().collect())).collect(),
        ),
        ReadQuery::Services(meta) => ReadResult::Names(service_names(machine, meta)),
        ReadQuery::CatalogService(instances) => ReadResult::CatalogService(select(machine, instances)),
        ReadQuery::CatalogNode(name) => ReadResult::CatalogNode(
            machine
                .node_ignoring_case(name)
                .map(|node| (node.clone(), machine.services_on(&node.name).cloned().collect())),
        ),
        ReadQuery::HealthService(instances) => ReadResult::HealthService(select(machine, instances)),
        ReadQuery::ServiceChecks(name, meta) => {
            let instances = machine.instances_of(name).filter(|i| matches_meta(&i.node, meta));
            let mut checks: Vec<_> =
                instances.flat_map(|i| i.checks).filter(|c| !c.service_id.is_empty()).collect();
            checks.sort_unstable_by(|a, b| (&a.node, &a.id).cmp(&(&b.node, &b.id)));
            ReadResult::Checks(checks)
        }
        ReadQuery::NodeChecks(name) => {
            let node = machine.node_ignoring_case(name).map_or(name, |node| &node.name);
            ReadResult::Checks(machine.checks_on(node).cloned().collect())
        }
        ReadQuery::ChecksIn(status, meta) => {
            let is_match = |check: &&Shared<Check>| {
                status.is_none_or(|status| check.status == status)
                    && (meta.is_empty()
                        || machine.node(&check.node).is_some_and(|node| matches_meta(node, meta)))
            };
            ReadResult::Checks(machine.checks().filter(is_match).cloned().collect())
        }
        ReadQuery::NoChecks => ReadResult::Checks(Vec::new()),
        ReadQuery::Key(key) => {
            ReadResult::Entries(machine.key(key).map(|entry| (key.clone(), entry)).into_iter().collect())
        }
        ReadQuery::Tree(prefix) => ReadResult::Entries(
            machine.keys(prefix).map(|(key, entry)| (key.clone(), entry.clone())).collect(),
        ),
        ReadQuery::Keys(prefix, separator) => {
            ReadResult::Keys(prefix.clone(), machine.key_names(prefix, separator))
        }
        ReadQuery::Sessions => ReadResult::Sessions(machine.sessions().cloned().collect()),
        ReadQuery::SessionsOn(node) => {
            ReadResult::Sessions(machine.sessions_ignoring_case(node).cloned().collect())
        }
        ReadQuery::Session(id) => ReadResult::Sessions(machine.session(id).cloned().into_iter().collect()),
    }
}

/// The aggregated status of a set of checks: the worst one.
#[must_use]
pub fn worst_status<'a>(checks: impl IntoIterator<Item = &'a Shared<Check>>) -> Status {
    checks.into_iter().map(|check| check.status).max().unwrap_or(Status::Passing)
}

fn matches_meta(node: &Node, meta: &NodeMeta) -> bool {
    meta.iter().all(|(key, value)| node.meta.get(key) == Some(value))
}

fn select(machine: &Machine, filter: &InstanceFilter) -> Vec<InstanceView> {
    let is_match = |i: &InstanceView| {
        let has_tag = |tag: &String| i.service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag));
        filter.tags.iter().all(has_tag)
            && (!filter.passing || worst_status(&i.checks) == Status::Passing)
            && matches_meta(&i.node, &filter.node_meta)
    };
    machine.instances_of(&filter.name).filter(is_match).collect()
}

fn service_names(machine: &Machine, meta: &NodeMeta) -> BTreeMap<String, BTreeSet<String>> {
    let mut names = BTreeMap::<String, BTreeSet<String>>::new();
    for node in machine.nodes().filter(|node| matches_meta(node, meta)) {
        for service in machine.services_on(&node.name) {
            names.entry(service.name.clone()).or_default().extend(service.tags.iter().cloned());
        }
    }
    names
}
