//! Parses the parts of the registry's responses that this client uses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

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
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
}

/// Parses a `/v1/health/service/NAME` response into instances sorted by id.
///
/// Skips, with a warning, instances whose address is a host name (this client does no DNS lookups) and
/// instances without a port, which cannot be called.
///
/// # Errors
/// If the body is malformed; the message gives the position.
pub(super) fn instances(body: &[u8]) -> Result<Vec<Instance>, serde_json::Error> {
    let entries: Vec<Entry> = serde_json::from_slice(body)?;
    let mut instances: Vec<Instance> = entries.into_iter().filter_map(instance).collect();
    instances.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(instances)
}

fn instance(Entry { node, service }: Entry) -> Option<Instance> {
    // As in Consul, a service without its own address uses its node's address.
    let address = if service.address.is_empty() { &node.address } else { &service.address };
    if service.port == 0 {
        tracing::warn!(id = service.id, "skipping instance without a port");
        return None;
    }
    match address.parse::<IpAddr>() {
        Ok(ip) => Some(Instance {
            addr: SocketAddr::new(ip, service.port),
            id: service.id,
            weight: service.weights.map_or(1, |w| w.passing),
            tags: service.tags.unwrap_or_default(),
            meta: service.meta.unwrap_or_default(),
        }),
        Err(_) => {
            tracing::warn!(id = service.id, address, "skipping instance whose address is not an IP address");
            None
        }
    }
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
            parsed.iter().map(|i| (i.id.as_str(), i.addr.to_string(), i.weight)).collect::<Vec<_>>(),
            [("a", "[::1]:81".to_owned(), 3), ("b", "10.0.0.7:80".to_owned(), 1)]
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
