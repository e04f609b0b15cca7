//! A full disk and failing syncs: reads go on, and writes resume without a restart.

use seawall_registry::Config;
use seawall_testkit::fault::disk::Disk;
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;

use crate::cluster::{TestCluster, has_len, wait_until};
use crate::harness::{TestRegistry, registry_in};

/// Needs new blocks on the disk.
fn large_value() -> String {
    "x".repeat(400_000)
}

async fn wait_for_readiness(node: &TestRegistry, status: u16, text: &str) {
    eventually(text, async || {
        let response = node.get("/-/ready").await;
        response.status == status && response.text().contains(text)
    })
    .await;
}

#[tokio::test]
async fn single_server_serves_reads_and_heartbeats_and_loses_no_write() {
    needs!(DISK);
    for fault in [Disk::fill, Disk::fail_syncs] {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::mount(dir.path()).unwrap();
        let node = registry_in(disk.path(), Config::default()).await.unwrap();
        node.put_ok("/v1/kv/before", "1").await;
        node.register_web("web", "1h").await;

        fault(&disk).unwrap();
        assert_eq!(node.put("/v1/kv/unknown", &large_value()).await.status, 500);
        assert_eq!(node.put("/v1/kv/refused", "").await.status, 503);
        wait_for_readiness(&node, 200, "writes are refused").await;
        for mode in ["", "&stale", "&consistent"] {
            assert_eq!(node.get(&format!("/v1/kv/before?raw{mode}")).await.text(), "1");
        }
        node.put_ok("/v1/agent/check/pass/service:web", "").await;

        disk.repair().unwrap();
        eventually("writes resume", async || node.put("/v1/kv/after", "").await.status == 200).await;
        assert_eq!(node.get("/v1/kv/refused").await.status, 404);
        let served = node.get("/v1/kv/?recurse").await.body;
        node.stop().await;

        // Drops the page cache.
        disk.repair().unwrap();
        let node = registry_in(disk.path(), Config::default()).await.unwrap();
        assert_eq!(node.get("/v1/kv/?recurse").await.body, served);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_steps_down_serves_current_reads_and_catches_up() {
    needs!(DISK);
    let fixture = TestCluster::new(3);
    let disk = Disk::mount(fixture.dirs[0].path()).unwrap();
    let mut config = fixture.config(0);
    config.cluster.join.clear();
    let full = registry_in(disk.path(), config).await.unwrap();
    let others = [fixture.start(1).await, fixture.start(2).await];
    wait_until(&full, "/v1/status/peers", has_len(3)).await;
    full.put_ok("/v1/kv/a", "before").await;

    disk.fill().unwrap();
    full.put("/v1/kv/large", &large_value()).await;
    wait_for_readiness(&full, 503, "the disk is full").await;
    eventually("the others write", async || others[0].put("/v1/kv/a", "after").await.status == 200).await;
    for mode in ["", "&consistent"] {
        others[1].put_ok("/v1/kv/mode", mode).await;
        let read = full.get(&format!("/v1/kv/mode?raw{mode}")).await;
        assert_eq!((read.status, read.text()), (200, mode));
    }

    // A change also arrives without a read that asks for it.
    others[0].put_ok("/v1/kv/pushed", "").await;
    eventually("stale reads follow", async || full.get("/v1/kv/pushed?stale").await.status == 200).await;
    eventually("it has drained", async || full.put("/v1/kv/late", "").await.text() == "No cluster leader")
        .await;
    assert_eq!(full.get("/-/ready").await.status, 503);

    disk.repair().unwrap();
    wait_for_readiness(&full, 200, "ready").await;
    assert_eq!(full.get("/v1/kv/a?raw").await.text(), "after");
    full.put_ok("/v1/kv/b", "").await;
    full.stop().await;
}
