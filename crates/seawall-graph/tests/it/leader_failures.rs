//! Tests of a failing shard: what is still served, what is rejected, isolation from other shards, and
//! recovery.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use seawall_graph::Config;
use seawall_graph::call::{GraphError, Key, Placement, Version, Write, WriteRequest, WriteResult};
use seawall_graph::id::Id;
use seawall_graph::message::{FillRequest, FillResponse, PointQuery};
use seawall_net::host::Host;
use seawall_policy::breaker::{self, Open};
use seawall_policy::deadline::Deadline;
use seawall_store::{Epoch, Scope, Sql, WriteOutcome};
use seawall_testkit::clock::TestClock;
use tempfile::tempdir;

use crate::support::{
    BREAK_OBJECTS, FOLLOWED_BY, FOLLOWS, RESTORE_OBJECTS, TestLeader, config, eventually, files, host, key,
    link, open_shard, sabotage, set_fields,
};

/// Simulates a full disk for association writes.
const FILL_DISK: Sql = Sql {
    name: "refuse edges",
    text: "CREATE TRIGGER full BEFORE INSERT ON graph_assocs BEGIN SELECT RAISE(ABORT, 'full'); END",
};
const FREE_DISK: Sql = Sql { name: "take edges again", text: "DROP TRIGGER full" };

/// A configuration whose breakers recover quickly.
fn fast_recovery(shards: u32) -> Config {
    let open = Open { for_: Duration::from_millis(300), growth: 1.0, max: Duration::from_millis(300) };
    let store_breaker = breaker::Policy { open, ..breaker::Policy::failure_count_slow_close() };
    Config { store_breaker, leader_ttl: Duration::from_millis(1), ..config(shards) }
}

/// How far a test advances the clock per poll. No faster than real time, so that leases are renewed.
const STEP: Duration = Duration::from_millis(10);

/// A leader of two shards whose breakers stay open until the test advances the clock.
async fn leader_with_stopped_clock(dir: &Path) -> (TestLeader, Arc<TestClock>) {
    let clock = TestClock::with_speed(0);
    let host = Host { clock: clock.clone(), ..host() };
    let upstream = seawall_graph::start_leader(&fast_recovery(2), &host, files(dir, &host)).await.unwrap();
    (TestLeader { upstream, host }, clock)
}

fn set_about(id: Id) -> Write {
    set_fields(id, &[("about", "x")])
}

async fn trip_read_breaker(leader: &TestLeader, shard: u32) {
    eventually("an open breaker", async || {
        drop(leader.try_fill(Key::Object(leader.id(shard, 999_999)), true).await);
        leader.upstream.shard_statuses()[shard as usize].reads == "open"
    })
    .await;
}

fn readiness(leader: &TestLeader) -> String {
    leader.upstream.state().borrow().to_string()
}

#[tokio::test]
async fn unreadable_shard_serves_stale_and_others_are_unaffected() {
    let dir = tempdir().unwrap();
    let (leader, clock) = leader_with_stopped_clock(dir.path()).await;
    let (healthy, failing) = (leader.id(0, 1), leader.id(1, 1));
    for id in [healthy, failing] {
        leader.add_user("ann", Placement::Exactly(id)).await;
        leader.object(id).await;
    }
    let uncached = leader.add_user("ben", Placement::Exactly(leader.id(1, 2))).await;
    sabotage(&open_shard(dir.path(), 2, 1), &BREAK_OBJECTS).await;
    // The entry has expired and cannot be refilled, so it is served and marked stale.
    clock.advance(STEP);
    let FillResponse { state, is_stale } = leader.try_fill(Key::Object(failing), false).await.unwrap();
    assert!(is_stale && state.version() == Version(1));
    assert!(!leader.try_fill(Key::Object(healthy), false).await.unwrap().is_stale);
    // A client that requires a newer version never gets the older one.
    let newer = FillRequest { key: Key::Object(failing), edges: 0, min_version: Version(2), critical: false };
    let error = leader.upstream.fill(newer, leader.deadline()).await.unwrap_err();
    assert!(matches!(error, GraphError::Unavailable { shard: 1, .. }), "{error:?}");

    trip_read_breaker(&leader, 1).await;
    for critical in [Key::Object(failing), Key::Object(uncached)] {
        let error = leader.try_fill(critical, true).await.unwrap_err();
        assert!(matches!(error, GraphError::Unavailable { shard: 1, retry_ms: 1.. }), "{error:?}");
    }
    let points = PointQuery { id1: failing, atype: FOLLOWS, id2s: vec![healthy] };
    let result = leader.upstream.points(points, leader.deadline()).await;
    assert!(matches!(result, Err(GraphError::Unavailable { shard: 1, .. })));
    // An unreadable shard also rejects writes, including one side of a cross-shard association.
    for write in [set_about(failing), Write::ObjectDelete { id: uncached }] {
        let error = leader.try_write(write, None).await.unwrap_err();
        assert!(matches!(error, GraphError::ReadOnly { shard: 1, retry_ms: 1.. }), "{error:?}");
    }
    let cross_shard = leader.try_link(healthy, FOLLOWS, failing, 1).await.unwrap_err();
    assert!(matches!(cross_shard, GraphError::ReadOnly { shard: 1, .. }), "{cross_shard:?}");
    assert!(readiness(&leader).contains("no writes (shard 1)"), "{}", readiness(&leader));
    assert_eq!(leader.write(set_about(healthy)).await, WriteResult::ObjectUpdated(Version(2)));
    assert!(leader.link(healthy, FOLLOWS, leader.id(0, 7), 1).await);

    // A new object without a placement goes to a writable shard.
    for _ in 0..8 {
        let created = leader.add_user("cat", Placement::Anywhere).await;
        assert_eq!(leader.upstream.shard_of(created), 0);
    }

    sabotage(&open_shard(dir.path(), 2, 1), &RESTORE_OBJECTS).await;
    // Without client traffic, the leader's probes detect the recovery.
    eventually("the shard has recovered", async || {
        clock.advance(STEP);
        readiness(&leader) == "ready"
    })
    .await;
    assert_eq!(leader.object(uncached).await.version, Version(1));
    assert_eq!(leader.write(set_about(failing)).await, WriteResult::ObjectUpdated(Version(2)));
    leader.stop().await;
}

#[tokio::test]
async fn read_only_shard_serves_reads_and_others_accept_writes() {
    let dir = tempdir().unwrap();
    let (leader, clock) = leader_with_stopped_clock(dir.path()).await;
    let (healthy, failing) = (leader.id(0, 1), leader.id(1, 1));
    sabotage(&open_shard(dir.path(), 2, 1), &FILL_DISK).await;
    for n in 0..5 {
        let error = leader.try_link(failing, FOLLOWS, leader.id(1, 5), n).await.unwrap_err();
        assert!(!matches!(error, GraphError::Standby), "{error:?}");
    }
    let error = leader.try_link(failing, FOLLOWS, leader.id(1, 5), 9).await.unwrap_err();
    assert!(matches!(error, GraphError::ReadOnly { shard: 1, retry_ms: 1.. }), "{error:?}");
    assert_eq!(readiness(&leader), "degraded: no writes (shard 1)");
    let status = &leader.upstream.shard_statuses()[1];
    assert_eq!((status.reads, status.writes), ("closed", "open"));
    assert!(leader.id2s(failing, FOLLOWS).await.is_empty());
    assert!(leader.link(healthy, FOLLOWS, leader.id(0, 5), 1).await);
    sabotage(&open_shard(dir.path(), 2, 1), &FREE_DISK).await;
    eventually("writes again", async || {
        clock.advance(STEP);
        leader.try_link(failing, FOLLOWS, leader.id(1, 5), 1).await.is_ok()
    })
    .await;
    eventually("closed again", async || {
        clock.advance(STEP);
        leader.link(failing, FOLLOWS, leader.id(1, 6), 1).await;
        readiness(&leader) == "ready"
    })
    .await;
    leader.stop().await;
}

#[tokio::test]
async fn read_permits_are_limited_per_shard() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::with(&Config { store_reads_max: 1, ..config(2) }, dir.path()).await;
    let read = |shard, n| leader.try_fill(Key::Object(leader.id(shard, n)), true);
    // A read that is not polled keeps its permit, like a slow one.
    let slow = loop {
        let mut pending = Box::pin(read(0, 1));
        if pending.as_mut().now_or_never().is_none() {
            break pending;
        }
    };
    let second =
        FillRequest { key: Key::Object(leader.id(0, 2)), edges: 0, min_version: Version(0), critical: false };
    let soon = Deadline::after(leader.host.clock.now(), Duration::from_millis(200));
    assert_eq!(leader.upstream.fill(second, soon).await.err(), Some(GraphError::DeadlineExceeded));
    read(1, 1).await.unwrap();
    slow.await.unwrap();
    read(0, 2).await.unwrap();
    leader.stop().await;
}

/// Makes every batch with an idempotency key fail inside its transaction.
const BREAK_KEYS: Sql =
    Sql { name: "lose the keys", text: "ALTER TABLE sw_idem RENAME COLUMN answer TO lost" };
const RESTORE_KEYS: Sql =
    Sql { name: "have keys again", text: "ALTER TABLE sw_idem RENAME COLUMN lost TO answer" };

/// Starts a cross-shard write whose second shard fails after the first has recorded the intent. The caller
/// restores that shard.
async fn interrupt(leader: &TestLeader, dir: &Path) -> (Id, Id, Write, seawall_store::Shard) {
    let (one, other) = (leader.id(0, 1), leader.id(1, 1));
    // The intent is on the lower id's shard; the other side is written first.
    let (a, b) = (one.min(other), one.max(other));
    let second = open_shard(dir, 2, leader.upstream.shard_of(b));
    sabotage(&second, &BREAK_KEYS).await;
    let write = link(a, FOLLOWS, b, 5);
    assert_eq!(leader.try_write(write.clone(), Some(key(9))).await, Err(GraphError::OutcomeUnknown));
    assert!(leader.id2s(a, FOLLOWS).await.is_empty());
    (a, b, write, second)
}

#[tokio::test]
async fn next_leader_repairs_an_interrupted_write() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(2, dir.path()).await;
    let (a, b, write, broken) = interrupt(&leader, dir.path()).await;
    // In this order, a late scan of the first leader cannot repair the write.
    leader.stop().await;
    sabotage(&broken, &RESTORE_KEYS).await;
    let leader = TestLeader::new(2, dir.path()).await;
    eventually("the repair", async || leader.metric("seawall_graph_links_repaired_total") == 1).await;
    assert_eq!((leader.id2s(a, FOLLOWS).await, leader.id2s(b, FOLLOWED_BY).await), (vec![b], vec![a]));
    // A retry with the key gets the result, and the write is not applied twice.
    let retry = leader.try_write(write, Some(key(9))).await.unwrap();
    assert_eq!((retry.replayed, retry.result), (true, WriteResult::AssocAdded(true)));
    assert_eq!(leader.head(a, FOLLOWS).await.version, Version(1));
    leader.stop().await;
}

#[tokio::test]
async fn next_write_of_the_pair_completes_an_interrupted_one() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::new(2, dir.path()).await;
    let (a, b, _, broken) = interrupt(&leader, dir.path()).await;
    sabotage(&broken, &RESTORE_KEYS).await;
    assert!(!leader.link(a, FOLLOWS, b, 6).await, "the interrupted write was completed first");
    assert_eq!((leader.id2s(a, FOLLOWS).await, leader.id2s(b, FOLLOWED_BY).await), (vec![b], vec![a]));
    assert_eq!(leader.head(a, FOLLOWS).await.version, Version(2));
    leader.stop().await;
}

#[tokio::test]
async fn fenced_shard_rejects_writes() {
    let dir = tempdir().unwrap();
    let leader = TestLeader::with(&fast_recovery(1), dir.path()).await;
    let ann = leader.add_user("ann", Placement::Anywhere).await;
    let fenced = open_shard(dir.path(), 1, 0).fence(Scope::Shard, Epoch(9)).await;
    assert!(matches!(fenced, WriteOutcome::Committed { .. }), "{fenced:?}");
    let soon = Deadline::after(leader.host.clock.now(), Duration::from_secs(1));
    let result = leader.upstream.write(WriteRequest { write: set_about(ann), key: None }, soon).await;
    assert!(matches!(result, Err(GraphError::Standby | GraphError::DeadlineExceeded)), "{result:?}");
    leader.host.tasks.stop(Duration::ZERO);
}
