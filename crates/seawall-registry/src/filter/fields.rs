//! The selectors of each kind of record.
//!
//! A lookup also works without a record, and then gives only the field's type. That validates an expression even if
//! the result is empty.

use std::collections::BTreeMap;

use crate::machine::catalog::InstanceView;
use crate::machine::{Check, Node, Service, Shared};

/// The parts of the longest selector, `Service.Proxy.Upstreams.MeshGateway.Mode`.
const PARTS_MAX: usize = 5;

/// The JSON format whose field names the selectors use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    Node,
    Service,
    Check,
    /// The flat record of `/catalog/service`.
    CatalogService,
    /// `Node`, `Service` and `Checks`.
    HealthService,
    /// `value` and `list`, in the selector of a binding rule.
    Claims,
}

/// The claims of a JWT, under the names that its auth method gives them.
#[derive(Debug, Default)]
pub struct Claims {
    pub values: BTreeMap<String, String>,
    pub lists: BTreeMap<String, Vec<String>>,
}

/// What an expression is evaluated on.
#[derive(Clone, Copy, Default)]
pub struct Record<'a> {
    node: Option<&'a Node>,
    service: Option<&'a Service>,
    check: Option<&'a Check>,
    pub(super) checks: &'a [Shared<Check>],
    claims: Option<&'a Claims>,
}

impl Record<'_> {
    #[must_use]
    pub fn claims(claims: &Claims) -> Record<'_> {
        Record { claims: Some(claims), ..Record::default() }
    }

    #[must_use]
    pub fn node(node: &Shared<Node>) -> Record<'_> {
        Record { node: Some(node), ..Record::default() }
    }

    #[must_use]
    pub fn service(service: &Shared<Service>) -> Record<'_> {
        Record { service: Some(service), ..Record::default() }
    }

    #[must_use]
    pub fn check(check: &Shared<Check>) -> Record<'_> {
        Record { check: Some(check), ..Record::default() }
    }

    #[must_use]
    pub fn instance(instance: &InstanceView) -> Record<'_> {
        Record { node: Some(&instance.node), checks: &instance.checks, ..Record::service(&instance.service) }
    }
}

/// A field. `None` inside means that the map has no such key, or that there is no record.
pub(super) enum Value<'a> {
    Text(Option<&'a str>),
    Number(Option<i64>),
    Flag(bool),
    Collection(Option<&'a dyn Collection>),
    /// The length of a list of records.
    Records(usize),
    /// A field in a list of records that is always empty, so that no comparison holds.
    Never,
}

/// A list of strings, or the keys of a map.
pub(super) trait Collection {
    fn has(&self, item: &str) -> bool;
    fn count(&self) -> usize;
}

impl Collection for Vec<String> {
    fn has(&self, item: &str) -> bool {
        self.iter().any(|own| own == item)
    }

    fn count(&self) -> usize {
        self.len()
    }
}

impl<V> Collection for BTreeMap<String, V> {
    fn has(&self, key: &str) -> bool {
        self.contains_key(key)
    }

    fn count(&self) -> usize {
        self.len()
    }
}

/// `None` if `kind` has no such field.
pub(super) fn lookup<'a>(kind: Kind, record: Record<'a>, selector: &[String]) -> Option<Value<'a>> {
    let parts: [&str; PARTS_MAX] = std::array::from_fn(|at| selector.get(at).map_or("", String::as_str));
    match (kind, parts.get(..selector.len())?) {
        (Kind::Node, [name, rest @ ..]) | (Kind::HealthService, ["Node", name, rest @ ..]) => {
            node(record.node, name, rest)
        }
        (Kind::Service, [name, rest @ ..]) | (Kind::HealthService, ["Service", name, rest @ ..]) => {
            service(record.service, name, rest)
        }
        (Kind::Check, [name]) | (Kind::HealthService, ["Checks", name]) => check(record.check, name),
        (Kind::HealthService, ["Checks"]) => Some(Value::Records(record.checks.len())),
        (Kind::CatalogService, [name, rest @ ..]) => match (*name, name.strip_prefix("Service")) {
            ("Meta" | "ServiceService", _) => None,
            ("NodeMeta", _) => node(record.node, "Meta", rest),
            ("ServiceName", _) => service(record.service, "Service", rest),
            (_, Some(name)) => service(record.service, name, rest),
            (name, None) => node(record.node, name, rest),
        },
        (Kind::Claims, path) => claim(record.claims, path),
        _ => None,
    }
}

fn claim<'a>(claims: Option<&'a Claims>, path: &[&str]) -> Option<Value<'a>> {
    let values = claims.map(|claims| &claims.values);
    let lists = claims.map(|claims| &claims.lists);
    Some(match path {
        ["value"] => Value::Collection(values.map(|all| all as &dyn Collection)),
        // An absent text would satisfy every `matches`, and so grant what the rule binds.
        ["value", name] => Value::Text(values.map(|all| all.get(*name).map_or("", String::as_str))),
        ["list"] => Value::Collection(lists.map(|all| all as &dyn Collection)),
        ["list", name] => {
            Value::Collection(lists.and_then(|all| all.get(*name)).map(|list| list as &dyn Collection))
        }
        _ => return None,
    })
}

fn node<'a>(node: Option<&'a Node>, name: &str, rest: &[&str]) -> Option<Value<'a>> {
    let text = |get: fn(&Node) -> &str| Some(Value::Text(node.map(get)));
    match (name, rest) {
        ("ID", []) => text(|n| &n.id),
        ("Node", []) => text(|n| &n.name),
        ("Address", []) => text(|n| &n.address),
        ("Datacenter", []) => text(|n| &n.datacenter),
        ("PeerName", []) => text(|_| ""),
        ("TaggedAddresses", _) => map(node.map(|n| &n.tagged), rest),
        ("Meta", _) => map(node.map(|n| &n.meta), rest),
        _ => None,
    }
}

fn service<'a>(service: Option<&'a Service>, name: &str, rest: &[&str]) -> Option<Value<'a>> {
    let text = |get: fn(&Service) -> &str| Some(Value::Text(service.map(get)));
    let number = |get: fn(&Service) -> u32| Some(Value::Number(service.map(|s| get(s).into())));
    let tagged = |key: &str| service?.tagged.get(key);
    match (name, rest) {
        ("ID", []) => text(|s| &s.id),
        ("Service", []) => text(|s| &s.name),
        ("Kind", []) => text(|s| &s.kind),
        ("Address", []) => text(|s| &s.address),
        ("SocketPath", []) => text(|s| &s.socket_path),
        ("PeerName", []) => text(|_| ""),
        ("Port", []) => number(|s| s.port.into()),
        ("Weights", ["Passing"]) => number(|s| s.weights.passing),
        ("Weights", ["Warning"]) => number(|s| s.weights.warning),
        ("EnableTagOverride", []) => Some(Value::Flag(service.is_some_and(|s| s.enable_tag_override))),
        ("Tags", []) => Some(Value::Collection(service.map(|s| &s.tags as _))),
        ("Meta", _) => map(service.map(|s| &s.meta), rest),
        ("TaggedAddresses", []) => Some(Value::Collection(service.map(|s| &s.tagged as _))),
        ("TaggedAddresses", [key, "Address"]) => Some(Value::Text(tagged(key).map(|a| &*a.address))),
        ("TaggedAddresses", [key, "Port"]) => Some(Value::Number(tagged(key).map(|a| a.port.into()))),
        ("Connect", ["Native"]) => Some(Value::Flag(false)),
        ("Proxy", _) => proxy(rest),
        _ => None,
    }
}

/// No service has a proxy, but tools use these fields to leave out those that do.
fn proxy(path: &[&str]) -> Option<Value<'static>> {
    match path {
        ["DestinationServiceName" | "DestinationServiceID" | "LocalServiceAddress" | "Mode"]
        | ["MeshGateway", "Mode"] => Some(Value::Text(Some(""))),
        ["LocalServicePort"] | ["TransparentProxy", "OutboundListenerPort"] => Some(Value::Number(Some(0))),
        ["Upstreams"] => Some(Value::Records(0)),
        ["Upstreams", "DestinationType" | "DestinationNamespace" | "DestinationName" | "Datacenter"]
        | ["Upstreams", "LocalBindAddress" | "LocalBindPort"]
        | ["Upstreams", "MeshGateway", "Mode"] => Some(Value::Never),
        _ => None,
    }
}

fn check<'a>(check: Option<&'a Check>, name: &str) -> Option<Value<'a>> {
    let text = |get: fn(&Check) -> &str| Some(Value::Text(check.map(get)));
    match name {
        "Node" => text(|c| &c.node),
        "CheckID" => text(|c| &c.id),
        "Name" => text(|c| &c.name),
        "Status" => text(|c| c.status.as_str()),
        "Notes" => text(|c| &c.notes),
        "Output" => text(|c| &c.output),
        "ServiceID" => text(|c| &c.service_id),
        "ServiceName" => text(|c| &c.service_name),
        "Type" => text(|c| &c.kind),
        "ServiceTags" => Some(Value::Collection(check.map(|c| &c.service_tags as _))),
        _ => None,
    }
}

fn map<'a>(map: Option<&'a BTreeMap<String, String>>, rest: &[&str]) -> Option<Value<'a>> {
    match rest {
        [] => Some(Value::Collection(map.map(|map| map as _))),
        [key] => Some(Value::Text(map.and_then(|map| map.get(*key)).map(String::as_str))),
        _ => None,
    }
}
