//! Following a promotion, and holding calls during a switchover.

use std::pin::pin;
use std::time::Duration;

use seawall_store::{Failpoints, Freshness, ReadError, WriteOutcome};
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::{Cluster, USER};
use seawall_testkit::wait::{HANG, eventually};
use tokio::time::timeout;

use crate::postgres::{engine_on, multi_host_url};
use crate::support::{Client, Engine, ITEMS, TABLES, TestClock, counter_value, files_on, increment, items};

/// A primary, an asynchronous standby that has its one increment, and a shard on both.
async fn pair() -> (Cluster, Cluster, Engine) {
    let primary = Cluster::start_new(&[]).await.unwrap();
    let standby = primary.start_standby("s1", &[]).await.unwrap();
    let e = engine_on(&[&primary, &standby]);
    e.commit(increment(1)).await;
    replicated(&primary).await;
    (primary, standby, e)
}

async fn until(server: &Cluster, condition: &str) {
    let admin = Client::new(&server.url());
    eventually(condition, async || admin.number(&format!("SELECT ({condition})::int::int8")) == Some(1))
        .await;
}

async fn replicated(primary: &Cluster) {
    until(primary, "EXISTS (SELECT FROM pg_stat_replication WHERE replay_lsn >= pg_current_wal_flush_lsn())")
        .await;
}

fn set(server: &Cluster, setting: &str) {
    server.psql(format!("ALTER SYSTEM SET {setting}; SELECT pg_reload_conf();").as_bytes()).unwrap();
}

#[tokio::test]
async fn former_primary_that_still_accepts_writes_is_left_for_good() {
    needs!(POSTGRES);
    let (_primary, mut standby, e) = pair().await;
    standby.promote();
    standby.psql(b"INSERT INTO test_0.item VALUES (0, 7, '')").unwrap();
    // A process that starts now finds the former primary first in its URL.
    assert_eq!(items(e.other_process().get(0)).await, [7]);
    let read =
        async || e.shard().read(Freshness::Primary, &ITEMS, vec![]).await.map(|found| found.rows.len());
    eventually("the running process reads from the promoted standby", async || read().await == Ok(1)).await;

    standby.crash().await.unwrap();
    eventually("reads name the cause", async || {
        read().await.expect_err("the former primary was read").to_string().contains("only a former primary")
    })
    .await;
}

#[tokio::test]
async fn commit_that_a_promotion_interrupts_is_applied_exactly_once() {
    needs!(POSTGRES);
    for is_replicated in [true, false] {
        let (primary, standby, e) = pair().await;
        if !is_replicated {
            set(&standby, "primary_conninfo = ''");
            until(&standby, "NOT EXISTS (SELECT FROM pg_stat_wal_receiver)").await;
        }
        set(&primary, "synchronous_standby_names = 'absent'");
        // The setting takes effect some time after the reload.
        let (admin, blocked) = (Client::new(&primary.url()), Client::new(&primary.url()));
        let mut commits = blocked.start("CREATE TABLE t ()");
        eventually("commits wait", async || {
            if commits.try_recv().is_ok() {
                commits = blocked.start("INSERT INTO t DEFAULT VALUES");
            }
            admin.number("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'") > Some(0)
        })
        .await;

        let promotion = async {
            let waits = "wait_event = 'SyncRep' AND application_name = 'seawall'";
            until(&primary, &format!("EXISTS (SELECT FROM pg_stat_activity WHERE {waits})")).await;
            if is_replicated {
                replicated(&primary).await;
            }
            standby.promote();
        };
        // Without a key, a second attempt would count twice.
        let unkeyed = seawall_store::Batch { key: None, ..increment(2) };
        let (outcome, ()) = tokio::join!(e.write(unkeyed), promotion);
        assert!(matches!(outcome, WriteOutcome::Committed { .. }), "{is_replicated}: {outcome:?}");
        assert_eq!(counter_value(e.other_process().get(0)).await, 2, "{is_replicated}");
        set(&primary, "synchronous_standby_names = ''");
    }
}

#[tokio::test]
async fn calls_are_held_after_a_shutdown() {
    needs!(POSTGRES);
    let (mut primary, standby, _e) = pair().await;
    // On a clock that stands still, a hold lasts however long the promotion takes.
    let clock = TestClock::with_speed(0);
    let data = tempfile::tempdir().unwrap();
    let url = format!("{}?connect_timeout=60", multi_host_url(&[&primary, &standby]));
    let files = files_on(Some(&url), data.path(), &clock, Failpoints::default());
    let set = files.open("test", 1, TABLES).unwrap();
    let read = || set.get(0).read(Freshness::Primary, &ITEMS, vec![]);
    read().await.unwrap();

    primary.stop().await.unwrap();
    // The pool checks a connection for the server's goodbye once it has been idle for a moment.
    clock.advance(Duration::from_millis(100));
    let mut held = pin!(set.get(0).timeout(Duration::from_millis(1500), read()));
    assert!(timeout(Duration::from_secs(2), &mut held).await.is_err(), "the read was not held");

    standby.promote();
    // On a slow machine the read's own limit may come first.
    assert!(!matches!(held.await, Ok(Err(ReadError::Engine(_)))));
    assert_eq!(timeout(HANG, counter_value(set.get(0))).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_not_held_after_a_crash() {
    needs!(POSTGRES);
    let (primary, standby, _e) = pair().await;
    // `Cluster::crash` will not do: until the server has exited, it tells new clients that it is shutting down.
    let proxy = Proxy::start(primary.address(), 1, TestClock::new()).await.unwrap();
    let hosts = format!("{},{}", proxy.address(), standby.address());
    let url = format!("postgres://{USER}@{hosts}/postgres?connect_timeout=60");
    // On a clock that stands still, a hold would never end.
    let clock = TestClock::with_speed(0);
    let data = tempfile::tempdir().unwrap();
    let files = files_on(Some(&url), data.path(), &clock, Failpoints::default());
    let set = files.open("test", 1, TABLES).unwrap();
    let read = || set.get(0).read(Freshness::Primary, &ITEMS, vec![]);
    read().await.unwrap();

    drop(proxy);
    eventually("reads fail", async || {
        matches!(timeout(HANG, read()).await.expect("the read was held"), Err(ReadError::Engine(_)))
    })
    .await;
}
