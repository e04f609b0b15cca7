//! Parses the parts of the registry's responses that this client uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use http::{Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_net::resolve::{is_host_and_port, with_port};
use serde::Deserialize;

use super::{DATACENTER_HEADER, DATACENTER_KEY, Instance, REMOTE_HEADER};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    node: Node,
    service: Service,
    checks: Option<Vec<super::fresh::Check>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(default)]
    address: String,
    tagged_addresses: Option<Tagged<String>>,
}

#[derive(Deserialize)]
struct Tagged<T> {
    wan: Option<T>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Address {
    address: String,
    #[serde(default)]
    port: u16,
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
    tagged_addresses: Option<Tagged<Address>>,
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
    /// It passes only through self-preservation.
    pub(super) is_stale: bool,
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

/// Parses a local registry's response for [`path`].
pub(super) fn parse(response: &Response<Bytes>) -> Result<Vec<Listed>, String> {
    parse_from(response, response.headers().contains_key(REMOTE_HEADER))
}

/// `is_remote` says that the instances are in another datacenter.
pub(super) fn parse_from(response: &Response<Bytes>, is_remote: bool) -> Result<Vec<Listed>, String> {
    let datacenter = response.headers().get(DATACENTER_HEADER).and_then(|name| name.to_str().ok());
    match response.status() {
        StatusCode::OK => instances(response.body(), is_remote.then(|| datacenter.unwrap_or("unknown")))
            .map_err(|error| format!("invalid response from the registry: {error}")),
        status => Err(format!("registry returned {status}")),
    }
}

/// The instances, sorted by id. Skips, with a warning, those that cannot be called.
fn instances(body: &[u8], remote: Option<&str>) -> Result<Vec<Listed>, serde_json::Error> {
    let mut entries: Vec<Entry> = serde_json::from_slice(body)?;
    super::fresh::prefer(&mut entries, |entry| entry.checks.as_deref());
    if let Some(datacenter) = remote {
        entries.iter_mut().for_each(|entry| entry.make_remote(datacenter));
    }
    let mut instances: Vec<Listed> = entries.into_iter().filter_map(instance).collect();
    instances.sort_by(|a, b| (&a.id, &a.address, a.create_index).cmp(&(&b.id, &b.address, b.create_index)));
    // An instance that has moved to another registry's node is on both until its old check expires.
    instances.dedup_by(|a, b| (&a.id, &a.address) == (&b.id, &b.address));
    Ok(instances)
}

impl Entry {
    /// Prefers the `wan` addresses, and records the datacenter.
    fn make_remote(&mut self, datacenter: &str) {
        let Entry { node, service, .. } = self;
        if let Some(wan) = node.tagged_addresses.take().and_then(|all| all.wan).filter(|wan| !wan.is_empty())
        {
            node.address = wan;
        }
        if let Some(Address { address, port }) = service.tagged_addresses.take().and_then(|all| all.wan) {
            if !address.is_empty() {
                service.address = address;
            }
            if port != 0 {
                service.port = port;
            }
        }
        service.meta.get_or_insert_default().insert(DATACENTER_KEY.to_owned(), datacenter.to_owned());
    }
}

fn instance(Entry { node, service, checks }: Entry) -> Option<Listed> {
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
        is_stale: super::fresh::is_stale(checks.as_deref()),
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
        let parsed = instances(body, None).unwrap();
        assert_eq!(
            parsed.iter().map(|i| (i.id.as_str(), i.address.as_str(), i.weight)).collect::<Vec<_>>(),
            [("a", "[::1]:81", 3), ("b", "10.0.0.7:80", 1), ("c", "web.example.org:1", 1)]
        );
        assert!(instances(b"{}", None).is_err());
    }

    #[test]
    fn only_remote_instances_use_wan_addresses() {
        let body = br#"[
            {"Node":{"Address":"10.0.0.7","TaggedAddresses":{"wan":"192.0.2.7"}},"Service":{"ID":"a","Port":80}},
            {"Node":{"Address":"10.0.0.7","TaggedAddresses":{"wan":"192.0.2.7"}},
             "Service":{"ID":"b","Address":"10.0.0.8","Port":80}},
            {"Node":{"Address":"10.0.0.7","TaggedAddresses":null},
             "Service":{"ID":"c","Port":80,"TaggedAddresses":{"wan":{"Address":"192.0.2.9","Port":443}}}}]"#;
        let addresses = |remote| instances(body, remote).unwrap().into_iter().map(|listed| listed.address);
        assert!(addresses(None).eq(["10.0.0.7:80", "10.0.0.8:80", "10.0.0.7:80"]));
        assert!(addresses(Some("dc2")).eq(["192.0.2.7:80", "10.0.0.8:80", "192.0.2.9:443"]));
    }

    proptest! {
        #[test]
        fn fuzz_parser_never_panics(body in proptest::collection::vec(any::<u8>(), 0..256)) {
            drop(instances(&body, Some("dc2")));
        }
    }
}
