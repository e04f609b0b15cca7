//! Parses the parts of the registry's responses that this client uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use http::{Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_net::resolve::{is_host_and_port, with_port};
use serde::Deserialize;

use super::Instance;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    node: Node,
    service: Service,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(default)]
    address: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    #[serde(rename = "ID")]
    id: String,
    #[serde(default)]
    address: String,
    #[serde(default)]
    port: u16,
    tags: Option<Vec<String>>,
    meta: Option<BTreeMap<String, String>>,
    weights: Option<Weights>,
    #[serde(default)]
    create_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
}

/// An instance whose address may still have to be resolved.
#[derive(Debug, Clone, Default)]
pub(super) struct Listed {
    pub(super) id: String,
    /// `host:port`.
    pub(super) address: String,
    pub(super) weight: u32,
    pub(super) tags: Vec<String>,
    pub(super) meta: BTreeMap<String, String>,
    /// Orders registrations by age.
    pub(super) create_index: u64,
}

impl Listed {
    /// An entry of `discovery.static`.
    pub(super) fn fixed(service: &str, address: String) -> Listed {
        Listed { id: format!("{service}-{address}"), address, weight: 1, ..Listed::default() }
    }

    pub(super) fn at(&self, addr: SocketAddr) -> Instance {
        let Listed { id, weight, tags, meta, .. } = self.clone();
        Instance { id, addr, weight, tags, meta }
    }
}

/// The path that lists the passing instances of `service`.
pub(super) fn path(service: &str) -> String {
    format!("/v1/health/service/{}?passing", utf8_percent_encode(service, NON_ALPHANUMERIC))
}

/// Parses the response for [`path`].
pub(super) fn parse(response: &Response<Bytes>) -> Result<Vec<Listed>, String> {
    match response.status() {
        StatusCode::OK => {
            instances(response.body()).map_err(|error| format!("invalid response from the registry: {error}"))
        }
        status => Err(format!("registry returned {status}")),
    }
}

/// The instances, sorted by id. Skips, with a warning, those that cannot be called.
fn instances(body: &[u8]) -> Result<Vec<Listed>, serde_json::Error> {
    let entries: Vec<Entry> = serde_json::from_slice(body)?;
    let mut instances: Vec<Listed> = entries.into_iter().filter_map(instance).collect();
    instances.sort_by(|a, b| (&a.id, &a.address, a.create_index).cmp(&(&b.id, &b.address, b.create_index)));
    // An instance that has moved to another registry's node is on both until its old check expires.
    instances.dedup_by(|a, b| (&a.id, &a.address) == (&b.id, &b.address));
    Ok(instances)
}

fn instance(Entry { node, service }: Entry) -> Option<Listed> {
    // As in Consul, a service without its own address uses its node's address.
    let host = if service.address.is_empty() { &node.address } else { &service.address };
    let address = with_port(host, service.port);
    if service.port == 0 || !is_host_and_port(&address) {
        tracing::warn!(id = service.id, address, "skipping instance without a valid address and port");
        return None;
    }
    Some(Listed {
        address,
        id: service.id,
        weight: service.weights.map_or(1, |w| w.passing),
        tags: service.tags.unwrap_or_default(),
        meta: service.meta.unwrap_or_default(),
        create_index: service.create_index,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parses_and_sorts_instances() {
        let body = br#"[
            {"Node":{"Node":"n","Address":"10.0.0.7"},"Checks":[],
             "Service":{"ID":"b","Service":"web","Address":"","Port":80,"Tags":null,"Meta":null}},
            {"Node":{"Node":"n","Address":"10.0.0.7"},"Checks":[],
             "Service":{"ID":"a","Service":"web","Address":"::1","Port":81,"Tags":["v1"],"Meta":{"k":"v"},
                        "Weights":{"Passing":3,"Warning":1}}},
            {"Node":{"Address":"10.0.0.7"},"Service":{"ID":"c","Address":"web.example.org","Port":1}},
            {"Node":{"Address":"10.0.0.7"},"Service":{"ID":"d","Address":"","Port":0}}]"#;
        let parsed = instances(body).unwrap();
        assert_eq!(
            parsed.iter().map(|i| (i.id.as_str(), i.address.as_str(), i.weight)).collect::<Vec<_>>(),
            [("a", "[::1]:81", 3), ("b", "10.0.0.7:80", 1), ("c", "web.example.org:1", 1)]
        );
        assert!(instances(b"{}").is_err());
    }

    proptest! {
        #[test]
        fn fuzz_parser_never_panics(body in proptest::collection::vec(any::<u8>(), 0..256)) {
            drop(instances(&body));
        }
    }
}
