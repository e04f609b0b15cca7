//! The Redis tier: processes share entries, and never get one older than their own invalidations.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_store::cache::{Lookup, Redis, Tier};
use seawall_store::{Sql, hk};
use seawall_testkit::needs;
use seawall_testkit::servers::redis::nodes::{Cluster, MASTER, Node, SentinelGroup};

use super::{FACTS, Fixture, LoadError, Process, eventually, some};
use crate::history::split;
use crate::support::{batch, committed_at, join_all, op, sleep_ms};

pub(super) fn url(node: &Node) -> String {
    format!("redis://{}", node.address())
}

pub(super) fn sentinels(watched: &SentinelGroup) -> String {
    let all: Vec<_> = watched.sentinels.iter().map(|node| node.address().to_string()).collect();
    format!("redis-sentinel://{}/{MASTER}", all.join(","))
}

/// Lists two masters; the client discovers the others from them.
pub(super) fn cluster(cluster: &Cluster) -> String {
    format!("redis-cluster://{},{}", cluster.nodes[0].address(), cluster.nodes[1].address())
}

async fn has_entry_a(redis: &Node) -> bool {
    redis.cli(&["keys", "*entry:a"]).await.unwrap().contains("entry:a")
}

/// The floor stored in a standalone Redis.
async fn redis_floor(redis: &Node) -> u64 {
    floor_at(redis, &redis.cli(&["keys", "*:heard"]).await.unwrap()).await
}

async fn floor_at(redis: &Node, key: &str) -> u64 {
    let floor = redis.cli(&["get", key.trim_end()]).await.unwrap();
    floor.trim_end().rsplit(' ').next().unwrap().parse().unwrap_or(0)
}

#[tokio::test]
async fn entry_loaded_by_one_process_is_shared() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let (a, b) = fixture.two_processes(&url(&redis)).await;
    a.put("a", 1).await;
    assert_eq!(a.get("a").await, some("1", Tier::Source));
    eventually("the entry", async || b.fetch("a").await == some("1", Tier::Redis)).await;
    assert_eq!(b.get("a").await, some("1", Tier::App));
    // A negative entry lasts for one TTL only: Redis serves it, and the in-process cache does not copy it.
    a.get("none").await;
    eventually("the absence", async || b.fetch("none").await == (None, Tier::Redis)).await;
    let c = fixture.process(&url(&redis)).await;
    assert_eq!([c.get("none").await, c.get("none").await], [(None, Tier::Redis), (None, Tier::Redis)]);
}

#[tokio::test]
async fn entries_and_floors_of_another_history_are_ignored() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let before = fixture.process(&url(&redis)).await;
    for _ in 0..5 {
        before.put("a", "lost").await;
    }
    eventually("Redis has the value", async || before.fetch("a").await == some("lost", Tier::Redis)).await;
    drop(before);
    let restore =
        "UPDATE fact SET value = 'restored'; UPDATE sw_shard SET seq = 1; DELETE FROM sw_log WHERE seq > 1;
                   INSERT INTO sw_meta VALUES ('history', '42')";
    rusqlite::Connection::open(fixture.data.path().join("cache-0.db"))
        .unwrap()
        .execute_batch(restore)
        .unwrap();

    let after = fixture.process(&url(&redis)).await;
    assert_eq!(after.fetch("a").await, some("restored", Tier::Source));
    // The old floor is at 5, and would refuse this fill.
    eventually("Redis is filled", async || after.fetch("a").await == some("restored", Tier::Redis)).await;
}

#[tokio::test]
async fn lower_half_of_a_split_never_raises_the_floor_of_its_parent() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let cutover = fixture.process(&url(&redis)).await.put("a", 1).await;
    let floor_keys = async || redis.cli(&["keys", "*:heard"]).await.unwrap();
    let parents_key = floor_keys().await;
    split(fixture.data.path(), Vec::new(), ("cache", FACTS), None);

    let lower = fixture.process(&url(&redis)).await;
    let name = (0..).map(|n| format!("key-{n}")).find(|name| lower.set.index_of(hk(name.as_bytes())) == 0);
    let at = lower.put(&name.unwrap(), 2).await;
    eventually("Redis has applied the change", async || {
        let keys = floor_keys().await;
        join_all(keys.lines().map(|key| floor_at(&redis, key))).await.contains(&at.0)
    })
    .await;
    // A process that has yet to reopen the set would take a higher floor to cover the upper half too.
    assert!(floor_at(&redis, &parents_key).await <= cutover.0);
}

#[tokio::test]
async fn change_invalidates_entry_for_all_processes() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let (a, b) = fixture.two_processes(&url(&redis)).await;
    for value in 1..20 {
        let at = a.put("a", value).await;
        assert_eq!(a.get("a").await.0, Some(value.to_string()), "its own change at once");
        // Simulate receiving the invalidation: nothing older may be returned, whatever Redis still has.
        b.cache.invalidate(0, "a", at);
        assert_eq!(b.get("a").await.0, Some(value.to_string()));
    }
}

#[tokio::test]
async fn slow_load_from_before_change_is_not_cached() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let (a, b) = fixture.two_processes(&url(&redis)).await;
    a.put("a", "old").await;
    b.source.delay_ms.store(300, Ordering::SeqCst);
    let read = b.source.reads.load(Ordering::SeqCst);
    let (slow, at) = tokio::join!(b.get("a"), async {
        b.until_read(read).await;
        a.put("a", "new").await
    });
    assert_eq!(slow, some("old", Tier::Source), "it was current when it was read");
    // A new process must not get the old value from Redis or from the source.
    sleep_ms(50).await;
    let c = fixture.process(&url(&redis)).await;
    assert_eq!(c.get("a").await.0.as_deref(), Some("new"), "changed at {at:?}");
}

#[tokio::test]
async fn two_processes_share_one_load() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let (a, b) = fixture.two_processes(&url(&redis)).await;
    for p in [&a, &b] {
        p.source.delay_ms.store(20, Ordering::SeqCst);
    }
    // The wait is short, so on a busy machine both may load, but not every time.
    let mut round = 0;
    eventually("one load for both", async || {
        round += 1;
        let (name, before) = (format!("a{round}"), a.loads() + b.loads());
        let at = a.put(&name, round).await;
        eventually("Redis has the invalidation", async || redis_floor(&redis).await >= at.0).await;
        let (first, second) = tokio::join!(a.get(&name), b.get(&name));
        assert_eq!([first.0, second.0], [Some(round.to_string()), Some(round.to_string())]);
        a.loads() + b.loads() == before + 1
    })
    .await;
}

#[tokio::test]
async fn redis_serves_stale_value_when_source_fails() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let (a, b) = fixture.two_processes(&url(&redis)).await;
    a.put("a", 1).await;
    a.get("a").await;
    eventually("the entry", async || has_entry_a(&redis).await).await;
    b.source.fails.store(true, Ordering::SeqCst);
    // Invalidations are not arriving either, so the cached value is only a fallback.
    let key = "a".into();
    let stale = b.cache.fetch(0, &key, false, b.load("a")).await.unwrap();
    assert_eq!(stale, Lookup { value: Some("1".into()), tier: Tier::Redis, is_stale: true });
    assert_eq!(b.try_get("new").await, Err(LoadError::Source));
}

#[tokio::test]
async fn entries_from_before_a_stream_gap_are_never_served() {
    needs!(REDIS);
    const TRIM: Sql =
        Sql { name: "trim unread events", text: "UPDATE sw_shard SET seq = seq + 5, trimmed = seq + 5" };
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let a = fixture.process(&url(&redis)).await;
    a.put("a", "old").await;
    eventually("the entry", async || a.fetch("a").await == some("old", Tier::Redis)).await;
    let changed = a.write("a", "new", vec![]).await;
    let deadline = a.host.clock.now() + Duration::from_secs(60);
    committed_at(&a.shard().write(batch(vec![op(&TRIM, vec![])]), deadline).await);
    eventually("both tiers know of the gap", async || {
        a.cache.invalidated_up_to(0).0 >= changed.0 + 5 && redis_floor(&redis).await >= changed.0 + 5
    })
    .await;
    assert!(has_entry_a(&redis).await);
    a.source.fails.store(true, Ordering::SeqCst);
    assert_eq!(a.try_get("a").await, Err(LoadError::Source));
    a.source.fails.store(false, Ordering::SeqCst);
    assert_eq!(a.get("a").await, some("new", Tier::Source));
}

#[tokio::test]
async fn rolled_back_redis_is_distrusted_until_replayed() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let a = fixture.process(&url(&redis)).await;
    a.put("a", "old").await;
    a.get("a").await;
    eventually("the entry", async || has_entry_a(&redis).await).await;
    // Take a snapshot, like a lagging replica or a dump that Redis restarts from.
    let keys = redis.cli(&["keys", "*"]).await.unwrap();
    let mut copy = Vec::new();
    for key in keys.lines().filter(|key| !key.contains("asking")) {
        copy.push((key.to_owned(), redis.cli(&["get", key]).await.unwrap().trim_end().to_owned()));
    }
    a.put("a", "new").await;
    a.get("a").await;
    eventually("the change", async || a.fetch("a").await == some("new", Tier::Redis)).await;
    redis.cli(&["flushall"]).await.unwrap();
    for (key, value) in &copy {
        redis.cli(&["set", key, value]).await.unwrap();
    }
    for _ in 0..100 {
        assert_eq!(a.fetch("a").await.0.as_deref(), Some("new"));
        sleep_ms(20).await;
    }
    eventually("Redis is used again", async || a.fetch("a").await.1 == Tier::Redis).await;
}

#[tokio::test]
async fn commits_without_events_do_not_disable_redis() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let a = fixture.process(&url(&redis)).await;
    a.put("a", 1).await;
    for i in 0..10 {
        a.write(&format!("new-{i}"), i, vec![]).await;
    }
    // This process starts at a position that has no event, and waits until Redis serves it.
    let b = fixture.process(&url(&redis)).await;
    assert_eq!(b.get("new-3").await.0.as_deref(), Some("3"));
}

#[tokio::test]
async fn sentinel_and_cluster_share_and_invalidate_entries() {
    needs!(REDIS);
    let watched = SentinelGroup::start().await.unwrap();
    let six = Cluster::start().await.unwrap();
    for url in [sentinels(&watched), cluster(&six)] {
        let fixture = Fixture::new();
        let (a, b) = fixture.two_processes(&url).await;
        // Enough keys to reach every master.
        for i in 0..50 {
            a.put(&format!("k{i}"), i).await;
        }
        for i in 0..50 {
            let name = format!("k{i}");
            assert_eq!(a.get(&name).await.0, Some(i.to_string()));
            eventually("the entry", async || b.fetch(&name).await == some(&i.to_string(), Tier::Redis)).await;
        }
        a.put("k7", "new").await;
        b.until_value("k7", "new").await;
    }
}

/// The defaults, with a timeout long enough for a busy machine.
fn long_timeout(redis: &Node) -> Redis {
    Redis { url: url(redis), timeout: Duration::from_secs(30), ..Redis::default() }
}

fn calls(p: &Process, outcome: &str) -> u64 {
    p.metric(&format!("seawall_test_cache_redis_calls_total{{outcome=\"{outcome}\"}}"))
}

#[tokio::test]
async fn ttls_are_jittered_and_short_for_negative_entries() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let p = Process::start(&fixture, long_timeout(&redis)).await;
    let ttl_left = async |name: &str| {
        eventually("the entry", async || p.fetch(name).await.1 == Tier::Redis).await;
        let key = redis.cli(&["keys", &format!("*:entry:{name}")]).await.unwrap();
        Duration::from_millis(redis.cli(&["pttl", key.trim()]).await.unwrap().trim().parse().unwrap())
    };
    assert!(ttl_left("none").await <= Duration::from_secs(10));
    let mut minutes = Vec::new();
    for name in (0..10).map(|i| format!("k{i}")) {
        p.put(&name, 1).await;
        minutes.push(ttl_left(&name).await.as_secs() / 60);
    }
    minutes.sort_unstable();
    assert!(minutes[0] >= 21 * 60 && minutes[9] <= 24 * 60, "{minutes:?}");
    assert!(minutes[9] - minutes[0] > 10, "{minutes:?}");
}

#[tokio::test]
async fn five_failures_open_a_configured_breaker_for_its_minute() {
    needs!(REDIS);
    let (fixture, redis) = (Fixture::new(), Node::start().await.unwrap());
    let breaker = seawall_policy::breaker::Policy::consecutive_failures();
    let p = Process::start(&fixture, Redis { breaker, ..long_timeout(&redis) }).await;
    // Use errors that keep the connection: without one, calls would be skipped whatever the breaker's state.
    redis.cli(&["acl", "setuser", "default", "-eval"]).await.unwrap();
    for i in 0..20 {
        assert_eq!(p.fetch(&format!("k{i}")).await, (None, Tier::Source));
    }
    // A fill may have been in flight alongside the fifth failure.
    assert!((5..=6).contains(&calls(&p, "failed")), "{}", calls(&p, "failed"));
    redis.cli(&["acl", "setuser", "default", "+eval"]).await.unwrap();
    let succeeded = calls(&p, "answered");
    assert_eq!((p.fetch("shared?").await.1, calls(&p, "answered")), (Tier::Source, succeeded));
    fixture.clock.advance(Duration::from_secs(90));
    p.until_shared().await;
}

#[tokio::test]
async fn calls_beyond_in_flight_limit_go_to_source() {
    needs!(REDIS);
    let (fixture, mut redis) = (Fixture::new(), Node::start().await.unwrap());
    let p = Process::start(&fixture, Redis { in_flight_max: 3, ..long_timeout(&redis) }).await;
    redis.process().pause().unwrap();
    let names: Vec<_> = (0..10).map(|i| format!("k{i}")).collect();
    tokio::join!(join_all(names.iter().map(|name| p.fetch(name))), async {
        eventually("all but three have gone to the source", async || p.loads() >= 7).await;
        // The three wait for the configured timeout, which is longer than the Redis client's default.
        sleep_ms(600).await;
        redis.process().resume().unwrap();
    });
    assert_eq!((p.loads(), calls(&p, "failed")), (10, 0));
}
