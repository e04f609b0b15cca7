//! What a node does with a data directory that was restored from a backup.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use seawall_cluster::{Discovery, Registration};
use seawall_net::host::Running;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_registry::gossip::Mode;
use seawall_registry::{Config, recovery};
use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use tempfile::TempDir;

use crate::cluster::{TestCluster, has_len, start_cluster, wait_until};
use crate::harness::{ConsulResponse, TestRegistry, deps, registry_in};

fn copy_state(from: &Path, to: &Path) {
    for name in recovery::DIRECTORIES {
        let Ok(files) = fs::read_dir(from.join(name)) else { continue };
        drop(fs::remove_dir_all(to.join(name)));
        fs::create_dir(to.join(name)).unwrap();
        for file in files.map(Result::unwrap) {
            fs::copy(file.path(), to.join(name).join(file.file_name())).unwrap();
        }
    }
}

/// Sets the key `a`, and then backs the node up.
async fn backup_with(value: &str, node: &TestRegistry, data: &TempDir) -> TempDir {
    node.put_ok("/v1/kv/a", value).await;
    let backup = tempfile::tempdir().unwrap();
    copy_state(data.path(), backup.path());
    backup
}

fn restore(backup: &TempDir, data: &TempDir) {
    copy_state(backup.path(), data.path());
    recovery::finish_restore(data.path()).unwrap();
}

async fn stop_all(nodes: Vec<TestRegistry>) {
    futures_util::future::join_all(nodes.into_iter().map(TestRegistry::stop)).await;
}

async fn assert_waits(node: &TestRegistry, advice: &str) {
    eventually(advice, async || {
        let response = node.get("/-/ready").await;
        assert_eq!(response.status, 503);
        response.text().contains(advice)
    })
    .await;
    assert_eq!(node.get("/v1/kv/a?stale").await.status, 500);
}

async fn assert_one_cluster(nodes: &[TestRegistry], value: &str) {
    for node in nodes {
        eventually("the node is ready", async || node.get("/-/ready").await.status == 200).await;
        wait_until(node, "/v1/status/peers", has_len(nodes.len())).await;
    }
    for (number, node) in nodes.iter().enumerate() {
        assert_eq!(node.get("/v1/kv/a?raw").await.text(), value);
        assert_eq!(node.put("/v1/kv/lock?cas=0", "").await.json(), number == 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn host_of_a_running_cluster_rejoins_and_never_serves_its_backup() {
    let (fixture, mut nodes) = start_cluster(3).await;
    let backup = backup_with("valid", &nodes[2], &fixture.dirs[2]).await;
    nodes[0].put_ok("/v1/kv/a", "revoked").await;
    nodes.pop().unwrap().stop().await;

    // Only the backup names its peers.
    let mut config = fixture.config(2);
    config.cluster.join.clear();
    restore(&backup, &fixture.dirs[2]);
    let restored = registry_in(fixture.dirs[2].path(), config).await.unwrap();
    eventually("the node serves", async || {
        let response = restored.get("/v1/kv/a?raw&stale").await;
        assert!(response.status == 500 || response.text() == "revoked", "{response:?}");
        response.status == 200
    })
    .await;

    restored.stop().await;
    nodes.push(fixture.start(2).await);
    assert_one_cluster(&nodes, "revoked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_and_empty_hosts_become_one_cluster_with_the_newest_backup() {
    let (original, nodes) = start_cluster(3).await;
    let older = backup_with("older", &nodes[1], &original.dirs[1]).await;
    let newest = backup_with("newest", &nodes[2], &original.dirs[2]).await;
    stop_all(nodes).await;

    let new_addresses = TestCluster::new(3);
    restore(&older, &original.dirs[0]);
    for fixture in [original, new_addresses] {
        restore(&older, &fixture.dirs[1]);
        restore(&newest, &fixture.dirs[2]);
        let mut nodes = vec![fixture.start(0).await, fixture.start(1).await];
        assert_waits(&nodes[1], "waiting for every other registry node").await;

        nodes.push(fixture.start(2).await);
        assert_one_cluster(&nodes, "newest").await;
        stop_all(nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_kept_beside_silent_peers_and_a_cluster_without_a_majority() {
    let (fixture, nodes) = start_cluster(3).await;
    let backup = backup_with("backed up", &nodes[0], &fixture.dirs[0]).await;
    nodes[2].put_ok("/v1/kv/a", "later").await;
    stop_all(nodes).await;

    restore(&backup, &fixture.dirs[0]);
    let restored = fixture.start(0).await;
    assert_waits(&restored, "stop this one and run `seawall registry recover").await;
    let survivor = fixture.start(2).await;
    assert_waits(&restored, "lost its majority").await;
    stop_all(vec![restored, survivor]).await;

    // A node that waits is backed up like any other.
    restore(&fixture.dirs[0], &fixture.dirs[1]);
    recovery::force_new_cluster(fixture.dirs[0].path(), &fixture.config(0)).unwrap();
    assert_one_cluster(&[fixture.start(0).await, fixture.start(1).await], "backed up").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_at_another_address_stays_out_of_the_cluster() {
    let (fixture, nodes) = start_cluster(4).await;
    let backup = backup_with("old", &nodes[0], &fixture.dirs[0]).await;
    nodes[0].put_ok("/v1/kv/a", "live").await;

    let mut config = fixture.config(3);
    config.cluster.votes = true;
    restore(&backup, &fixture.dirs[3]);
    let copy = registry_in(fixture.dirs[3].path(), config.clone()).await.unwrap();
    assert_waits(&copy, "to run a separate copy").await;
    assert!(nodes.iter().all(|node| node.metric("learners") == 0));
    copy.stop().await;

    config.cluster.join.clear();
    let copy = registry_in(fixture.dirs[3].path(), config).await.unwrap();
    assert_one_cluster(&[copy], "old").await;
    assert_one_cluster(&nodes, "live").await;
}

#[tokio::test]
async fn single_server_serves_at_once_without_seawalls_own_instances() {
    let [data, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    assert_eq!(recovery::finish_restore(data.path()).unwrap(), None);
    assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);

    let named = |name: &str| Config { node_name: name.into(), ..Config::default() };
    let original = registry_in(data.path(), named("old")).await.unwrap();
    let mut graph = deps(data.path(), ());
    graph.discovery.config.registry = vec![original.addr];
    let registration = Registration::new("graph", original.addr, Duration::from_secs(60));
    Discovery::start(graph.discovery, &graph.host).register(registration);
    wait_until(&original, "/v1/catalog/service/graph", has_len(1)).await;
    original.register_web("web", "1h").await;

    restore(&backup_with("1", &original, &data).await, &copy);
    let restored = registry_in(copy.path(), named("new")).await.unwrap();
    assert_eq!(restored.count("/v1/catalog/service/graph").await, 0);
    assert_eq!(restored.get("/v1/catalog/service/web").await.json()[0]["Node"], "new");
    assert!(restored.get("/v1/kv/a").await.index() > original.get("/v1/kv/a").await.index() + 1_000);
}

/// Starts a server in a process whose `discovery.registry` is `registry`.
async fn start_as(node: Node, data: &TempDir, mut config: Config, registry: SocketAddr) -> Running {
    config.listen.set_port(0);
    config.cluster.listen.set_port(0);
    let mut deps = deps(data.path(), config.clone());
    deps.host.listeners = Listeners::for_node(Exposure::default(), node);
    deps.discovery.config.registry = vec![registry];
    seawall_registry::start(config, deps).await.unwrap()
}

#[tokio::test]
async fn copy_does_not_register_its_api_with_the_original() {
    let [data, copy, empty] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let original = registry_in(data.path(), Config::default()).await.unwrap();
    restore(&data, &copy);

    let mut node = Node::default();
    node.advertise = Some(original.addr.ip());
    let _copy = start_as(node.clone(), &copy, Config::default(), original.addr).await;
    let mut joining = Config::default();
    joining.cluster.join = vec![original.get("/v1/status/leader").await.json().as_str().unwrap().to_owned()];
    let member = start_as(node, &empty, joining, original.addr).await;

    let port = member.endpoints[0].addr.port();
    wait_until(&original, "/v1/catalog/service/registry", |all| {
        has_len(1)(all) && all[0]["ServicePort"] == port
    })
    .await;
}

#[tokio::test]
async fn isolated_copy_contacts_no_server_and_expires_nothing() {
    let [data, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = target.local_addr().unwrap();
    target.set_nonblocking(true).unwrap();

    let original = registry_in(data.path(), Config::default()).await.unwrap();
    original.register(&format!(r#"{{"Name":"db","Check":{{"TCP":"{address}","Interval":"1s"}}}}"#)).await;
    eventually("the check runs", async || target.accept().is_ok()).await;
    original.register_web("web", "1s").await;
    restore(&backup_with("1", &original, &data).await, &copy);
    original.stop().await;
    while target.accept().is_ok() {}

    let mut config = Config::default();
    config.cluster.join = vec![address.to_string()];
    let mut node = Node::default();
    node.is_isolated = true;
    let isolated = start_as(node, &copy, config, address).await;

    let addr = isolated.endpoints[0].addr;
    let index = http::request(addr, "GET", "/v1/health/state/any", "", b"").await.index();
    let watch = format!("/v1/health/state/any?index={index}&wait=3s");
    assert_eq!(http::request(addr, "GET", &watch, "", b"").await.index(), index);
    target.accept().unwrap_err();

    let write = br#"[{"KV":{"Verb":"delete","Key":"a"}}]"#;
    assert_ne!(http::request(addr, "PUT", "/v1/txn", "", write).await.status, 200);
    assert_eq!(http::request(addr, "GET", "/v1/kv/a?raw", "", b"").await.text(), "1");
}

#[tokio::test]
async fn copy_of_a_gossip_node_runs_only_without_seeds() {
    let [data, copy, alone] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let config = Config { mode: Mode::Gossip, node_name: "a".into(), ..Config::default() };
    let original = registry_in(data.path(), config.clone()).await.unwrap();
    original.register_web("web", "1h").await;

    let mut joining = config.clone();
    joining.cluster.join = vec![original.get("/v1/status/leader").await.json().as_str().unwrap().to_owned()];
    restore(&data, &copy);
    let error = registry_in(copy.path(), joining).await.err().unwrap();
    assert!(error.to_string().contains("to run a separate copy"), "{error}");

    restore(&data, &alone);
    let restored = registry_in(alone.path(), config).await.unwrap();
    wait_until(&restored, "/v1/catalog/service/web", has_len(1)).await;
}
