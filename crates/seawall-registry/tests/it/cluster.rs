//! Multi-node clusters: replication, failover and membership.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_registry::Config;
use seawall_registry::config::ClusterConfig;
use seawall_testkit::clock::TestClock;
use seawall_testkit::free_ports;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{TestRegistry, registry, registry_in, registry_with_clock};

/// Longer than a stall of a busy machine.
pub(crate) const STABLE_ELECTION: Duration = Duration::from_secs(3);

pub(crate) struct TestCluster {
    pub(crate) dirs: Vec<TempDir>,
    pub(crate) ports: Vec<SocketAddr>,
    node_name: String,
    key_file: std::path::PathBuf,
    election: Duration,
}

impl TestCluster {
    pub(crate) fn new(nodes: usize) -> TestCluster {
        let dirs: Vec<_> = (0..nodes).map(|_| tempfile::tempdir().unwrap()).collect();
        let key_file = dirs[0].path().join("key");
        std::fs::write(&key_file, "what all nodes of this cluster know").unwrap();
        // Nodes need each other's addresses before they start.
        let ports = free_ports(nodes).unwrap().into_iter().map(|port| (Ipv4Addr::LOCALHOST, port).into());
        // With the default of 150 ms, a stall on a busy machine causes an election that the test did not ask for.
        let election = Duration::from_secs(1);
        TestCluster { dirs, ports: ports.collect(), node_name: String::new(), key_file, election }
    }

    /// For tests that never wait for an election timeout: even a long stall does not depose the leader.
    pub(crate) fn stable(nodes: usize) -> TestCluster {
        TestCluster { election: STABLE_ELECTION, ..TestCluster::new(nodes) }
    }

    /// The first three nodes are voters and seeds; the rest are learners.
    pub(crate) fn config(&self, node: usize) -> Config {
        let seeds = self.ports.iter().take(3).filter(|port| **port != self.ports[node]);
        let cluster = ClusterConfig {
            listen: self.ports[node],
            address: self.ports[node].to_string(),
            name: format!("n{node}"),
            join: seeds.map(ToString::to_string).collect(),
            votes: node < 3,
            key_file: self.key_file.clone(),
            heartbeat: Duration::from_millis(100),
            election: self.election,
            ..ClusterConfig::default()
        };
        Config { cluster, node_name: self.node_name.clone(), ..Config::default() }
    }

    pub(crate) async fn start(&self, node: usize) -> TestRegistry {
        registry_in(self.dirs[node].path(), self.config(node)).await.unwrap()
    }
}

/// Polls `path` until the response satisfies `predicate`.
pub(crate) async fn wait_until(registry: &TestRegistry, path: &str, predicate: impl Fn(&Value) -> bool) {
    eventually(&format!("{path} has the expected response"), async || {
        let response = registry.get(path).await;
        response.status == 200 && predicate(&response.json())
    })
    .await;
}

pub(crate) fn has_len(count: usize) -> impl Fn(&Value) -> bool {
    move |peers| peers.as_array().is_some_and(|peers| peers.len() == count)
}

/// Prepares `nodes` nodes and starts the three voters. Keep the fixture: it owns their data directories.
pub(crate) async fn start_cluster(nodes: usize) -> (TestCluster, Vec<TestRegistry>) {
    let fixture = TestCluster::new(nodes);
    let voters = start_voters(&fixture, Arc::new(SystemClock::new())).await;
    (fixture, voters)
}

/// Like [`start_cluster`], with [`TestCluster::stable`].
pub(crate) async fn start_stable_cluster(nodes: usize) -> (TestCluster, Vec<TestRegistry>) {
    let fixture = TestCluster::stable(nodes);
    let voters = start_voters(&fixture, Arc::new(SystemClock::new())).await;
    (fixture, voters)
}

pub(crate) async fn start_sharing_a_name() -> (TestCluster, Vec<TestRegistry>) {
    let fixture = TestCluster { node_name: "registry-1".into(), ..TestCluster::stable(3) };
    let voters = start_voters(&fixture, Arc::new(SystemClock::new())).await;
    (fixture, voters)
}

async fn start_voters(fixture: &TestCluster, clock: Arc<dyn Clock>) -> Vec<TestRegistry> {
    let mut nodes = Vec::new();
    for (node, dir) in fixture.dirs.iter().enumerate().take(3) {
        nodes.push(registry_with_clock(dir.path(), fixture.config(node), clock.clone()).await.unwrap());
    }
    for node in &nodes {
        wait_until(node, "/v1/status/peers", has_len(3)).await;
        wait_until(node, "/v1/catalog/service/consul", has_len(3)).await;
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_on_any_node_are_visible_everywhere() {
    let (_fixture, nodes) = start_stable_cluster(3).await;
    for (i, node) in nodes.iter().enumerate() {
        node.put_ok(&format!("/v1/kv/k{i}"), "x").await;
        for other in &nodes {
            assert_eq!(other.get(&format!("/v1/kv/k{i}?raw")).await.text(), "x");
        }
    }
    // Registered on one node, updated on another, read from the third.
    nodes[0].register_web("w1", "10m").await;
    nodes[1].put_ok("/v1/agent/check/warn/service:w1", "").await;
    let health = nodes[2].get("/v1/health/service/web").await.json();
    assert_eq!(health[0]["Checks"][1]["Status"], "warning", "{health}");
    let session = nodes[0].put("/v1/session/create", r#"{"TTL":"10m"}"#).await.json()["ID"].clone();
    let renewed = nodes[2].put(&format!("/v1/session/renew/{}", session.as_str().unwrap()), "").await;
    assert_eq!((renewed.status, &renewed.json()[0]["ID"]), (200, &session));
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_survives_leader_stop_and_restart() {
    let (fixture, mut nodes) = start_cluster(3).await;
    nodes[0].put_ok("/v1/kv/a", "1").await;
    let leader = nodes[0].get("/v1/status/leader").await.json();
    let leader = fixture.ports.iter().position(|port| json!(port.to_string()) == leader).unwrap();
    nodes.remove(leader).stop().await;
    nodes[0].put_ok("/v1/kv/a", "2").await;
    assert_eq!(nodes[1].get("/v1/kv/a?consistent&raw").await.text(), "2");
    let restarted = fixture.start(leader).await;
    assert_eq!(restarted.get("/v1/kv/a?consistent&raw").await.text(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_leader_hands_over_without_a_failed_request() {
    let (fixture, mut nodes) = start_stable_cluster(3).await;
    nodes[0].register_web("w1", "1m").await;
    let leader = nodes[0].get("/v1/status/leader").await.json();
    let leader =
        nodes.remove(fixture.ports.iter().position(|port| json!(port.to_string()) == leader).unwrap());
    let has_stopped = Cell::new(false);
    let repeat = async |node: &TestRegistry, path: &str| {
        while !has_stopped.get() {
            node.put_ok(path, "").await;
        }
    };
    let load =
        async |node| tokio::join!(repeat(node, "/v1/kv/a"), repeat(node, "/v1/agent/check/pass/service:w1"));
    let stop = async {
        leader.put_ok("/v1/kv/a", "").await;
        leader.stop().await;
        has_stopped.set(true);
    };
    tokio::join!(load(&nodes[0]), load(&nodes[1]), stop);
    eventually("the loss is reported", async || {
        let gauges = ["healthy_voters", "has_leader", "voters", "failure_tolerance"];
        gauges.map(|name| nodes[0].metric(name)) == [2, 1, 3, 0]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_is_ready_only_after_catching_up() {
    let (fixture, nodes) = start_cluster(3).await;
    for node in nodes {
        node.stop().await;
    }
    let restarted = fixture.start(0).await;
    wait_until(&restarted, "/v1/status/peers", has_len(3)).await;
    let ready = restarted.get("/-/ready").await;
    assert_eq!(
        (ready.status, &ready.json()["ready"]),
        (503, &json!(false)),
        "it has had no leader contact yet"
    );
    let _other = fixture.start(1).await;
    wait_until(&restarted, "/-/ready", |state| state["state"] == "ready").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wall_clock_jumps_affect_neither_leases_nor_leader() {
    let fixture = TestCluster::stable(3);
    let clock = TestClock::new();
    let nodes = start_voters(&fixture, clock.clone()).await;
    nodes[0].register_web("w1", "1h").await;
    let session = nodes[0].session(r#"{"TTL":"1h"}"#).await;
    nodes[0].put_ok(&format!("/v1/kv/lock?acquire={session}"), "").await;
    let leader = nodes[0].get("/v1/status/leader").await.json();
    for (jump, days) in [(TestClock::advance_wall as fn(&_, _), 1), (TestClock::rewind_wall, 2)] {
        jump(&clock, Duration::from_secs(days * 86_400));
        // Ten heartbeats and lease ticks, so any wrong expiry would have happened.
        tokio::time::sleep(Duration::from_secs(1)).await;
        nodes[1].put_ok("/v1/kv/a", "x").await;
        assert_eq!(nodes[1].get("/v1/status/leader").await.json(), leader);
        assert_eq!(nodes[1].get("/v1/kv/lock").await.json()[0]["Session"], session);
        assert_eq!(nodes[1].count("/v1/health/service/web?passing").await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_serves_requests_and_reports_last_contact() {
    let (fixture, nodes) = start_stable_cluster(4).await;
    nodes[0].put_ok("/v1/kv/a", "1").await;
    let learner = fixture.start(3).await;
    assert_eq!(learner.get("/v1/kv/a?consistent&raw").await.text(), "1");
    let stale = learner.get("/v1/kv/a?stale&raw").await;
    let contact: u64 = stale.header("X-Consul-LastContact").unwrap().parse().unwrap();
    assert!(stale.text() == "1" && contact < 10_000, "{contact}");
    learner.put_ok("/v1/kv/b", "2").await;
    assert_eq!(nodes[1].get("/v1/kv/b?raw").await.text(), "2");
    wait_until(&learner, "/v1/status/peers", has_len(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn force_leave_removes_only_known_members() {
    let (_fixture, nodes) = start_stable_cluster(3).await;
    let unknown = nodes[0].put("/v1/agent/force-leave/n9", "").await;
    assert_eq!((unknown.status, unknown.text()), (400, r#"No such server "n9" in the Raft configuration"#));
    eventually("the voter is removed", async || {
        let removed = nodes[0].put("/v1/agent/force-leave/n2", "").await;
        // On a busy machine the third voter may briefly count as unreachable.
        assert!(removed.status == 200 || removed.text().contains("silent"), "{}", removed.text());
        removed.status == 200
    })
    .await;
    wait_until(&nodes[1], "/v1/operator/raft/configuration", |raft| has_len(2)(&raft["Servers"])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_has_its_own_services_and_identity() {
    let fixture = TestCluster::stable(3);
    let mut nodes = Vec::new();
    for i in 0..3 {
        let config = Config { node_name: format!("host-{i}"), ..fixture.config(i) };
        nodes.push(registry_in(fixture.dirs[i].path(), config).await.unwrap());
    }
    for (i, node) in nodes.iter().enumerate() {
        wait_until(node, "/v1/status/peers", has_len(3)).await;
        node.register_web("w", "10m").await;
        node.put_ok("/v1/agent/check/warn/service:w", "").await;
        assert_eq!(node.get("/v1/agent/self").await.json()["Member"]["Name"], format!("n{i}"));
    }
    assert_eq!(nodes[0].count("/v1/health/service/web").await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_can_request_leadership_transfer() {
    let (_fixture, nodes) = start_stable_cluster(3).await;
    for node in &nodes {
        let before = node.get("/v1/status/leader").await.json();
        let response = node.put("/v1/operator/raft/transfer-leader", "").await;
        assert_eq!(response.status, 200, "{}", response.text());
        // The next round asks another node, which must not still report the former leader.
        for other in &nodes {
            wait_until(other, "/v1/status/leader", |leader| *leader != before && *leader != "").await;
        }
    }
    let single_node = registry().await.put("/v1/operator/raft/transfer-leader", "").await;
    assert_eq!((single_node.status, single_node.text()), (500, "There is no other voter that could lead"));
}
