//! The DNS interface. `consul/dns.rs` compares its names and records with Consul's.

pub(crate) mod client;
mod programs;
mod records;
mod recursors;
mod server;

use std::net::SocketAddr;

use seawall_registry::Config;
use seawall_registry::dns::{DnsConfig, Listen};
use serde_json::{Value, json};

use crate::harness::{TestRegistry, registry_with};

fn on_any_port(dns: DnsConfig) -> Config {
    let listen = Listen::Address("127.0.0.1:0".parse().unwrap());
    Config { dns: DnsConfig { listen, ..dns }, ..Config::default() }
}

/// A registry and its DNS address.
pub(crate) async fn registry_with_dns(dns: DnsConfig) -> (TestRegistry, SocketAddr) {
    let registry = registry_with(on_any_port(dns)).await;
    let addr = registry.running.endpoints[1].addr;
    (registry, addr)
}

/// Registers an instance of `web` with one check, on a node of its own.
async fn register(registry: &TestRegistry, node: &str, address: &str, check: Value) {
    let body =
        json!({"Node": node, "Address": address, "Service": {"Service": "web", "Port": 80}, "Check": check});
    registry.put_ok("/v1/catalog/register", &body.to_string()).await;
}

fn check(status: &str) -> Value {
    json!({"Name": "alive", "ServiceID": "web", "Status": status})
}
