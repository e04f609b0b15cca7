//! Read queries on the catalog, KV store and sessions, and their evaluation.
//!
//! A [`ReadQuery`] is a comparable value, so identical queries can share one cached response. [`collect`]
//! gathers references under the caller's lock and copies no records. [`ReadQuery::refine`] needs no lock.

use std::collections::{BTreeMap, BTreeSet};

use crate::filter::{Filter, Kind, Record};
use crate::machine::catalog::InstanceView;
use crate::machine::{Check, Entry, Machine, Node, Service, Session, Shared, Status, Topic, reserved};
use crate::servers::departure;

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
    /// Like `CatalogNode`, with the services as a list.
    NodeServices(String),
    /// A query with `?filter` or `?near`.
    Refined(Box<Refinement>),
    /// A list that is always empty.
    Empty,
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
pub struct Refinement {
    pub read: ReadQuery,
    /// For the [`ReadQuery::filter_kind`] of `read`.
    pub filter: Option<Filter>,
    /// The node whose records come first. Without network coordinates, no other distance is known.
    pub near: Option<String>,
}

impl Refinement {
    /// In `near`, the node of the process that evaluates the query.
    pub const OWN_NODE: &str = "_agent";

    fn has_filtered_names(&self) -> bool {
        self.filter.is_some() && matches!(self.read, ReadQuery::Services(_))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct InstanceFilter {
    pub name: String,
    /// Required tags; all must be present.
    pub tags: Vec<String>,
    /// Only instances whose checks all pass.
    pub passing: bool,
    /// Also the instances on servers that have been silent for long.
    pub departed: bool,
    pub node_meta: NodeMeta,
}

/// The result of a query, before encoding.
#[derive(Debug)]
pub enum ReadResult {
    Nodes(Vec<Shared<Node>>),
    Names(BTreeMap<String, BTreeSet<String>>),
    CatalogService(Vec<InstanceView>),
    CatalogNode(Option<(Shared<Node>, Vec<Shared<Service>>)>),
    NodeServices(Option<(Shared<Node>, Vec<Shared<Service>>)>),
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

    fn retain(&mut self, filter: &Filter) {
        match self {
            Self::Nodes(nodes) => filter.retain(nodes, Record::node),
            Self::CatalogService(all) | Self::HealthService(all) => filter.retain(all, Record::instance),
            Self::CatalogNode(Some((_, all))) | Self::NodeServices(Some((_, all))) => {
                filter.retain(all, Record::service);
            }
            Self::Checks(checks) => filter.retain(checks, Record::check),
            _ => {}
        }
    }

    fn put_first(&mut self, node: &str) {
        fn partition<T>(items: &mut Vec<T>, is_first: &dyn Fn(&T) -> bool) {
            let (first, rest): (Vec<T>, Vec<T>) = items.drain(..).partition(is_first);
            items.extend(first.into_iter().chain(rest));
        }
        match self {
            Self::Nodes(nodes) => partition(nodes, &|own| own.name.eq_ignore_ascii_case(node)),
            Self::CatalogService(all) | Self::HealthService(all) => {
                partition(all, &|instance| instance.node.name.eq_ignore_ascii_case(node));
            }
            Self::Checks(checks) => partition(checks, &|check| check.node.eq_ignore_ascii_case(node)),
            _ => {}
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
            Self::NodeServices(name) => Topic::Node(name.clone()),
            Self::Refined(refined) if refined.has_filtered_names() => Topic::Instances,
            Self::Refined(refined) => refined.read.topic(),
            // No key is empty, so this topic never changes.
            Self::Empty => Topic::Key(String::new()),
            Self::ChecksIn(..) | Self::NoChecks => Topic::Checks,
            Self::Key(key) => Topic::Key(key.clone()),
            Self::Tree(prefix) | Self::Keys(prefix, _) => Topic::Prefix(prefix.clone()),
            Self::Sessions => Topic::Sessions,
            Self::SessionsOn(node) => Topic::SessionsOn(node.clone()),
            Self::Session(id) => Topic::Session(id.clone()),
        }
    }

    /// The records that a filter selects from, if the query takes one.
    #[must_use]
    pub fn filter_kind(&self) -> Option<Kind> {
        match self {
            Self::Nodes(_) => Some(Kind::Node),
            Self::Services(_) | Self::CatalogService(_) => Some(Kind::CatalogService),
            Self::CatalogNode(_) | Self::NodeServices(_) => Some(Kind::Service),
            Self::HealthService(_) => Some(Kind::HealthService),
            Self::ServiceChecks(..) | Self::NodeChecks(_) | Self::ChecksIn(..) | Self::NoChecks => {
                Some(Kind::Check)
            }
            _ => None,
        }
    }

    /// Turns what [`collect`] returned into the result.
    #[must_use]
    pub fn refine(&self, mut result: ReadResult, own_node: &dyn Fn() -> String) -> ReadResult {
        let Self::Refined(refined) = self else { return self.without_departed(result) };
        if let Some(filter) = &refined.filter {
            result.retain(filter);
        }
        match refined.near.as_deref() {
            Some(Refinement::OWN_NODE) => result.put_first(&own_node()),
            Some(node) => result.put_first(node),
            None => {}
        }
        match result {
            ReadResult::CatalogService(instances) if refined.has_filtered_names() => {
                ReadResult::Names(service_names(&instances))
            }
            result => refined.read.without_departed(result),
        }
    }

    /// Comes after all filters, because it depends on which other instances the caller gets.
    fn without_departed(&self, mut result: ReadResult) -> ReadResult {
        if let Self::HealthService(InstanceFilter { departed: false, passing: false, .. }) = self
            && let ReadResult::HealthService(instances) = &mut result
        {
            departure::unlist(instances);
        }
        result
    }
}

/// [`collect`] and [`ReadQuery::refine`] in one, for a caller that has no node.
#[must_use]
pub fn evaluate(machine: &Machine, read: &ReadQuery) -> ReadResult {
    read.refine(collect(machine, read), &String::new)
}

#[must_use]
pub fn collect(machine: &Machine, read: &ReadQuery) -> ReadResult {
    match read {
        ReadQuery::Refined(refined) => match &refined.read {
            ReadQuery::Services(meta) if refined.has_filtered_names() => {
                ReadResult::CatalogService(instances_on(machine, meta))
            }
            read => collect(machine, read),
        },
        ReadQuery::Nodes(meta) => {
            ReadResult::Nodes(machine.nodes().filter(|node| matches_meta(node, meta)).cloned().collect())
        }
        ReadQuery::Services(meta) if meta.is_empty() => ReadResult::Names(
            machine.names().map(|(name, tags)| (name.clone(), tags.cloned().collect())).collect(),
        ),
        ReadQuery::Services(meta) => ReadResult::Names(service_names(&instances_on(machine, meta))),
        ReadQuery::CatalogService(instances) => ReadResult::CatalogService(select(machine, instances)),
        ReadQuery::CatalogNode(name) => ReadResult::CatalogNode(node_with_services(machine, name)),
        ReadQuery::NodeServices(name) => ReadResult::NodeServices(node_with_services(machine, name)),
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
        ReadQuery::NoChecks | ReadQuery::Empty => ReadResult::Checks(Vec::new()),
        ReadQuery::Key(key) => {
            ReadResult::Entries(machine.key(key).map(|entry| (key.clone(), entry)).into_iter().collect())
        }
        ReadQuery::Tree(prefix) => {
            let listed = machine.keys(prefix).filter(|(key, _)| reserved::is_listed(prefix, key));
            ReadResult::Entries(listed.map(|(key, entry)| (key.as_str().to_owned(), entry.clone())).collect())
        }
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
    let mut instances: Vec<_> = machine.instances_of(&filter.name).filter(is_match).collect();
    if filter.passing {
        instances.sort_by_key(InstanceView::is_stale);
    }
    instances
}

fn node_with_services(machine: &Machine, name: &str) -> Option<(Shared<Node>, Vec<Shared<Service>>)> {
    let node = machine.node_ignoring_case(name)?;
    Some((node.clone(), machine.services_on(&node.name).cloned().collect()))
}

/// The instances on all nodes that match, without their checks.
fn instances_on(machine: &Machine, meta: &NodeMeta) -> Vec<InstanceView> {
    let mut instances = Vec::new();
    for node in machine.nodes().filter(|node| matches_meta(node, meta)) {
        for service in machine.services_on(&node.name) {
            instances.push(InstanceView { node: node.clone(), service: service.clone(), checks: Vec::new() });
        }
    }
    instances
}

fn service_names(instances: &[InstanceView]) -> BTreeMap<String, BTreeSet<String>> {
    let mut names = BTreeMap::<String, BTreeSet<String>>::new();
    for InstanceView { service, .. } in instances {
        names.entry(service.name.clone()).or_default().extend(service.tags.iter().cloned());
    }
    names
}
