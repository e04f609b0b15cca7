//! Redis is killed, paused, flushed, failed over and resharded under load. Every lookup succeeds, and each
//! process reads its own writes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use seawall_policy::Rng;
use seawall_store::cache::Tier;
use seawall_testkit::needs;
use seawall_testkit::servers::redis::nodes::{Cluster, Node, SentinelGroup};
use seawall_testkit::wait::HANG;
use tokio::time::timeout;

use super::shared::{cluster, sentinels, url};
use super::{Fixture, Process, eventually};
use crate::support::sleep_ms;

/// Keys that each process writes, and all read.
const KEYS: u64 = 20;
/// Shorter than the tests pause Redis for.
const REDIS_TIMEOUT: Duration = Duration::from_millis(300);

const GET_MASTER: &[&str] = &["sentinel", "get-master-addr-by-name", "main"];

/// Counters of the workload.
#[derive(Default)]
struct Stats {
    lookups: AtomicU64,
    from_redis: AtomicU64,
}

/// Writes this process's keys and reads all keys, until `stop` is set.
async fn load(p: &Process, number: u64, stop: &AtomicBool, stats: &Stats) {
    let mut rng = Rng::new(number);
    let mut versions = vec![0_u64; KEYS as usize];
    while !stop.load(Ordering::SeqCst) {
        let (owner, key) = (rng.below(2), rng.below(KEYS));
        let name = format!("{owner}-{key}");
        if owner == number && rng.below(10) == 0 {
            versions[key as usize] += 1;
            p.put(&name, versions[key as usize]).await;
        }
        // Some servers stay frozen, so a lookup that waits for one never ends.
        let (value, tier) = timeout(HANG, p.fetch(&name)).await.expect("the lookup ends");
        if owner == number {
            let value = value.map_or(0, |value| value.parse().unwrap());
            assert_eq!(value, versions[key as usize], "{name} from {tier:?}: this process wrote it");
        }
        stats.lookups.fetch_add(1, Ordering::SeqCst);
        stats.from_redis.fetch_add(u64::from(tier == Tier::Redis), Ordering::SeqCst);
    }
}

/// Runs two processes under load during `inject_fault`. Afterwards Redis must be used again, and a new
/// process must read current values.
pub(super) async fn under_load(fixture: &Fixture, url: &str, inject_fault: impl AsyncFnOnce()) {
    let a = fixture.process_with_timeout(url, REDIS_TIMEOUT).await;
    let b = fixture.process_with_timeout(url, REDIS_TIMEOUT).await;
    let (stop, stats) = (AtomicBool::new(false), Stats::default());
    let faults = async {
        sleep_ms(300).await;
        inject_fault().await;
        let before = stats.from_redis.load(Ordering::SeqCst);
        eventually("redis is used again", async || stats.from_redis.load(Ordering::SeqCst) > before + 100)
            .await;
        stop.store(true, Ordering::SeqCst);
    };
    tokio::join!(load(&a, 0, &stop, &stats), load(&b, 1, &stop, &stats), faults);
    let c = fixture.process_with_timeout(url, REDIS_TIMEOUT).await;
    for owner in 0..2 {
        for key in 0..KEYS {
            let name = format!("{owner}-{key}");
            let expected = c.load(&name).await.unwrap().0.map(super::text);
            assert_eq!(c.fetch(&name).await.0, expected, "{name}");
        }
    }
}

#[tokio::test]
async fn survives_redis_restarts() {
    needs!(REDIS);
    let mut redis = Node::start().await.unwrap();
    under_load(&Fixture::new(), &url(&redis), async || {
        for _ in 0..3 {
            redis.kill().await.unwrap();
            sleep_ms(200).await;
            redis.restart().await.unwrap();
            sleep_ms(700).await;
        }
    })
    .await;
}

#[tokio::test]
async fn survives_redis_pauses() {
    needs!(REDIS);
    let mut redis = Node::start().await.unwrap();
    under_load(&Fixture::new(), &url(&redis), async || {
        for _ in 0..3 {
            redis.process().pause().unwrap();
            sleep_ms(500).await;
            redis.process().resume().unwrap();
            sleep_ms(700).await;
        }
    })
    .await;
}

#[tokio::test]
async fn survives_redis_flushes() {
    needs!(REDIS);
    let redis = Node::start().await.unwrap();
    under_load(&Fixture::new(), &url(&redis), async || flush_repeatedly(&redis).await).await;
}

/// Flushes Redis every 100 ms for one second.
pub(super) async fn flush_repeatedly(redis: &Node) {
    for _ in 0..10 {
        redis.cli(&["flushall"]).await.unwrap();
        sleep_ms(100).await;
    }
}

#[tokio::test]
async fn survives_sentinel_failover() {
    needs!(REDIS);
    let mut watched = SentinelGroup::start().await.unwrap();
    under_load(&Fixture::new(), &sentinels(&watched), async || {
        let port = watched.servers[1].address().port().to_string();
        watched.servers[0].kill().await.unwrap();
        watched.sentinels[0].wait_for_output(GET_MASTER, &port).await.unwrap();
        // The old master returns as a replica, and must be neither written to nor trusted.
        watched.servers[0].restart().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn survives_cluster_failover() {
    needs!(REDIS);
    let mut six = Cluster::start().await.unwrap();
    under_load(&Fixture::new(), &cluster(&six), async || {
        six.nodes[2].kill().await.unwrap();
        six.nodes[0].wait_for_output(&["cluster", "nodes"], "master,fail ").await.unwrap();
        six.nodes[0].wait_for_output(&["cluster", "info"], "cluster_state:ok").await.unwrap();
        six.nodes[2].restart().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn survives_frozen_master_and_sentinel() {
    needs!(REDIS);
    let mut watched = SentinelGroup::start().await.unwrap();
    under_load(&Fixture::new(), &sentinels(&watched), async || {
        let port = watched.servers[1].address().port().to_string();
        watched.servers[0].process().pause().unwrap();
        watched.sentinels[0].process().pause().unwrap();
        watched.sentinels[1].wait_for_output(GET_MASTER, &port).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn survives_frozen_cluster_master() {
    needs!(REDIS);
    let mut six = Cluster::start().await.unwrap();
    under_load(&Fixture::new(), &cluster(&six), async || {
        six.nodes[0].process().pause().unwrap();
        six.nodes[1].wait_for_output(&["cluster", "nodes"], "master,fail ").await.unwrap();
        six.nodes[1].wait_for_output(&["cluster", "info"], "cluster_state:ok").await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn survives_cluster_resharding() {
    needs!(REDIS);
    let six = Cluster::start().await.unwrap();
    let pair = [Cluster::node().await.unwrap(), Cluster::node().await.unwrap()];
    under_load(&Fixture::new(), &cluster(&six), async || six.grow(&pair).await.unwrap()).await;
}
