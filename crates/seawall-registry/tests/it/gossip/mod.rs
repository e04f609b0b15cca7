//! Gossip mode and Eureka's API.

mod catalog;
pub(crate) mod eureka;
mod machines;
mod partition;
mod preservation;
mod tools;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use seawall_registry::gossip::Mode;
use seawall_registry::{Config, gossip};
use seawall_testkit::wait::eventually;

use crate::harness::{TestRegistry, registry_in, registry_with};

fn config(name: &str, seeds: &[String]) -> Config {
    let gossip = gossip::Config { interval: Duration::from_millis(100) };
    let mut config = Config { mode: Mode::Gossip, gossip, node_name: name.into(), ..Config::default() };
    config.cluster.join = seeds.to_vec();
    config
}

/// The node's gossip address, as a list of seeds.
async fn seeds(node: &TestRegistry) -> Vec<String> {
    vec![node.get("/v1/status/leader").await.json().as_str().unwrap().to_owned()]
}

async fn joined(node: TestRegistry) -> TestRegistry {
    eventually("the node has joined", async || node.get("/v1/catalog/services").await.status == 200).await;
    node
}

async fn pair() -> (TestRegistry, TestRegistry) {
    let a = registry_with(config("a", &[])).await;
    let b = joined(registry_with(config("b", &seeds(&a).await)).await).await;
    (a, b)
}

async fn node_in(dir: &Path, config: Config) -> TestRegistry {
    joined(registry_in(dir, config).await.unwrap()).await
}

fn web(id: &str, port: u16, ttl: &str) -> String {
    format!(
        r#"{{"Name":"web","ID":"{id}","Address":"127.0.0.1","Port":{port},"Check":{{"TTL":"{ttl}","Status":"passing"}}}}"#
    )
}

/// `ID:PORT@NODE` of every instance of `web`, sorted.
fn describe(response: &seawall_testkit::http::Response) -> Vec<String> {
    if response.status != 200 {
        return vec![response.text().to_owned()];
    }
    let line = |it: &serde_json::Value| {
        format!("{}:{}@{}", it["Service"]["ID"], it["Service"]["Port"], it["Node"]["Node"]).replace('"', "")
    };
    let mut lines: Vec<_> = response.json().as_array().unwrap().iter().map(line).collect();
    lines.sort();
    lines
}

async fn instances(addr: SocketAddr) -> Vec<String> {
    describe(&seawall_testkit::http::request(addr, "GET", "/v1/health/service/web", "", b"").await)
}

async fn agree(nodes: &[&TestRegistry], expected: &[&str]) {
    for node in nodes {
        eventually(&format!("{expected:?}"), async || instances(node.addr).await == expected).await;
    }
}
