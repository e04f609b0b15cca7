//! Standby reads, and the fallback when a standby cannot serve them.

use std::cell::Cell;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use seawall_policy::Clock;
use seawall_store::{Freshness, Position, ReadError, RejectReason, Sql, WriteOutcome, limits};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually};
use tokio::time::timeout;

use crate::postgres::{SyncPair, engine_on, multi_host_url};
use crate::support::{
    COUNTER, Client, Engine, ITEMS, committed_at, counter_value, increment, insert, join_all, sleep_ms,
};

/// A primary, an asynchronous standby, and a shard with one item on both.
async fn pair() -> (Cluster, Cluster, Engine) {
    let primary = Cluster::start_new(&[]).await.unwrap();
    let standby = primary.start_standby("s1", &[]).await.unwrap();
    let e = engine_on(&[&primary, &standby]);
    e.commit(insert(1)).await;
    let follower = Client::new(&standby.url());
    eventually("the standby has the item", async || {
        follower.number("SELECT count(*) FROM pg_class WHERE relname = 'item'") == Some(1)
            && follower.number("SELECT count(*) FROM test_0.item") == Some(1)
    })
    .await;
    until_standby_serves(&e, Freshness::Any).await;
    (primary, standby, e)
}

async fn until_standby_serves(e: &Engine, freshness: Freshness) {
    eventually(&format!("the standby serves reads at {freshness:?}"), async || {
        let before = e.files.metrics().standby_reads.get();
        read(e, freshness).await == Ok(1) && e.files.metrics().standby_reads.get() > before
    })
    .await;
}

async fn pause_replay(standby: &Cluster) {
    let admin = Client::new(&standby.url());
    admin.run("SELECT pg_wal_replay_pause()").unwrap();
    let is_paused = "SELECT (pg_get_wal_replay_pause_state() = 'paused')::int::int8";
    eventually("replay is paused", async || admin.number(is_paused) == Some(1)).await;
}

async fn read(e: &Engine, freshness: Freshness) -> Result<usize, ReadError> {
    e.shard().read(freshness, &ITEMS, vec![]).await.map(|found| found.rows.len())
}

#[tokio::test]
async fn standby_serves_reads_within_their_freshness() {
    needs!(POSTGRES);
    let (_primary, standby, e) = pair().await;
    // Standby lag is measured only while the primary is watched.
    let _changed = e.shard().changed();
    until_standby_serves(&e, Freshness::Within(Duration::from_secs(3600))).await;
    pause_replay(&standby).await;
    let old = e.commit(insert(2)).await;
    sleep_ms(300).await;

    let before = e.files.metrics().standby_reads.get();
    // On a busy machine the standby may time out and be skipped briefly.
    for freshness in [Freshness::Any, Freshness::Within(Duration::from_secs(3600))] {
        eventually("the standby serves the read", async || read(&e, freshness).await == Ok(1)).await;
    }
    for freshness in [
        Freshness::Within(Duration::from_millis(200)),
        Freshness::Within(Duration::ZERO),
        Freshness::AtLeast(old),
        Freshness::Primary,
    ] {
        assert_eq!(read(&e, freshness).await, Ok(2), "{freshness:?}");
    }
    Client::new(&standby.url()).run("SELECT pg_wal_replay_resume()").unwrap();
    assert!(e.files.metrics().standby_reads.get() >= before + 2);
    assert!(lags_up_to(&e, "+Inf") >= lags_up_to(&e, "0.1") + 2, "both reads lagged by at least 0.3 s");
}

#[tokio::test]
async fn seen_and_current_freshness_use_the_standby_but_never_its_stale_rows() {
    needs!(POSTGRES);
    let (_primary, standby, e) = pair().await;
    let other = e.other_process();
    eventually("the standby serves both", async || {
        let before = e.files.metrics().standby_reads.get();
        for freshness in [e.shard().freshness_seen(), e.shard().freshness_now().await.unwrap()] {
            assert_eq!(read(&e, freshness).await, Ok(1));
        }
        e.files.metrics().standby_reads.get() == before + 2
    })
    .await;
    pause_replay(&standby).await;

    committed_at(&other.get(0).write(insert(2), e.deadline()).await);
    assert_eq!(read(&e, e.shard().freshness_now().await.unwrap()).await, Ok(2), "another process's write");
    assert_eq!(read(&e, e.shard().freshness_seen()).await, Ok(2), "what it has just read");
    e.commit(insert(3)).await;
    assert_eq!(read(&e, e.shard().freshness_seen()).await, Ok(3), "its own write");
    eventually("the standby is stale", async || read(&e, Freshness::Any).await == Ok(1)).await;
}

/// The number of standby reads with a lag of at most `seconds`.
fn lags_up_to(e: &Engine, seconds: &str) -> u64 {
    e.metric(&format!("seawall_store_standby_lag_seconds_bucket{{le=\"{seconds}\"}}")) as u64
}

#[tokio::test]
async fn nearest_standby_is_used_whatever_the_url_order() {
    needs!(POSTGRES);
    const CLUSTER_NAME: Sql = Sql { name: "who answers", text: "SELECT current_setting('cluster_name')" };
    let primary = Cluster::start_new(&[]).await.unwrap();
    // This one takes a second to accept connections, which is within the timeout.
    let far = primary.start_standby("s1", &["cluster_name=far", "pre_auth_delay=1"]).await.unwrap();
    let near = primary.start_standby("s2", &["cluster_name=near"]).await.unwrap();
    // A process keeps its choice for a minute, so each round starts a new one. A stall spoils only one.
    eventually("a new process chooses the near standby", async || {
        let e = engine_on(&[&primary, &far, &near]);
        loop {
            let found = e.shard().read(Freshness::Any, &CLUSTER_NAME, vec![]).await.unwrap();
            match found.rows[0].text(0) {
                Ok("near") => return true,
                Ok("far") => return false,
                _ => sleep_ms(10).await,
            }
        }
    })
    .await;
}

/// Our connections that have served a read; those still connecting do not count.
const READER_BACKENDS: &str = "FROM pg_stat_activity WHERE application_name = 'seawall' AND query = 'COMMIT'";

/// Consecutive reads would all go to the reader that served the last one.
async fn read_concurrently(e: &Engine) -> Vec<Result<usize, ReadError>> {
    join_all((0..4).map(|_| read(e, Freshness::Any))).await
}

/// Reads until every standby reader is connected, not counting the backend `except_pid`.
async fn until_all_are_connected(e: &Engine, standby: &Client, except_pid: i64) {
    let count = format!("SELECT count(*) {READER_BACKENDS} AND pid <> {except_pid}");
    eventually("all are connected", async || {
        read_concurrently(e).await;
        standby.number(&count) == Some(limits::READERS_STANDBY as i64)
    })
    .await;
}

#[tokio::test]
async fn standby_serves_stale_reads_when_primary_is_down() {
    needs!(POSTGRES);
    let (mut primary, _standby, e) = pair().await;
    let known = e.shard().read(Freshness::Primary, &ITEMS, vec![]).await.unwrap().at;
    primary.crash().await.unwrap();
    until_standby_serves(&e, Freshness::Any).await;
    until_standby_serves(&e, Freshness::AtLeast(known)).await;
    assert!(read(&e, Freshness::Primary).await.is_err());
}

#[tokio::test]
async fn standby_serves_after_a_promotion_without_a_restartpoint() {
    needs!(POSTGRES);
    let mut primary = Cluster::start_new(&[]).await.unwrap();
    let successor = primary.start_standby("s1", &[]).await.unwrap();
    // It writes no page, so its control file keeps the old timeline.
    let settings = ["bgwriter_lru_maxpages=0", "checkpoint_timeout=1d", "wal_retrieve_retry_interval=200ms"];
    let standby = successor.start_standby("s2", &settings).await.unwrap();
    primary.stop().await.unwrap();
    successor.promote();

    let e = engine_on(&[&successor, &standby]);
    e.commit(insert(1)).await;
    until_standby_serves(&e, Freshness::Any).await;
}

#[tokio::test]
async fn lost_standby_connection_is_replaced_under_load() {
    needs!(POSTGRES);
    let (_primary, standby, e) = pair().await;
    let admin = Client::new(&standby.url());
    until_all_are_connected(&e, &admin, 0).await;
    let lost = first_reader(&admin);
    // A closed connection is replaced immediately; an unresponsive one only after a pause.
    let _resume = pause(lost);
    until_all_are_connected(&e, &admin, lost).await;
}

#[tokio::test]
async fn disconnected_reader_leaves_reads_to_connected_one() {
    needs!(POSTGRES);
    let (mut primary, standby, e) = pair().await;
    let admin = Client::new(&standby.url());
    until_all_are_connected(&e, &admin, 0).await;
    primary.crash().await.unwrap();
    // A stall of 200 ms disconnects the other reader too, so such a round is repeated.
    eventually("the connected reader serves twenty reads in a row", async || {
        let lost = first_reader(&admin);
        let resume = pause(lost);
        eventually("a reader has given up its connection", async || {
            read_concurrently(&e).await.iter().any(Result::is_err)
        })
        .await;
        let mut served = 0;
        while served < 20 && read(&e, Freshness::Any).await == Ok(1) {
            served += 1;
        }

        drop(resume);
        if served < 20 {
            admin.run(&format!("SELECT pg_terminate_backend({lost}, {})", HANG.as_millis())).unwrap();
            until_all_are_connected(&e, &admin, lost).await;
        }
        served == 20
    })
    .await;
}

fn first_reader(standby: &Client) -> i64 {
    standby.number(&format!("SELECT min(pid)::int8 {READER_BACKENDS}")).unwrap()
}

fn pause(pid: i64) -> ResumeOnDrop {
    let pid = Pid::from_raw(pid as i32).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    ResumeOnDrop(pid)
}

/// Resumes a stopped process when the test ends, so that its server can shut down.
struct ResumeOnDrop(Pid);

impl Drop for ResumeOnDrop {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::CONT);
    }
}

#[tokio::test]
async fn frozen_standby_delays_reads_only_briefly() {
    needs!(POSTGRES);
    let (_primary, mut standby, e) = pair().await;
    assert_eq!(read(&e, Freshness::Any).await, Ok(1));
    // A round that a stall has delayed is repeated.
    eventually("no read of a round waits for the standby", async || {
        standby.freeze(true).unwrap();
        let mut slowest = Duration::ZERO;
        let started = e.clock.now();
        // Longer than a failed reconnect takes; no read may wait for it.
        while e.clock.now().since(started) < Duration::from_secs(4) {
            let read_started = e.clock.now();
            assert_eq!(read(&e, Freshness::Any).await, Ok(1));
            slowest = slowest.max(e.clock.now().since(read_started));
            sleep_ms(20).await;
        }
        standby.freeze(false).unwrap();
        until_standby_serves(&e, Freshness::Any).await;
        slowest < Duration::from_secs(1)
    })
    .await;
}

/// The timeout of a write.
const TIMEOUT: Duration = Duration::from_secs(2);
const LANES: u64 = 8;

/// A counter workload, and its acknowledged progress.
struct Load {
    e: Engine,
    acknowledged: Cell<i64>,
    newest: Cell<Position>,
    reads: Cell<u32>,
    stop: Cell<bool>,
}

impl Load {
    fn on(e: Engine) -> Load {
        let (acknowledged, newest, reads, stop) = Default::default();
        Load { e, acknowledged, newest, reads, stop }
    }

    /// Increments with successive keys, retrying each until it commits.
    async fn write(&self, lane: u64) {
        for key in (lane..).step_by(LANES as usize) {
            if self.stop.get() {
                return;
            }
            let at = loop {
                let writing = self.e.shard().write(increment(key), self.e.clock.now() + TIMEOUT);
                let outcome = timeout(HANG, writing).await.expect("the write ends at its deadline");
                match outcome {
                    WriteOutcome::Committed { at, .. } => break at,
                    WriteOutcome::Unknown
                    | WriteOutcome::Rejected(RejectReason::Busy | RejectReason::ReadOnly) => {}
                    other => panic!("{other:?}"),
                }
            };
            self.newest.set(at.max(self.newest.get()));
            self.acknowledged.set(self.acknowledged.get() + 1);
        }
    }

    /// Checks reads with bounded staleness, and reads at the last acknowledged position.
    async fn read(&self) {
        const STALENESS: Duration = Duration::from_millis(50);
        while !self.stop.get() {
            let (known, newest) = (self.acknowledged.get(), self.newest.get());
            let fresh = self.count(Freshness::AtLeast(newest)).await;
            tokio::time::sleep(STALENESS).await;
            for found in [fresh, self.count(Freshness::Within(STALENESS)).await].into_iter().flatten() {
                assert!(found >= known, "{found} of {known}");
                self.reads.set(self.reads.get() + 1);
            }
        }
    }

    async fn count(&self, freshness: Freshness) -> Option<i64> {
        let reading = self.e.shard().read(freshness, &COUNTER, vec!["c".into()]);
        let found = timeout(HANG, reading).await.expect("the read ends at its deadline");
        Some(found.ok()?.rows.first().map_or(0, |row| row.int(0).unwrap()))
    }

    /// Waits until the lanes have made progress.
    async fn wait_for_progress(&self) {
        let before = self.acknowledged.get();
        while self.acknowledged.get() < before + 2 * LANES as i64 {
            sleep_ms(1).await;
        }
    }
}

#[tokio::test]
async fn rolling_failures_cause_no_loss_duplicates_or_stale_reads() {
    needs!(POSTGRES);
    let mut primary = Cluster::start_new(&[]).await.unwrap();
    let mut near = primary.start_standby("s1", &[]).await.unwrap();
    let mut far = primary.start_standby("s2", &[]).await.unwrap();
    let admin = Client::new(&primary.url());
    admin.run("ALTER SYSTEM SET synchronous_standby_names = 's1'").unwrap();
    admin.run("SELECT pg_reload_conf()").unwrap();
    let e = engine_on(&[&primary, &near, &far]);
    let _changed = e.shard().changed();
    let load = Load::on(e);
    let a_while = || sleep_ms(500);
    let faults = async {
        load.wait_for_progress().await;
        far.freeze(true).unwrap();
        load.wait_for_progress().await;
        far.freeze(false).unwrap();
        primary.freeze(true).unwrap();
        a_while().await;
        primary.freeze(false).unwrap();
        load.wait_for_progress().await;
        near.freeze(true).unwrap();
        a_while().await;
        near.freeze(false).unwrap();
        load.wait_for_progress().await;
        near.crash().await.unwrap();
        a_while().await;
        near.start().await.unwrap();
        load.wait_for_progress().await;
        far.crash().await.unwrap();
        load.wait_for_progress().await;
        far.start().await.unwrap();
        primary.crash().await.unwrap();
        a_while().await;
        near.promote();
        load.wait_for_progress().await;
        eventually("enough reads are checked", async || load.reads.get() > 20).await;
        load.stop.set(true);
    };
    tokio::join!(join_all((0..LANES).map(|lane| load.write(lane))), load.read(), faults);
    assert_eq!(load.e.counter().await, load.acknowledged.get());
}

#[tokio::test]
async fn clients_fail_over_from_frozen_primary() {
    needs!(POSTGRES);
    let SyncPair { mut primary, standby, .. } = SyncPair::start().await;
    let load = Load::on(engine_on(&[&primary, &standby]));
    // Another process, which sees commits only by polling. Skipping the frozen host takes longer than a
    // poll's timeout.
    let other = load.e.other_process();
    let changed = other.get(0).changed();
    let faults = async {
        load.wait_for_progress().await;
        primary.freeze(true).unwrap();
        standby.promote();
        load.wait_for_progress().await;
        load.stop.set(true);
    };
    tokio::join!(join_all((0..LANES).map(|lane| load.write(lane))), load.read(), faults);
    eventually("the follower has seen the newest position", async || *changed.borrow() >= load.newest.get())
        .await;
    assert_eq!(counter_value(other.get(0)).await, load.acknowledged.get());
    primary.freeze(false).unwrap();
}

#[tokio::test]
async fn calls_meet_deadlines_while_trying_unresponsive_hosts() {
    needs!(POSTGRES);
    let mut server = Cluster::start_new(&[]).await.unwrap();
    let e = Engine::on(Some(format!("{}?connect_timeout=180", multi_host_url(&[&server; 2]))), 1);
    server.freeze(true).unwrap();
    let started = e.clock.now();
    let write = async |id| e.shard().write(insert(id), e.clock.now() + Duration::from_millis(100)).await;
    // The writer holds the first write, and the second is queued.
    let (outcomes, found) =
        tokio::join!(async { [write(1).await, write(2).await] }, read(&e, Freshness::Primary));
    let took = e.clock.now().since(started);
    server.freeze(false).unwrap();
    assert!(outcomes.iter().all(|outcome| matches!(outcome, WriteOutcome::Rejected(_))), "{outcomes:?}");
    assert_eq!(found, Err(ReadError::Deadline));
    assert!(took < HANG, "{took:?}");
}
