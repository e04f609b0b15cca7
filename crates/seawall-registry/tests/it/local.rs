//! The private registry of an agent or a gossip node.

use std::path::Path;

use seawall_net::host::{Running, State};
use seawall_net::listeners::Purpose;
use seawall_registry::Config;
use seawall_registry::start::local;
use seawall_testkit::http;

use crate::harness::{HANG, deps};

async fn start(dir: &Path, node_name: &str) -> Running {
    let config = Config { node_name: node_name.into(), ..Config::default() };
    let deps = deps(dir, config.clone());
    let bound = deps.host.listeners.tcp("listen", "127.0.0.1:0".parse().unwrap(), Purpose::Api).unwrap();
    let opened = local::open(&config, "local", None, bound.addr, &deps.files, &deps.host).await.unwrap();
    let (_, readiness) = tokio::sync::watch::channel(State::Ready);
    let endpoint = opened.serve(&config, bound, None, readiness.clone(), &deps.host);
    Running::new(vec![endpoint], readiness, &deps.host.tasks)
}

#[tokio::test]
async fn registrations_survive_a_restart_under_another_name() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(dir.path(), "old").await;
    let body = br#"{"Name":"web","Check":{"TTL":"1h","Status":"passing"}}"#;
    let registered =
        http::request(first.endpoints[0].addr, "PUT", "/v1/agent/service/register", "", body).await;
    assert_eq!(registered.status, 200);
    first.stop(HANG);
    first.ended().await;

    let second = start(dir.path(), "new").await;
    let addr = second.endpoints[0].addr;
    assert_eq!(http::request(addr, "PUT", "/v1/agent/check/warn/service:web", "", b"").await.status, 200);
    let checks = http::request(addr, "GET", "/v1/health/state/any", "", b"").await.json();
    assert_eq!((checks.as_array().unwrap().len(), &checks[0]["Node"]), (1, &"new".into()));
}
