//! What processes share on Redis, and that it is never older than what they were told.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_store::Sql;
use seawall_store::cache::{Redis, Tier};
use seawall_testkit::servers::redis::nodes::{Cluster, MASTER, Node, Watched};

use super::{Process, Trouble, World, eventually, text};
use crate::support::{all, at, batch, op};

fn some(value: &str, tier: Tier) -> (Option<String>, Tier) {
    (Some(value.to_owned()), tier)
}

pub(super) fn url(node: &Node) -> String {
    format!("redis://{}", node.address())
}

pub(super) fn sentinels(watched: &Watched) -> String {
    let all: Vec<_> = watched.sentinels.iter().map(|node| node.address().to_string()).collect();
    format!("redis-sentinel://{}/{MASTER}", all.join(","))
}

/// Two of the masters: the rest is told by them.
pub(super) fn cluster(cluster: &Cluster) -> String {
    format!("redis-cluster://{},{}", cluster.nodes[0].address(), cluster.nodes[1].address())
}

/// Up to where a Redis that stands alone has heard.
async fn heard(redis: &Node) -> u64 {
    let key = redis.cli(&["keys", "*:heard"]).await.unwrap();
    let floor = redis.cli(&["get", key.trim_end()]).await.unwrap();
    floor.trim_end().rsplit(' ').next().unwrap().parse().unwrap_or(0)
}

#[tokio::test]
async fn what_one_process_asked_for_another_finds_in_redis() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let (a, b) = (world.process(&url(&redis)).await, world.process(&url(&redis)).await);
    a.put("a", 1).await;
    assert_eq!(a.get("a").await, some("1", Tier::Source));
    eventually("the entry", async || b.beyond("a").await == some("1", Tier::Redis)).await;
    assert_eq!(b.get("a").await, some("1", Tier::App));
    // That there is nothing is believed for its time and no longer: Redis says it, and memory does not repeat it.
    a.get("none").await;
    eventually("the absence", async || b.beyond("none").await == (None, Tier::Redis)).await;
    let c = world.process(&url(&redis)).await;
    assert_eq!([c.get("none").await, c.get("none").await], [(None, Tier::Redis), (None, Tier::Redis)]);
}

#[tokio::test]
async fn a_change_takes_the_entry_out_for_everyone() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let (a, b) = (world.process(&url(&redis)).await, world.process(&url(&redis)).await);
    for value in 1..20 {
        let at = a.put("a", value).await;
        assert_eq!(a.get("a").await.0, Some(value.to_string()), "its own change at once");
        // As if it had just heard: from then on nothing older, whatever Redis still has.
        b.cache.forget(0, "a", at);
        assert_eq!(b.get("a").await.0, Some(value.to_string()));
    }
}

#[tokio::test]
async fn a_slow_answer_from_before_a_change_does_not_come_in() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let (a, b) = (world.process(&url(&redis)).await, world.process(&url(&redis)).await);
    a.put("a", "old").await;
    b.source.takes_ms.store(300, Ordering::SeqCst);
    let read = b.source.read.load(Ordering::SeqCst);
    let (slow, at) = tokio::join!(b.get("a"), async {
        b.until_read(read).await;
        a.put("a", "new").await
    });
    assert_eq!(slow, some("old", Tier::Source), "it was true when it was read");
    // A third process, which knows nothing: neither from Redis nor from the source does it hear the old one.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let c = world.process(&url(&redis)).await;
    assert_eq!(c.get("a").await.0.as_deref(), Some("new"), "changed at {at:?}");
}

#[tokio::test]
async fn two_processes_that_want_the_same_ask_the_source_once() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let (a, b) = (world.process(&url(&redis)).await, world.process(&url(&redis)).await);
    for p in [&a, &b] {
        p.source.takes_ms.store(20, Ordering::SeqCst);
    }
    // Whoever waits does not wait for long: on a busy machine it may ask as well, but not every time.
    let mut round = 0;
    eventually("one question for both", async || {
        round += 1;
        let (name, before) = (format!("a{round}"), a.asked() + b.asked());
        let at = a.put(&name, round).await;
        eventually("Redis has heard", async || heard(&redis).await >= at.0).await;
        let (first, second) = tokio::join!(a.get(&name), b.get(&name));
        assert_eq!([first.0, second.0], [Some(round.to_string()), Some(round.to_string())]);
        a.asked() + b.asked() == before + 1
    })
    .await;
}

#[tokio::test]
async fn when_the_source_fails_redis_still_knows() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let (a, b) = (world.process(&url(&redis)).await, world.process(&url(&redis)).await);
    a.put("a", 1).await;
    a.get("a").await;
    eventually("the entry", async || redis.cli(&["keys", "*entry:a"]).await.unwrap().contains("entry:a"))
        .await;
    b.source.fails.store(true, Ordering::SeqCst);
    // News do not arrive either: what is kept is not believed, but better than nothing.
    let key = "a".into();
    let stale = b.cache.fetch(0, &key, false, b.question("a")).await.unwrap();
    assert_eq!(
        (stale.value.map(text).as_deref(), stale.tier, stale.is_stale),
        (Some("1"), Tier::Redis, true)
    );
    assert_eq!(b.ask("new").await, Err(Trouble::Source));
}

#[tokio::test]
async fn what_redis_kept_through_changes_that_are_gone_counts_no_more_even_when_the_source_fails() {
    const TRIM: Sql = Sql {
        name: "trim what nobody has heard",
        text: "UPDATE sw_shard SET seq = seq + 5, trimmed = seq + 5",
    };
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let a = world.process(&url(&redis)).await;
    a.put("a", "old").await;
    eventually("the entry", async || a.beyond("a").await == some("old", Tier::Redis)).await;
    let changed = a.write("a", "new", vec![]).await;
    at(&a.shard().write(batch(vec![op(&TRIM, vec![])]), a.host.clock.now() + Duration::from_secs(60)).await);
    eventually("both tiers know of the gap", async || {
        a.cache.heard(0).0 >= changed.0 + 5 && heard(&redis).await >= changed.0 + 5
    })
    .await;
    assert!(redis.cli(&["keys", "*entry:a"]).await.unwrap().contains("entry:a"));
    a.source.fails.store(true, Ordering::SeqCst);
    assert_eq!(a.ask("a").await, Err(Trouble::Source));
    a.source.fails.store(false, Ordering::SeqCst);
    assert_eq!(a.get("a").await, some("new", Tier::Source));
}

#[tokio::test]
async fn a_redis_that_lost_the_last_changes_is_not_believed_until_it_has_heard_them_again() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let a = world.process(&url(&redis)).await;
    a.put("a", "old").await;
    a.get("a").await;
    eventually("the entry", async || redis.cli(&["keys", "*entry:a"]).await.unwrap().contains("entry:a"))
        .await;
    // A copy from now, as a replica that lags or a file from which it starts again.
    let keys = redis.cli(&["keys", "*"]).await.unwrap();
    let mut copy = Vec::new();
    for key in keys.lines().filter(|key| !key.contains("asking")) {
        copy.push((key.to_owned(), redis.cli(&["get", key]).await.unwrap().trim_end().to_owned()));
    }
    a.put("a", "new").await;
    a.get("a").await;
    eventually("the change", async || a.beyond("a").await == some("new", Tier::Redis)).await;
    redis.cli(&["flushall"]).await.unwrap();
    for (key, value) in &copy {
        redis.cli(&["set", key, value]).await.unwrap();
    }
    for _ in 0..100 {
        assert_eq!(a.beyond("a").await.0.as_deref(), Some("new"));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(a.beyond("a").await.1, Tier::Redis, "and is used again");
}

#[tokio::test]
async fn commits_that_nobody_is_told_of_do_not_keep_a_new_process_from_redis() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let a = world.process(&url(&redis)).await;
    a.put("a", 1).await;
    for i in 0..10 {
        a.write(&format!("new-{i}"), i, vec![]).await;
    }
    // It has read at a position that no change leads to, and waits for Redis to answer.
    let b = world.process(&url(&redis)).await;
    assert_eq!(b.get("new-3").await.0.as_deref(), Some("3"));
}

#[tokio::test]
async fn sentinels_and_a_cluster_lead_to_the_same() {
    let watched = Watched::start().await.unwrap();
    let six = Cluster::start().await.unwrap();
    for url in [sentinels(&watched), cluster(&six)] {
        let world = World::new();
        let (a, b) = (world.process(&url).await, world.process(&url).await);
        // Enough keys to lie on every master.
        for i in 0..50 {
            a.put(&format!("k{i}"), i).await;
        }
        for i in 0..50 {
            let name = format!("k{i}");
            assert_eq!(a.get(&name).await.0, Some(i.to_string()));
            eventually("the entry", async || b.beyond(&name).await == some(&i.to_string(), Tier::Redis))
                .await;
        }
        a.put("k7", "new").await;
        eventually("the change", async || b.get("k7").await.0.as_deref() == Some("new")).await;
    }
}

/// The defaults, but no call fails because the machine is busy.
fn unhurried(redis: &Node) -> Redis {
    Redis { url: url(redis), timeout: Duration::from_secs(30), ..Redis::default() }
}

fn calls(p: &Process, outcome: &str) -> u64 {
    p.metric(&format!("seawall_test_cache_redis_calls_total{{outcome=\"{outcome}\"}}"))
}

#[tokio::test]
async fn entries_last_up_to_a_day_and_do_not_end_together_and_an_absence_ten_seconds() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let p = Process::start(&world, unhurried(&redis)).await;
    let left = async |name: &str| {
        eventually("the entry", async || p.beyond(name).await.1 == Tier::Redis).await;
        let key = redis.cli(&["keys", &format!("*:entry:{name}")]).await.unwrap();
        Duration::from_millis(redis.cli(&["pttl", key.trim()]).await.unwrap().trim().parse().unwrap())
    };
    assert!(left("none").await <= Duration::from_secs(10));
    let mut minutes = Vec::new();
    for name in (0..10).map(|i| format!("k{i}")) {
        p.put(&name, 1).await;
        minutes.push(left(&name).await.as_secs() / 60);
    }
    minutes.sort_unstable();
    assert!(minutes[0] >= 21 * 60 && minutes[9] <= 24 * 60, "{minutes:?}");
    assert!(minutes[9] - minutes[0] > 10, "{minutes:?}");
}

#[tokio::test]
async fn after_five_failures_redis_is_left_alone_for_a_minute() {
    let (world, redis) = (World::new(), Node::start().await.unwrap());
    let p = Process::start(&world, unhurried(&redis)).await;
    // Errors that leave the connection as it is: without one, calls would be passed over whatever the breaker says.
    redis.cli(&["acl", "setuser", "default", "-eval"]).await.unwrap();
    for i in 0..20 {
        assert_eq!(p.beyond(&format!("k{i}")).await, (None, Tier::Source));
    }
    // An answer may have been on its way into Redis beside the fifth.
    assert!((5..=6).contains(&calls(&p, "failed")), "{}", calls(&p, "failed"));
    redis.cli(&["acl", "setuser", "default", "+eval"]).await.unwrap();
    let answered = calls(&p, "answered");
    assert_eq!((p.beyond("shared?").await.1, calls(&p, "answered")), (Tier::Source, answered));
    world.clock.advance(Duration::from_secs(90));
    p.until_shared().await;
}

#[tokio::test]
async fn only_so_many_wait_for_redis_and_the_others_ask_the_source() {
    let (world, mut redis) = (World::new(), Node::start().await.unwrap());
    let p = Process::start(&world, Redis { in_flight_max: 3, ..unhurried(&redis) }).await;
    redis.process().pause().unwrap();
    let names: Vec<_> = (0..10).map(|i| format!("k{i}")).collect();
    tokio::join!(all(names.iter().map(|name| p.beyond(name))), async {
        eventually("all but three have gone on", async || p.asked() >= 7).await;
        // Those wait as long as was configured, which is longer than the Redis client would by itself.
        tokio::time::sleep(Duration::from_millis(600)).await;
        redis.process().resume().unwrap();
    });
    assert_eq!((p.asked(), calls(&p, "failed")), (10, 0));
}
