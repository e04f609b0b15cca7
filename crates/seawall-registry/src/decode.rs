//! Decodes another registry's responses: the inverse of [`encode`](crate::api::encode), as far as lookups need it.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::lookup::Execution;
use crate::machine::catalog::InstanceView;
use crate::machine::{Address, Check, Node, Service, Shared, Status, Weights};

/// `/v1/health/service/NAME`.
pub fn instances(body: &[u8]) -> Result<Vec<InstanceView>, String> {
    parse::<Vec<InstanceJson>>(body).map(views)
}

/// `/v1/catalog/node/NAME`: the node and its services.
pub fn node(body: &[u8]) -> Result<Option<(Node, Vec<Service>)>, String> {
    let found = parse::<Option<CatalogNodeJson>>(body)?;
    Ok(found.map(|found| (found.node.into(), found.services.into_values().map(Into::into).collect())))
}

/// `/v1/catalog/nodes`.
pub fn nodes(body: &[u8]) -> Result<Vec<Node>, String> {
    Ok(parse::<Vec<NodeJson>>(body)?.into_iter().map(Into::into).collect())
}

/// `/v1/health/node/NAME` and the other lists of checks.
pub fn checks(body: &[u8]) -> Result<Vec<Check>, String> {
    Ok(parse::<Vec<CheckJson>>(body)?.into_iter().map(Into::into).collect())
}

/// `/v1/query/NAME/execute`.
pub fn execution(body: &[u8]) -> Result<Execution, String> {
    let ExecutionJson { service, datacenter, nodes, dns, failovers } = parse(body)?;
    Ok(Execution { service, datacenter, instances: views(nodes), dns_ttl: dns.ttl, failovers })
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("unexpected response from a registry: {error}"))
}

fn views(instances: Vec<InstanceJson>) -> Vec<InstanceView> {
    let view = |InstanceJson { node, service, checks }| InstanceView {
        node: Shared::new(node.into()),
        service: Shared::new(service.into()),
        checks: checks.into_iter().map(|check| Shared::new(check.into())).collect(),
    };
    instances.into_iter().map(view).collect()
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ExecutionJson {
    service: String,
    datacenter: String,
    nodes: Vec<InstanceJson>,
    #[serde(rename = "DNS")]
    dns: DnsJson,
    failovers: u32,
}

#[derive(Deserialize)]
struct DnsJson {
    #[serde(rename = "TTL")]
    ttl: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InstanceJson {
    node: NodeJson,
    service: ServiceJson,
    checks: Vec<CheckJson>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogNodeJson {
    node: NodeJson,
    services: BTreeMap<String, ServiceJson>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson {
    #[serde(rename = "ID")]
    id: String,
    node: String,
    address: String,
    datacenter: String,
    tagged_addresses: BTreeMap<String, String>,
    meta: BTreeMap<String, String>,
    create_index: u64,
    modify_index: u64,
}

impl From<NodeJson> for Node {
    fn from(json: NodeJson) -> Node {
        Node {
            name: json.node,
            id: json.id,
            address: json.address,
            datacenter: json.datacenter,
            tagged: json.tagged_addresses,
            meta: json.meta,
            created: json.create_index,
            modified: json.modify_index,
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceJson {
    #[serde(default)]
    kind: String,
    #[serde(rename = "ID")]
    id: String,
    service: String,
    tags: Vec<String>,
    address: String,
    tagged_addresses: BTreeMap<String, AddressJson>,
    meta: BTreeMap<String, String>,
    port: u16,
    #[serde(default)]
    socket_path: String,
    weights: WeightsJson,
    enable_tag_override: bool,
    create_index: u64,
    modify_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AddressJson {
    address: String,
    port: u16,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WeightsJson {
    passing: u32,
    warning: u32,
}

impl From<ServiceJson> for Service {
    fn from(json: ServiceJson) -> Service {
        let address = |(name, AddressJson { address, port })| (name, Address { address, port });
        Service {
            id: json.id,
            name: json.service,
            tags: json.tags,
            address: json.address,
            port: json.port,
            socket_path: json.socket_path,
            meta: json.meta,
            tagged: json.tagged_addresses.into_iter().map(address).collect(),
            weights: Weights { passing: json.weights.passing, warning: json.weights.warning },
            enable_tag_override: json.enable_tag_override,
            kind: json.kind,
            created: json.create_index,
            modified: json.modify_index,
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CheckJson {
    node: String,
    #[serde(rename = "CheckID")]
    id: String,
    name: String,
    status: Status,
    notes: String,
    output: String,
    #[serde(rename = "ServiceID")]
    service_id: String,
    service_name: String,
    service_tags: Vec<String>,
    #[serde(rename = "Type")]
    kind: String,
    definition: serde_json::Value,
    create_index: u64,
    modify_index: u64,
}

impl From<CheckJson> for Check {
    fn from(json: CheckJson) -> Check {
        Check {
            node: json.node,
            id: json.id,
            name: json.name,
            status: json.status,
            notes: json.notes,
            output: json.output,
            service_id: json.service_id,
            service_name: json.service_name,
            service_tags: json.service_tags,
            kind: json.kind,
            ttl_ms: None,
            deregister_after_ms: None,
            definition: json.definition,
            probe: None,
            created: json.create_index,
            modified: json.modify_index,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::encode::read_result;
    use crate::machine::tests::{check, register, web};
    use crate::machine::{Machine, ServiceSpec, tests};
    use crate::result::ReadResult;

    #[test]
    fn encoded_instance_decodes_to_the_same_records() {
        let tagged = [("wan".to_owned(), Address { address: "192.0.2.1".into(), port: 443 })].into();
        let service = ServiceSpec { tags: vec!["v1".into()], tagged, ..web("web-1") };
        let mut machine = Machine::new();
        machine.apply(2, &register(tests::node("n1"), Some(service), vec![check("alive", "web-1")]));
        let original = machine.instance("n1", "web-1").unwrap();
        let body = read_result(&ReadResult::HealthService(vec![original.clone()]), false).body;
        let InstanceView { node, service, checks } = instances(&body).unwrap().remove(0);
        assert_eq!((node, service, checks), (original.node, original.service, original.checks));
    }
}
