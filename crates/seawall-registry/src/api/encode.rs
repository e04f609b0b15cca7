//! Encodes responses in Consul's JSON: the same field names, order and empty values.
//!
//! Lists are `[]` and maps `{}` where Consul sometimes writes `null`, because not every client handles
//! `null`. It is kept where clients test for it: an unknown node in `/catalog/node` and an empty key's value.
//! Absent parts of a session or a transaction response are `null` too.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use serde_json::Value;

use super::go_duration::GoDuration;
use super::session;
use crate::eureka;
use crate::machine::catalog::InstanceView;
use crate::machine::{Address, Check, Entry, Node, Service, Shared, Status};
use crate::result::{ReadResult, worst_status};
use crate::servers::{ServerInfo, node_id};

/// Stands in for the record that a Eureka instance keeps in a check's definition.
static NO_DEFINITION: LazyLock<Value> = LazyLock::new(|| serde_json::json!({}));

/// The Consul version reported to clients, some of which check for a known API version.
pub(super) const VERSION: &str = "1.15.4";

/// Space reserved for the field names and numbers of a small object.
const OBJECT_BYTES: usize = 128;

#[derive(Debug, Clone)]
pub struct Encoded {
    /// 200, or 404 for keys that do not exist.
    pub status: StatusCode,
    pub body: Bytes,
}

#[must_use]
pub fn json<T: Serialize + ?Sized>(value: &T, pretty: bool) -> Bytes {
    let mut body = Vec::with_capacity(OBJECT_BYTES);
    let result = if pretty {
        serde_json::to_writer_pretty(&mut body, value)
    } else {
        serde_json::to_writer(&mut body, value)
    };
    result.expect("responses have only string keys, so they always serialize");
    Bytes::from(body)
}

#[must_use]
pub fn read_result(result: &ReadResult, pretty: bool) -> Encoded {
    let found = |body| Encoded { status: StatusCode::OK, body };
    let missing = || Encoded { status: StatusCode::NOT_FOUND, body: Bytes::new() };
    match result {
        ReadResult::Nodes(nodes) => found(json(&list(nodes, |n| node(n)), pretty)),
        ReadResult::Names(names) => found(json(names, pretty)),
        ReadResult::CatalogService(instances) => found(json(&list(instances, catalog_service), pretty)),
        ReadResult::CatalogNode(None) => found(json(&(), pretty)),
        ReadResult::CatalogNode(Some((n, services))) => {
            let services = services.iter().map(|s| (s.id.as_str(), service(s))).collect();
            found(json(&CatalogNode { node: node(n), services }, pretty))
        }
        ReadResult::NodeServices(entry) => {
            let services = entry.iter().flat_map(|(_, services)| services).map(|s| service(s)).collect();
            found(json(&NodeServices { node: entry.as_ref().map(|(n, _)| node(n)), services }, pretty))
        }
        ReadResult::HealthService(instances) => found(json(&list(instances, health_service), pretty)),
        ReadResult::Checks(checks) => found(json(&list(checks, |c| check(c)), pretty)),
        ReadResult::Entries(entries) if entries.is_empty() => missing(),
        ReadResult::Entries(entries) if pretty => found(json(&list(entries, |(key, e)| entry(key, e)), true)),
        ReadResult::Entries(entries) => found(super::entries::compact(entries)),
        // The root prefix always returns a list, even an empty one.
        ReadResult::Keys(prefix, keys) if keys.is_empty() && !prefix.is_empty() => missing(),
        ReadResult::Keys(_, keys) => found(json(keys, pretty)),
        ReadResult::Sessions(sessions) => found(session::list(sessions, pretty)),
    }
}

#[must_use]
pub fn raw(result: &ReadResult) -> Option<Bytes> {
    match result {
        ReadResult::Entries(entries) => entries.first().map(|(_, e)| Bytes::copy_from_slice(&e.value)),
        _ => None,
    }
}

/// `/v1/agent/services`.
#[must_use]
pub fn agent_services(services: &[Shared<Service>], me: &ServerInfo, pretty: bool) -> Bytes {
    let all: BTreeMap<&str, _> =
        services.iter().map(|s| (s.id.as_str(), agent_service(s, me, None))).collect();
    json(&all, pretty)
}

/// `/v1/agent/service/:id`, with its content hash for blocking queries.
#[must_use]
pub fn agent_service_hashed(service: &Service, me: &ServerInfo, pretty: bool) -> (String, Bytes) {
    let plain = json(&agent_service(service, me, None), false);
    let hash = format!("{:016x}", xxhash_rust::xxh3::xxh3_64(&plain));
    let body = json(&agent_service(service, me, Some(&hash)), pretty);
    (hash, body)
}

/// `/v1/agent/checks`.
#[must_use]
pub fn agent_checks(checks: &[Shared<Check>], pretty: bool) -> Bytes {
    let all: BTreeMap<&str, _> = checks.iter().map(|c| (c.id.as_str(), check(c))).collect();
    json(&all, pretty)
}

/// The HTTP status, status text and body of one instance's health.
#[must_use]
pub fn agent_health(instance: &InstanceView, me: &ServerInfo) -> (StatusCode, &'static str, Value) {
    let in_maintenance = instance
        .checks
        .iter()
        .any(|c| c.id.starts_with("_service_maintenance:") || c.id == "_node_maintenance");
    let (status, status_text) = match worst_status(&instance.checks) {
        _ if in_maintenance => (StatusCode::SERVICE_UNAVAILABLE, "maintenance"),
        Status::Passing => (StatusCode::OK, "passing"),
        Status::Warning => (StatusCode::TOO_MANY_REQUESTS, "warning"),
        Status::Critical => (StatusCode::SERVICE_UNAVAILABLE, "critical"),
    };
    let body = serde_json::json!({
        "AggregatedStatus": status_text,
        "Service": agent_service(&instance.service, me, None),
        "Checks": list(&instance.checks, |c| check(c)),
    });
    (status, status_text, body)
}

/// `/v1/agent/self`.
#[must_use]
pub fn agent_self(registry: &crate::service::Registry, node: &str, member: Value) -> Value {
    let me = &registry.me;
    let dns = registry.dns_address.get();
    let dns_addresses: Vec<_> =
        dns.into_iter().flat_map(|addr| [format!("tcp://{addr}"), format!("udp://{addr}")]).collect();
    serde_json::json!({
        "Config": {
            "Datacenter": me.datacenter,
            "PrimaryDatacenter": me.datacenter,
            "NodeName": node,
            "NodeID": node_id(&me.datacenter, node),
            "Server": true,
            "Revision": "seawall",
            "Version": VERSION,
            // Patroni reads this when its requested TTL is rejected.
            "SessionTTLMin": session::TTL_MIN.as_nanos() as u64,
        },
        "Member": member,
        // Nomad reads these to decide which workloads it may run. A port of -1 is off.
        "DebugConfig": {
            "ConnectEnabled": false,
            "DNSAddrs": dns_addresses,
            "DNSPort": dns.map_or(-1, |addr| i32::from(addr.port())),
            "GRPCPort": -1,
            "GRPCTLSPort": -1,
        },
        "Meta": { "seawall-version": env!("CARGO_PKG_VERSION") },
    })
}

fn list<'a, T, J>(items: &'a [T], to_json: impl Fn(&'a T) -> J) -> Vec<J> {
    items.iter().map(to_json).collect()
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NodeJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a BTreeMap<String, String>,
    meta: &'a BTreeMap<String, String>,
    create_index: u64,
    modify_index: u64,
}

pub(super) fn node(n: &Node) -> NodeJson<'_> {
    NodeJson {
        id: &n.id,
        node: &n.name,
        address: &n.address,
        datacenter: &n.datacenter,
        tagged_addresses: &n.tagged,
        meta: &n.meta,
        create_index: n.created,
        modify_index: n.modified,
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AddressJson<'a> {
    address: &'a str,
    port: u16,
}

type Tagged<'a> = BTreeMap<&'a str, AddressJson<'a>>;

fn tagged(addresses: &BTreeMap<String, Address>) -> Tagged<'_> {
    let entries = addresses.iter();
    entries.map(|(name, a)| (name.as_str(), AddressJson { address: &a.address, port: a.port })).collect()
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct WeightsJson {
    passing: u32,
    warning: u32,
}

fn weights(s: &Service) -> WeightsJson {
    WeightsJson { passing: s.weights.passing, warning: s.weights.warning }
}

/// Consul's `Proxy` value for a service without a proxy.
#[derive(Serialize, Default)]
#[serde(rename_all = "PascalCase")]
struct ProxyJson {
    mode: &'static str,
    mesh_gateway: EmptyObject,
    expose: EmptyObject,
}

#[derive(Serialize, Default)]
struct EmptyObject {}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ServiceJson<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    kind: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    address: &'a str,
    tagged_addresses: Tagged<'a>,
    meta: &'a BTreeMap<String, String>,
    port: u16,
    #[serde(skip_serializing_if = "str::is_empty")]
    socket_path: &'a str,
    weights: WeightsJson,
    enable_tag_override: bool,
    proxy: ProxyJson,
    connect: EmptyObject,
    peer_name: &'static str,
    create_index: u64,
    modify_index: u64,
}

pub(super) fn service(s: &Service) -> ServiceJson<'_> {
    ServiceJson {
        kind: &s.kind,
        id: &s.id,
        service: &s.name,
        tags: &s.tags,
        address: &s.address,
        tagged_addresses: tagged(&s.tagged),
        meta: &s.meta,
        port: s.port,
        socket_path: &s.socket_path,
        weights: weights(s),
        enable_tag_override: s.enable_tag_override,
        proxy: ProxyJson::default(),
        connect: EmptyObject {},
        peer_name: "",
        create_index: s.created,
        modify_index: s.modified,
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogNode<'a> {
    node: NodeJson<'a>,
    services: BTreeMap<&'a str, ServiceJson<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServices<'a> {
    node: Option<NodeJson<'a>>,
    services: Vec<ServiceJson<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct HealthServiceJson<'a> {
    node: NodeJson<'a>,
    service: ServiceJson<'a>,
    checks: Vec<CheckJson<'a>>,
}

pub(super) fn health_service(i: &InstanceView) -> HealthServiceJson<'_> {
    HealthServiceJson {
        node: node(&i.node),
        service: service(&i.service),
        checks: list(&i.checks, |c| check(c)),
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogServiceJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a BTreeMap<String, String>,
    node_meta: &'a BTreeMap<String, String>,
    service_kind: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    service_address: &'a str,
    service_tagged_addresses: Tagged<'a>,
    service_weights: WeightsJson,
    service_meta: &'a BTreeMap<String, String>,
    service_port: u16,
    service_socket_path: &'a str,
    service_enable_tag_override: bool,
    service_proxy: ProxyJson,
    service_connect: EmptyObject,
    create_index: u64,
    modify_index: u64,
}

fn catalog_service(i: &InstanceView) -> CatalogServiceJson<'_> {
    let (n, s) = (&i.node, &i.service);
    CatalogServiceJson {
        id: &n.id,
        node: &n.name,
        address: &n.address,
        datacenter: &n.datacenter,
        tagged_addresses: &n.tagged,
        node_meta: &n.meta,
        service_kind: &s.kind,
        service_id: &s.id,
        service_name: &s.name,
        service_tags: &s.tags,
        service_address: &s.address,
        service_tagged_addresses: tagged(&s.tagged),
        service_weights: weights(s),
        service_meta: &s.meta,
        service_port: s.port,
        service_socket_path: &s.socket_path,
        service_enable_tag_override: s.enable_tag_override,
        service_proxy: ProxyJson::default(),
        service_connect: EmptyObject {},
        create_index: s.created,
        modify_index: s.modified,
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentServiceJson<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    kind: &'a str,
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    meta: &'a BTreeMap<String, String>,
    port: u16,
    address: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    socket_path: &'a str,
    tagged_addresses: Tagged<'a>,
    weights: WeightsJson,
    enable_tag_override: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_hash: Option<&'a str>,
    datacenter: &'a str,
}

fn agent_service<'a>(s: &'a Service, me: &'a ServerInfo, hash: Option<&'a str>) -> AgentServiceJson<'a> {
    AgentServiceJson {
        kind: &s.kind,
        id: &s.id,
        service: &s.name,
        tags: &s.tags,
        meta: &s.meta,
        port: s.port,
        address: &s.address,
        socket_path: &s.socket_path,
        tagged_addresses: tagged(&s.tagged),
        weights: weights(s),
        enable_tag_override: s.enable_tag_override,
        content_hash: hash,
        datacenter: &me.datacenter,
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CheckJson<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    check_id: &'a str,
    name: &'a str,
    status: Status,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    #[serde(rename = "Type")]
    kind: &'a str,
    interval: GoDuration,
    timeout: GoDuration,
    exposed_port: u16,
    definition: &'a Value,
    create_index: u64,
    modify_index: u64,
}

pub(super) fn check(c: &Check) -> CheckJson<'_> {
    CheckJson {
        node: &c.node,
        check_id: &c.id,
        name: &c.name,
        status: c.status,
        notes: &c.notes,
        output: &c.output,
        service_id: &c.service_id,
        service_name: &c.service_name,
        service_tags: &c.service_tags,
        kind: &c.kind,
        interval: GoDuration(c.probe.as_ref().map_or(0, |probe| probe.interval_ms)),
        timeout: GoDuration(c.probe.as_ref().map_or(0, |probe| probe.timeout_ms)),
        exposed_port: 0,
        definition: if c.kind == eureka::instance::KIND { &NO_DEFINITION } else { &c.definition },
        create_index: c.created,
        modify_index: c.modified,
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct EntryJson<'a> {
    lock_index: u64,
    key: &'a str,
    flags: u64,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<&'a str>,
    create_index: u64,
    modify_index: u64,
}

pub(super) fn entry<'a>(key: &'a str, e: &'a Entry) -> EntryJson<'a> {
    EntryJson {
        lock_index: e.lock_index,
        key,
        flags: e.flags,
        value: (!e.value.is_empty()).then(|| STANDARD.encode(&e.value)),
        session: e.session.as_deref(),
        create_index: e.created,
        modify_index: e.modified,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_entries_equal_the_serialized_ones() {
        let mut entries = Vec::new();
        for len in 0..=u8::MAX {
            let value = (0..len).map(|byte| byte.wrapping_mul(len)).collect();
            let session = len.is_multiple_of(2).then(|| format!("session \"{len}\""));
            let stored = Entry { value, flags: u64::MAX, created: 2, modified: 3, lock_index: 1, session };
            entries.push((format!("key/{}", char::from(len)), Shared::new(stored)));
        }

        let expected = json(&list(&entries, |(key, e)| entry(key, e)), false);
        assert_eq!(read_result(&ReadResult::Entries(entries), false).body, expected);
    }
}
