//! The state as a file, and beginning again from one or from what is left of a cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_net::host::chain;
use seawall_registry::config::{Backup, Cluster};
use seawall_registry::{Config, recovery};
use seawall_testkit::wait::eventually;

use crate::cluster::{Site, are, three, until};
use crate::harness::{ConsulResponse, Registry, registry, registry_in, registry_with};

async fn backup(registry: &Registry) -> Vec<u8> {
    let answer = registry.get("/v1/snapshot").await;
    assert_eq!((answer.status, answer.header("Content-Type")), (200, Some("application/octet-stream")));
    assert!(answer.index() > 1);
    answer.body
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_comes_back_on_all_nodes_and_wakes_whoever_waits() {
    let site = Site::new(3);
    let nodes = three(&site).await;
    nodes[0].done("/v1/kv/a", "before").await;
    nodes[0].web("web", "10s").await;
    let session = nodes[0].put("/v1/session/create", r#"{"TTL":"10s"}"#).await.json()["ID"].clone();
    let session = session.as_str().unwrap();
    nodes[0].done(&format!("/v1/kv/lock?acquire={session}"), "").await;
    let backup = backup(&nodes[1]).await;
    let content = recovery::verify(&backup).unwrap();
    assert_eq!((content.keys, content.instances, content.sessions, content.voters.len()), (2, 4, 1, 3));

    nodes[0].done("/v1/kv/a", "after").await;
    nodes[0].done("/v1/kv/b", "new").await;
    nodes[0].done("/v1/agent/service/deregister/web", "").await;
    nodes[0].done(&format!("/v1/session/destroy/{session}"), "").await;
    let known = nodes[0].get("/v1/kv/a").await.index();
    let waiting = format!("/v1/kv/a?wait=5m&index={known}");
    let (woken, restored) =
        tokio::join!(nodes[2].get(&waiting), nodes[1].call("PUT", "/v1/snapshot", &backup));
    assert_eq!(restored.status, 200, "{}", restored.text());
    assert!(woken.index() > known && woken.text().contains("YmVmb3Jl"), "{}", woken.text());
    for node in &nodes {
        assert_eq!(node.get("/v1/kv/a?raw").await.text(), "before");
        assert_eq!(node.get("/v1/kv/b").await.status, 404);
        assert_eq!(node.get("/v1/health/service/web?passing").await.json().as_array().unwrap().len(), 1);
        // Whatever index a client remembers, it does not wait for what has happened.
        assert!(node.get(&waiting).await.index() > known);
        assert_eq!(node.put(&format!("/v1/session/renew/{session}"), "").await.status, 200);
    }
    assert!(nodes[0].get("/v1/kv/lock").await.text().contains(session));
    nodes[2].done("/v1/kv/a", "and on").await;
    assert_eq!(nodes[0].get("/v1/kv/a?raw").await.text(), "and on");
}

#[tokio::test]
async fn what_is_no_whole_backup_is_refused_in_words_and_changes_nothing() {
    let r = registry().await;
    r.done("/v1/kv/a", "1").await;
    let good = backup(&r).await;
    r.done("/v1/kv/a", "2").await;
    let mut bad: Vec<Vec<u8>> =
        (0..good.len()).step_by(good.len() / 20).map(|at| flipped(&good, at)).collect();
    bad.extend([
        good[..good.len() - 1].to_vec(),
        good[..3].to_vec(),
        Vec::new(),
        b"\x1f\x8b another's".to_vec(),
    ]);
    for bytes in bad {
        let refused = r.call("PUT", "/v1/snapshot", &bytes).await;
        assert_eq!(refused.status, 400);
        assert!(
            refused.text().contains("no backup that can be restored; nothing was changed"),
            "{}",
            refused.text()
        );
    }
    let head =
        "PUT /v1/snapshot HTTP/1.1\r\nHost: r\r\nConnection: close\r\nContent-Length: 2000000000\r\n\r\n";
    let refused = r.send(head.as_bytes()).await;
    assert_eq!((refused.status, refused.text()), (413, "Request body too large, max size: 1073741824 bytes"));
    assert_eq!(r.get("/v1/kv/a?raw").await.text(), "2");
}

fn flipped(bytes: &[u8], at: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 1;
    bytes
}

#[tokio::test]
async fn a_backup_begins_a_new_cluster_in_an_empty_folder_and_nowhere_else() {
    let (old, dir) = (registry().await, tempfile::tempdir().unwrap());
    old.done("/v1/kv/a", "1").await;
    let (backup, known) = (backup(&old).await, old.get("/v1/kv/a").await.index());
    let config = Config::default();
    recovery::restore(dir.path(), &flipped(&backup, 99), &config).unwrap_err();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "a bad one leaves nothing behind");
    recovery::restore(dir.path(), &backup, &config).unwrap();
    let taken = recovery::restore(dir.path(), &backup, &config).unwrap_err();
    assert!(chain(&taken).contains("restore into an empty one"), "{}", chain(&taken));
    let new = registry_in(dir.path(), config.clone()).await.unwrap();
    let answer = new.get(&format!("/v1/kv/a?wait=5m&index={known}")).await;
    assert!(answer.index() > known && answer.text().contains("MQ=="), "{}", answer.text());
    let busy = recovery::go_on_alone(dir.path(), &config).unwrap_err();
    assert!(chain(&busy).contains("is in use"), "{}", chain(&busy));
    let nothing = recovery::go_on_alone(&dir.path().join("nothing"), &config).unwrap_err();
    assert_eq!(chain(&nothing), "there is no state in this folder");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_that_is_left_goes_on_and_the_others_come_back_as_new_ones() {
    let site = Site::new(3);
    let nodes = three(&site).await;
    for n in 0..50 {
        nodes[n % 3].done(&format!("/v1/kv/k{n}"), "x").await;
    }
    for node in nodes {
        node.stop().await;
    }
    let folder = |node: usize| site.folders[node].path().join("registry");
    let lost = site.folders[1].path().join("lost");
    fs::remove_dir_all(folder(0)).unwrap();
    fs::rename(folder(1), &lost).unwrap();

    let left = recovery::go_on_alone(site.folders[2].path(), &site.config(2)).unwrap();
    assert_eq!((left.keys, left.voters.len()), (50, 3));
    let left = site.start(2).await;
    assert_eq!(left.get("/v1/kv/?keys").await.json().as_array().unwrap().len(), 50);
    left.done("/v1/kv/new", "x").await;

    // A disk that turns up again knows another cluster, and is no part of this one.
    fs::rename(&lost, folder(1)).unwrap();
    let old = site.start(1).await;
    let refused = old.put("/v1/kv/a", "x").await;
    assert_eq!((refused.status, refused.text()), (500, "No cluster leader"));
    assert_eq!(left.get("/v1/status/peers").await.json().as_array().unwrap().len(), 1);
    old.stop().await;
    fs::remove_dir_all(folder(1)).unwrap();
    let (zero, one) = (site.start(0).await, site.start(1).await);
    until(&left, "/v1/status/peers", are(3)).await;
    assert_eq!(one.get("/v1/kv/new?raw").await.text(), "x");
    zero.done("/v1/kv/a", "x").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_without_a_vote_has_every_write_but_the_last_moments() {
    let site = Site::new(4);
    let nodes = three(&site).await;
    let copy = site.start(3).await;
    nodes[0].done("/v1/kv/k000", "x").await;
    until(&copy, "/v1/kv/?keys&stale", |keys| keys.is_array()).await;
    for n in 1..200 {
        nodes[0].done(&format!("/v1/kv/k{n:03}"), "x").await;
    }
    let seen = copy.get("/v1/kv/?keys&stale").await.json().as_array().unwrap().len();
    for node in nodes {
        node.stop().await;
    }
    copy.stop().await;
    recovery::go_on_alone(site.folders[3].path(), &site.config(3)).unwrap();
    let alone = site.start(3).await;
    until(&alone, "/v1/status/peers", are(1)).await;
    let keys = alone.get("/v1/kv/?keys").await.json();
    let expected: Vec<_> = (0..keys.as_array().unwrap().len()).map(|n| format!("k{n:03}")).collect();
    assert_eq!(keys, serde_json::json!(expected), "none is missing before the last");
    assert!(expected.len() >= seen, "{} of {seen}", expected.len());
    alone.done("/v1/kv/new", "x").await;
}

/// The backups in a folder, oldest first.
fn backups(folder: &Path) -> Vec<PathBuf> {
    let Ok(files) = fs::read_dir(folder) else { return Vec::new() };
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "snapshot"));
    files.sort();
    files
}

#[tokio::test]
async fn backups_are_written_by_the_clock_and_old_ones_removed() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("backups");
    let second = Duration::from_secs(1);
    let settings = Backup { folder: folder.clone(), every: second, keep: 2 * second };
    let r = registry_with(Config { backup: settings, ..Config::default() }).await;
    r.done("/v1/kv/a", "1").await;
    eventually("several are written", async || r.counted("backups_total") > 4).await;
    let files = backups(&folder);
    assert!((1..=4).contains(&files.len()) && (files.len() as u64) < r.counted("backups_total"), "{files:?}");
    assert_eq!(recovery::verify(&fs::read(files.last().unwrap()).unwrap()).unwrap().keys, 1);
}

#[tokio::test]
async fn a_backup_that_cannot_be_written_is_counted() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("no folder");
    fs::write(&file, "").unwrap();
    let settings = Backup { folder: file, every: Duration::from_secs(1), ..Backup::default() };
    let r = registry_with(Config { backup: settings, ..Config::default() }).await;
    eventually("it is counted", async || r.counted("backups_failed_total") > 0).await;
    r.done("/v1/kv/a", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_cluster_is_told_where_one_is_and_one_with_its_own_stays() {
    let site = Site::new(3);
    let first = registry_in(
        site.folders[0].path(),
        Config { cluster: Cluster { join: Vec::new(), ..site.config(0).cluster }, ..Config::default() },
    );
    let first = first.await.unwrap();
    // It waits for somebody who never comes.
    let lost = Config {
        cluster: Cluster { join: vec![site.ports[2].to_string()], ..site.config(1).cluster },
        ..Config::default()
    };
    let second = registry_in(site.folders[1].path(), lost).await.unwrap();
    second.done(&format!("/v1/agent/join/{}", site.ports[0]), "").await;
    until(&first, "/v1/status/peers", are(2)).await;
    let stays = first.put("/v1/agent/join/127.0.0.1", "").await;
    assert!(stays.status == 500 && stays.text().contains("registry.cluster.join"), "{}", stays.text());
    first.done(&format!("/v1/agent/join/{}", site.ports[1]), "").await;
}
