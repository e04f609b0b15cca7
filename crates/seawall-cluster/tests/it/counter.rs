//! Two instances of the example service, on one data directory.

#[path = "../../examples/counter/service/mod.rs"]
mod service;

use std::net::SocketAddr;
use std::path::Path;

use seawall_cluster::ownership::{RANGES, Range};
use seawall_net::host::{End, Host};
use seawall_store::{Batch, Op, OwnerEpoch, ShardSet, Sql};
use seawall_testkit::http::{Response, request};
use seawall_testkit::wait::{HANG, eventually};

const VISITS: &str = "/counters/visits";

struct Instance {
    addr: SocketAddr,
    host: Host,
    shards: ShardSet,
}

impl Instance {
    async fn start(data: &Path) -> Instance {
        let host = seawall_testkit::host(service::NAME);
        let shards = service::open(data.to_owned(), &host).await.unwrap();
        let addr = service::start(shards.clone(), 0, &host).await.unwrap();
        Instance { addr, host, shards }
    }

    async fn get(&self, path: &str) -> Response {
        request(self.addr, "GET", path, "", b"").await
    }

    async fn increment(&self, key: &str) -> Response {
        request(self.addr, "POST", VISITS, &format!("Idempotency-Key: {key}\r\n"), b"").await
    }

    /// Empty while ranges are moving.
    async fn ranges(&self) -> Vec<usize> {
        let report = self.get("/-/ownership").await.json();
        let own = report["members"].as_array().unwrap().iter().find(|member| member["is_self"] == true);
        match own {
            Some(own) if report["is_settled"] == true => {
                serde_json::from_value(own["ranges"].clone()).unwrap()
            }
            _ => Vec::new(),
        }
    }

    async fn wait_for_ranges(&self, count: usize) {
        eventually("the ranges have moved", async || self.ranges().await.len() == count).await;
    }

    #[track_caller]
    fn assert_metric(&self, sample: &str) {
        let metrics = self.host.metrics.encode();
        assert!(metrics.contains(&format!("seawall_counter_{sample}\n")), "{metrics}");
    }
}

/// The owner of [`VISITS`] and the other instance.
async fn owner_and_other(data: &Path) -> (Instance, Instance) {
    let a = Instance::start(data).await;
    let b = Instance::start(data).await;
    b.wait_for_ranges(RANGES / 2).await;
    a.wait_for_ranges(RANGES / 2).await;

    let range = Range::of(seawall_store::hk(b"visits"));
    if a.ranges().await.contains(&range.index()) { (a, b) } else { (b, a) }
}

#[tokio::test]
async fn requests_reach_the_owner_and_then_its_successor() {
    let data = tempfile::tempdir().unwrap();
    let (owner, other) = owner_and_other(data.path()).await;

    assert_eq!(other.get(VISITS).await.text(), "0");
    assert_eq!(owner.increment("a").await.text(), "1");
    assert_eq!(other.increment("b").await.text(), "2");
    assert_eq!(other.increment("a").await.text(), "1");
    assert_eq!(other.get(VISITS).await.text(), "2");
    assert_eq!(other.get(&format!("/counters/{}", "x".repeat(65))).await.status, 400);
    owner.assert_metric("increments_total 2");
    other.assert_metric("increments_total 0");

    owner.host.tasks.stop(HANG);
    assert!(matches!(owner.host.tasks.ended().await, End::Stopped(_)));
    other.wait_for_ranges(RANGES).await;
    assert_eq!(other.increment("c").await.text(), "3");
    other.assert_metric("increments_total 1");
}

#[tokio::test]
async fn fenced_owner_writes_nothing_and_drops_its_cache() {
    const SET: Sql = Sql { name: "set", text: "UPDATE counters SET total = 100 WHERE hk = $1" };
    let data = tempfile::tempdir().unwrap();
    let (owner, other) = owner_and_other(data.path()).await;
    assert_eq!(owner.increment("a").await.text(), "1");

    // What a successor does while the owner is paused between checking its lease and writing.
    let hk = seawall_store::hk(b"visits");
    let shard = other.shards.of(hk);
    let scope = format!("{}/{}", service::NAME, Range::of(hk));
    let epoch = shard.claim(&scope).await.unwrap();
    let ops = vec![Op::one(&SET, vec![hk.into()])];
    let batch = Batch { owned: Some(OwnerEpoch { scope, epoch }), ..Batch::new(hk, ops) };
    shard.commit(batch, other.host.clock.now() + HANG).await.unwrap();

    assert_eq!(owner.increment("b").await.status, 503);
    assert_eq!(owner.get(VISITS).await.text(), "100");
    assert_eq!(other.increment("b").await.text(), "101");
}

#[tokio::test]
async fn degraded_owner_refuses_increments_and_serves_reads() {
    let data = tempfile::tempdir().unwrap();
    let only = Instance::start(data.path()).await;

    let json = "Content-Type: application/json\r\n";
    let pinned = request(only.addr, "PUT", "/-/degradation", json, br#"{"level":1}"#).await;
    assert_eq!(pinned.status, 200, "{}", pinned.text());

    assert_eq!(only.increment("a").await.error_code(), "read_only");
    assert_eq!(only.get(VISITS).await.text(), "0");
    assert_eq!(only.get("/-/ready").await.json()["state"], "degraded: level 1, overloaded: writes=off");
    only.assert_metric("degradation_level 1");
}
