//! Backup, restore, and recovery after quorum loss.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_net::host::chain;
use seawall_registry::config::BackupConfig;
use seawall_registry::{Config, recovery};
use seawall_testkit::http;
use seawall_testkit::wait::eventually;

use crate::cluster::{TestCluster, has_len, start_cluster, start_stable_cluster, wait_until};
use crate::harness::{ConsulResponse, TestRegistry, registry, registry_in, registry_with};

async fn backup(registry: &TestRegistry) -> Vec<u8> {
    let response = registry.get("/v1/snapshot").await;
    assert_eq!((response.status, response.header("Content-Type")), (200, Some("application/octet-stream")));
    assert!(response.index() > 1);
    response.body
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_applies_on_all_nodes_and_wakes_watchers() {
    let (_fixture, nodes) = start_stable_cluster(3).await;
    nodes[0].put_ok("/v1/kv/a", "before").await;
    nodes[0].register_web("web", "10m").await;
    let session = nodes[0].session(r#"{"TTL":"10m"}"#).await;
    nodes[0].put_ok(&format!("/v1/kv/lock?acquire={session}"), "").await;
    let backup = backup(&nodes[1]).await;
    let summary = recovery::verify(&backup).unwrap();
    assert_eq!((summary.keys, summary.instances, summary.sessions, summary.voters.len()), (2, 4, 1, 3));

    nodes[0].put_ok("/v1/kv/a", "after").await;
    nodes[0].put_ok("/v1/kv/b", "new").await;
    nodes[0].put_ok("/v1/agent/service/deregister/web", "").await;
    nodes[0].put_ok(&format!("/v1/session/destroy/{session}"), "").await;
    let seen_index = nodes[0].get("/v1/kv/a").await.index();
    let watch = format!("/v1/kv/a?wait=5m&index={seen_index}");
    let (woken, restored) = tokio::join!(nodes[2].get(&watch), nodes[1].call("PUT", "/v1/snapshot", &backup));
    assert_eq!(restored.status, 200, "{}", restored.text());
    assert!(woken.index() > seen_index && woken.text().contains("YmVmb3Jl"), "{}", woken.text());
    for node in &nodes {
        assert_eq!(node.get("/v1/kv/a?raw").await.text(), "before");
        assert_eq!(node.get("/v1/kv/b").await.status, 404);
        assert_eq!(node.count("/v1/health/service/web?passing").await, 1);
        // A client with an old index must not block.
        assert!(node.get(&watch).await.index() > seen_index);
        assert_eq!(node.put(&format!("/v1/session/renew/{session}"), "").await.status, 200);
    }
    assert!(nodes[0].get("/v1/kv/lock").await.text().contains(&session));
    nodes[2].put_ok("/v1/kv/a", "and on").await;
    assert_eq!(nodes[0].get("/v1/kv/a?raw").await.text(), "and on");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_adopts_the_services_that_a_single_server_had_for_other_machines() {
    let single = registry_with(Config { node_name: "laptop".into(), ..Config::default() }).await;
    for service in [
        r#"{"Name":"remote","Address":"192.0.2.1","Check":{"TTL":"1h","Status":"passing"}}"#,
        r#"{"Name":"local","Address":"127.0.0.1"}"#,
    ] {
        single.put_ok("/v1/agent/service/register", service).await;
    }

    let (_fixture, nodes) = start_stable_cluster(3).await;
    assert_eq!(nodes[1].call("PUT", "/v1/snapshot", &backup(&single).await).await.status, 200);
    wait_until(&nodes[0], "/v1/health/service/local?passing", has_len(0)).await;
    assert_eq!(nodes[0].count("/v1/health/service/remote?passing").await, 1);
}

#[tokio::test]
async fn go_client_gets_an_archive_that_restores() {
    let r = registry().await;
    r.put_ok("/v1/kv/a", "1").await;
    let response =
        http::request(r.addr, "GET", "/v1/snapshot", "User-Agent: Go-http-client/1.1\r\n", b"").await;
    assert_eq!(response.header("Content-Type"), Some("application/x-gzip"));
    let archive = response.body;
    assert_eq!(recovery::verify(&recovery::unpack(archive.clone()).unwrap()).unwrap().keys, 1);

    r.put_ok("/v1/kv/a", "2").await;
    for (file, status, value) in [(flipped(&archive, archive.len() - 5), 400, "2"), (archive, 200, "1")] {
        assert_eq!(r.call("PUT", "/v1/snapshot", &file).await.status, status);
        assert_eq!(r.get("/v1/kv/a?raw").await.text(), value);
    }
}

#[tokio::test]
async fn corrupt_backup_is_rejected_and_changes_nothing() {
    let r = registry().await;
    r.put_ok("/v1/kv/a", "1").await;
    let good = backup(&r).await;
    r.put_ok("/v1/kv/a", "2").await;
    let mut bad: Vec<Vec<u8>> =
        (0..good.len()).step_by(good.len() / 20).map(|at| flipped(&good, at)).collect();
    bad.extend([
        good[..good.len() - 1].to_vec(),
        good[..3].to_vec(),
        Vec::new(),
        b"\x1f\x8b another's".to_vec(),
    ]);
    for bytes in bad {
        let response = r.call("PUT", "/v1/snapshot", &bytes).await;
        assert_eq!(response.status, 400);
        assert!(response.text().contains("Invalid snapshot; nothing was changed"), "{}", response.text());
    }
    let head =
        "PUT /v1/snapshot HTTP/1.1\r\nHost: r\r\nConnection: close\r\nContent-Length: 2000000000\r\n\r\n";
    let response = r.send(head.as_bytes()).await;
    assert_eq!(
        (response.status, response.text()),
        (413, "Request body too large, max size: 1073741824 bytes")
    );
    assert_eq!(r.get("/v1/kv/a?raw").await.text(), "2");
}

fn flipped(bytes: &[u8], at: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 1;
    bytes
}

#[tokio::test]
async fn offline_restore_requires_an_empty_directory() {
    let (old, dir) = (registry().await, tempfile::tempdir().unwrap());
    old.put_ok("/v1/kv/a", "1").await;
    let (backup, seen_index) = (backup(&old).await, old.get("/v1/kv/a").await.index());
    let config = Config::default();
    recovery::restore(dir.path(), &flipped(&backup, 99), &config).unwrap_err();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "a corrupt backup writes nothing");
    recovery::restore(dir.path(), &backup, &config).unwrap();
    let error = recovery::restore(dir.path(), &backup, &config).unwrap_err();
    assert!(chain(&error).contains("restore into an empty one"), "{}", chain(&error));
    let new = registry_in(dir.path(), config.clone()).await.unwrap();
    let response = new.get(&format!("/v1/kv/a?wait=5m&index={seen_index}")).await;
    assert!(response.index() > seen_index && response.text().contains("MQ=="), "{}", response.text());
    let busy = recovery::force_new_cluster(dir.path(), &config).unwrap_err();
    assert!(chain(&busy).contains("is in use"), "{}", chain(&busy));
    let missing = recovery::force_new_cluster(&dir.path().join("nothing"), &config).unwrap_err();
    assert_eq!(chain(&missing), "there is no state in this directory");
}

#[tokio::test(flavor = "multi_thread")]
async fn survivor_forces_new_cluster_and_others_rejoin_empty() {
    let (fixture, nodes) = start_cluster(3).await;
    for n in 0..50 {
        nodes[n % 3].put_ok(&format!("/v1/kv/k{n}"), "x").await;
    }
    // The last write can commit without the survivor.
    wait_until(&nodes[2], "/v1/kv/?keys&stale", has_len(50)).await;
    for node in nodes {
        node.stop().await;
    }
    let raft_dir = |node: usize| fixture.dirs[node].path().join("registry");
    let lost = fixture.dirs[1].path().join("lost");
    fs::remove_dir_all(raft_dir(0)).unwrap();
    fs::rename(raft_dir(1), &lost).unwrap();

    let summary = recovery::force_new_cluster(fixture.dirs[2].path(), &fixture.config(2)).unwrap();
    assert_eq!((summary.keys, summary.voters.len()), (50, 3));
    let survivor = fixture.start(2).await;
    assert_eq!(survivor.count("/v1/kv/?keys").await, 50);
    survivor.put_ok("/v1/kv/new", "x").await;

    // A recovered disk belongs to the old cluster and must not join this one.
    fs::rename(&lost, raft_dir(1)).unwrap();
    let old = fixture.start(1).await;
    let response = old.put("/v1/kv/a", "x").await;
    assert_eq!((response.status, response.text()), (500, "No cluster leader"));
    assert_eq!(survivor.count("/v1/status/peers").await, 1);
    old.stop().await;
    fs::remove_dir_all(raft_dir(1)).unwrap();
    let (zero, one) = (fixture.start(0).await, fixture.start(1).await);
    wait_until(&survivor, "/v1/status/peers", has_len(3)).await;
    assert_eq!(one.get("/v1/kv/new?raw").await.text(), "x");
    zero.put_ok("/v1/kv/a", "x").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_recovers_a_prefix_of_all_writes() {
    let (fixture, nodes) = start_stable_cluster(4).await;
    let learner = fixture.start(3).await;
    nodes[0].put_ok("/v1/kv/k000", "x").await;
    wait_until(&learner, "/v1/kv/?keys&stale", |keys| keys.is_array()).await;
    for n in 1..200 {
        nodes[0].put_ok(&format!("/v1/kv/k{n:03}"), "x").await;
    }
    let seen = learner.count("/v1/kv/?keys&stale").await;
    for node in nodes {
        node.stop().await;
    }
    learner.stop().await;
    recovery::force_new_cluster(fixture.dirs[3].path(), &fixture.config(3)).unwrap();
    let recovered = fixture.start(3).await;
    wait_until(&recovered, "/v1/status/peers", has_len(1)).await;
    let keys = recovered.get("/v1/kv/?keys").await.json();
    let expected: Vec<_> = (0..keys.as_array().unwrap().len()).map(|n| format!("k{n:03}")).collect();
    assert_eq!(keys, serde_json::json!(expected), "the recovered keys have no gaps");
    assert!(expected.len() >= seen, "{} of {seen}", expected.len());
    recovered.put_ok("/v1/kv/new", "x").await;
}

/// The backups in `dir`, oldest first.
fn backups(dir: &Path) -> Vec<PathBuf> {
    let Ok(files) = fs::read_dir(dir) else { return Vec::new() };
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "snapshot"));
    files.sort();
    files
}

#[tokio::test]
async fn scheduled_backups_are_written_and_pruned() {
    let dir = tempfile::tempdir().unwrap();
    let backup_dir = dir.path().join("backups");
    let second = Duration::from_secs(1);
    let backup_config = BackupConfig { dir: backup_dir.clone(), every: second, keep: 2 * second };
    let r = registry_with(Config { backup: backup_config, ..Config::default() }).await;
    r.put_ok("/v1/kv/a", "1").await;
    eventually("several backups are written", async || r.metric("backups_total") > 4).await;
    let files = backups(&backup_dir);
    assert!((1..=4).contains(&files.len()) && (files.len() as u64) < r.metric("backups_total"), "{files:?}");
    assert_eq!(recovery::verify(&fs::read(files.last().unwrap()).unwrap()).unwrap().keys, 1);
}

#[tokio::test]
async fn failed_backup_is_counted() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("not a directory");
    fs::write(&file, "").unwrap();
    let backup_config = BackupConfig { dir: file, every: Duration::from_secs(1), ..BackupConfig::default() };
    let r = registry_with(Config { backup: backup_config, ..Config::default() }).await;
    eventually("the failure is counted", async || r.metric("backups_failed_total") > 0).await;
    r.put_ok("/v1/kv/a", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_works_only_for_node_without_a_cluster() {
    let fixture = TestCluster::new(3);
    let start = async |node: usize, join: Vec<String>| {
        let mut config = fixture.config(node);
        config.cluster.join = join;
        registry_in(fixture.dirs[node].path(), config).await.unwrap()
    };
    let first = start(0, Vec::new()).await;
    // Its only seed never starts.
    let second = start(1, vec![fixture.ports[2].to_string()]).await;
    second.put_ok(&format!("/v1/agent/join/{}", fixture.ports[0]), "").await;
    wait_until(&first, "/v1/status/peers", has_len(2)).await;
    let response = first.put("/v1/agent/join/127.0.0.1", "").await;
    assert!(response.status == 500 && response.text().contains("registry.cluster.join"), "{response:?}");
    first.put_ok(&format!("/v1/agent/join/{}", fixture.ports[1]), "").await;
}
