//! Several registries that are one.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use seawall_drill::fault::process::free_ports;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_registry::Config;
use seawall_registry::config::Cluster;
use seawall_testkit::clock::TestClock;
use serde_json::json;
use tempfile::TempDir;

use crate::harness::{HANG, Registry, registry, registry_in, registry_in_time};

pub(crate) struct Site {
    pub(crate) folders: Vec<TempDir>,
    pub(crate) ports: Vec<SocketAddr>,
    key: std::path::PathBuf,
}

impl Site {
    pub(crate) fn new(nodes: usize) -> Site {
        let folders: Vec<_> = (0..nodes).map(|_| tempfile::tempdir().unwrap()).collect();
        let key = folders[0].path().join("key");
        std::fs::write(&key, "what all nodes of this cluster know").unwrap();
        // Nodes must name each other before they start.
        let ports = free_ports(nodes).unwrap().into_iter().map(|port| (Ipv4Addr::LOCALHOST, port).into());
        Site { folders, ports: ports.collect(), key }
    }

    /// A node that knows the first three; the others only follow.
    pub(crate) fn config(&self, node: usize) -> Config {
        let cluster = Cluster {
            listen: self.ports[node],
            address: self.ports[node].to_string(),
            name: format!("n{node}"),
            join: self
                .ports
                .iter()
                .take(3)
                .filter(|port| **port != self.ports[node])
                .map(ToString::to_string)
                .collect(),
            votes: node < 3,
            key_file: self.key.clone(),
            // With the default of 150 ms, a stall on a busy machine causes an election that the test did not ask for.
            heartbeat: Duration::from_millis(100),
            election: Duration::from_secs(1),
            ..Cluster::default()
        };
        Config { cluster, ..Config::default() }
    }

    pub(crate) async fn start(&self, node: usize) -> Registry {
        registry_in(self.folders[node].path(), self.config(node)).await.unwrap()
    }
}

/// Asks until the answer is as wanted: nodes need a moment to find each other.
pub(crate) async fn until(registry: &Registry, path: &str, wanted: impl Fn(&serde_json::Value) -> bool) {
    let asking = async {
        loop {
            let answer = registry.get(path).await;
            if answer.status == 200 && wanted(&answer.json()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(HANG, asking).await.unwrap_or_else(|_| panic!("{path} never was as wanted"));
}

pub(crate) fn are(count: usize) -> impl Fn(&serde_json::Value) -> bool {
    move |peers| peers.as_array().is_some_and(|peers| peers.len() == count)
}

pub(crate) async fn three(site: &Site) -> Vec<Registry> {
    three_in_time(site, Arc::new(SystemClock::new())).await
}

async fn three_in_time(site: &Site, clock: Arc<dyn Clock>) -> Vec<Registry> {
    let mut nodes = Vec::new();
    for (node, folder) in site.folders.iter().enumerate().take(3) {
        nodes.push(registry_in_time(folder.path(), site.config(node), clock.clone()).await.unwrap());
    }
    for node in &nodes {
        until(node, "/v1/status/peers", are(3)).await;
        until(node, "/v1/catalog/service/consul", are(3)).await;
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn what_one_node_took_all_nodes_know() {
    let site = Site::new(3);
    let nodes = three(&site).await;
    for (at, node) in nodes.iter().enumerate() {
        node.done(&format!("/v1/kv/k{at}"), "x").await;
        for other in &nodes {
            assert_eq!(other.get(&format!("/v1/kv/k{at}?raw")).await.text(), "x");
        }
    }
    // Registered with one, alive through another, seen by the third.
    nodes[0].web("w1", "10s").await;
    nodes[1].done("/v1/agent/check/warn/service:w1", "").await;
    let seen = nodes[2].get("/v1/health/service/web").await.json();
    assert_eq!(seen[0]["Checks"][1]["Status"], "warning", "{seen}");
    let session = nodes[0].put("/v1/session/create", r#"{"TTL":"10s"}"#).await.json()["ID"].clone();
    let renewed = nodes[2].put(&format!("/v1/session/renew/{}", session.as_str().unwrap()), "").await;
    assert_eq!((renewed.status, &renewed.json()[0]["ID"]), (200, &session));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_go_on_and_the_third_comes_back() {
    let site = Site::new(3);
    let mut nodes = three(&site).await;
    nodes[0].done("/v1/kv/a", "1").await;
    let leader = nodes[0].get("/v1/status/leader").await.json();
    let leader = site.ports.iter().position(|port| json!(port.to_string()) == leader).unwrap();
    nodes.remove(leader).stop().await;
    nodes[0].done("/v1/kv/a", "2").await;
    assert_eq!(nodes[1].get("/v1/kv/a?consistent&raw").await.text(), "2");
    let back = site.start(leader).await;
    assert_eq!(back.get("/v1/kv/a?consistent&raw").await.text(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_back_is_ready_once_it_can_stand_in_for_another() {
    let site = Site::new(3);
    for node in three(&site).await {
        node.stop().await;
    }
    let back = site.start(0).await;
    until(&back, "/v1/status/peers", are(3)).await;
    let ready = back.get("/-/ready").await;
    assert_eq!(
        (ready.status, &ready.json()["ready"]),
        (503, &json!(false)),
        "nobody has told it anything yet"
    );
    let _other = site.start(1).await;
    until(&back, "/-/ready", |state| state["state"] == "ready").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_sets_the_clocks_ends_no_lease_and_no_leader() {
    let (site, clock) = (Site::new(3), TestClock::new());
    let nodes = three_in_time(&site, clock.clone()).await;
    nodes[0].web("w1", "10s").await;
    let session = nodes[0].put("/v1/session/create", r#"{"TTL":"10s"}"#).await.json()["ID"].clone();
    let session = session.as_str().unwrap();
    nodes[0].done(&format!("/v1/kv/lock?acquire={session}"), "").await;
    let leader = nodes[0].get("/v1/status/leader").await.json();
    for (jump, days) in [(TestClock::advance_wall as fn(&_, _), 1), (TestClock::rewind_wall, 2)] {
        jump(&clock, Duration::from_secs(days * 86_400));
        // Longer than an election takes, and all that is due would be noticed.
        tokio::time::sleep(Duration::from_secs(1)).await;
        nodes[1].done("/v1/kv/a", "x").await;
        assert_eq!(nodes[1].get("/v1/status/leader").await.json(), leader);
        assert_eq!(nodes[1].get("/v1/kv/lock").await.json()[0]["Session"], session);
        assert!(are(1)(&nodes[1].get("/v1/health/service/web?passing").await.json()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_vote_answers_and_says_how_old_it_is() {
    let site = Site::new(4);
    let nodes = three(&site).await;
    nodes[0].done("/v1/kv/a", "1").await;
    let follower = site.start(3).await;
    assert_eq!(follower.get("/v1/kv/a?consistent&raw").await.text(), "1");
    let stale = follower.get("/v1/kv/a?stale&raw").await;
    let contact: u64 = stale.header("X-Consul-LastContact").unwrap().parse().unwrap();
    assert!(stale.text() == "1" && contact < 10_000, "{contact}");
    follower.done("/v1/kv/b", "2").await;
    assert_eq!(nodes[1].get("/v1/kv/b?raw").await.text(), "2");
    until(&follower, "/v1/status/peers", are(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_removed_by_name_and_an_unknown_one_is_not() {
    let site = Site::new(3);
    let nodes = three(&site).await;
    let gone = nodes[0].put("/v1/agent/force-leave/n9", "").await;
    assert_eq!((gone.status, gone.text()), (500, r#"No such server "n9" in the Raft configuration"#));
    let removing = async {
        loop {
            let removed = nodes[0].put("/v1/agent/force-leave/n2", "").await;
            if removed.status == 200 {
                return;
            }
            // On a busy machine the third may not have been heard of for a moment.
            assert!(removed.text().contains("silent"), "{}", removed.text());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(HANG, removing).await.unwrap();
    until(&nodes[1], "/v1/operator/raft/configuration", |raft| are(2)(&raft["Servers"])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_keeps_what_was_registered_with_it_and_says_who_it_is() {
    let site = Site::new(3);
    let mut nodes = Vec::new();
    for at in 0..3 {
        let config = Config { node_name: format!("host-{at}"), ..site.config(at) };
        nodes.push(registry_in(site.folders[at].path(), config).await.unwrap());
    }
    for (at, node) in nodes.iter().enumerate() {
        until(node, "/v1/status/peers", are(3)).await;
        node.web("w", "10s").await;
        node.done("/v1/agent/check/warn/service:w", "").await;
        assert_eq!(node.get("/v1/agent/self").await.json()["Member"]["Name"], format!("n{at}"));
    }
    assert!(are(3)(&nodes[0].get("/v1/health/service/web").await.json()));
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_can_be_asked_for_another_leader() {
    let site = Site::new(3);
    let nodes = three(&site).await;
    for node in &nodes {
        let before = node.get("/v1/status/leader").await.json();
        let handed = node.put("/v1/operator/raft/transfer-leader", "").await;
        assert_eq!(handed.status, 200, "{}", handed.text());
        until(node, "/v1/status/leader", |leader| *leader != before && *leader != "").await;
    }
    let alone = registry().await.put("/v1/operator/raft/transfer-leader", "").await;
    assert_eq!((alone.status, alone.text()), (500, "There is no other voter that could lead"));
}
