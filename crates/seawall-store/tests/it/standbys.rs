//! Reads that a standby may answer, and what happens when it cannot.

use std::cell::Cell;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use seawall_policy::Clock;
use seawall_store::{Freshness, Position, ReadError, Sql, Why, Written, limits};
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;

use crate::postgres::{Pair, once, together};
use crate::support::{COUNTED, Client, Engine, ITEMS, all, at, counted, insert};

/// A primary, a standby that no commit waits for, and a shard on both with one item.
async fn pair() -> (Cluster, Cluster, Engine) {
    let primary = Cluster::start_new(&["fsync=off"]).await.unwrap();
    let standby = primary.start_standby("s1", &["fsync=off"]).await.unwrap();
    let e = Engine::on(Some(together(&[&primary, &standby])), 1);
    at(&e.write(insert(1)).await);
    let follower = Client::new(&standby.url());
    eventually("the standby has the item", async || {
        follower.number("SELECT count(*) FROM pg_class WHERE relname = 'item'") == Some(1)
            && follower.number("SELECT count(*) FROM test_0.item") == Some(1)
    })
    .await;
    eventually("the standby is asked", async || {
        let before = e.files.metrics().standby_reads.get();
        read(&e, Freshness::Any).await == Ok(1) && e.files.metrics().standby_reads.get() > before
    })
    .await;
    (primary, standby, e)
}

async fn read(e: &Engine, freshness: Freshness) -> Result<usize, ReadError> {
    e.shard().read(freshness, &ITEMS, vec![]).await.map(|found| found.rows.len())
}

#[tokio::test]
async fn no_read_is_older_than_it_may_be_and_what_may_be_is_read_from_a_standby() {
    let (_primary, standby, e) = pair().await;
    // Whoever looks at the primary knows how far the standby is behind.
    let _changed = e.shard().changed();
    eventually("it is known how far it is behind", async || {
        let before = e.files.metrics().standby_reads.get();
        read(&e, Freshness::Within(Duration::from_secs(3600))).await == Ok(1)
            && e.files.metrics().standby_reads.get() > before
    })
    .await;
    Client::new(&standby.url()).run("SELECT pg_wal_replay_pause()").unwrap();
    let old = at(&e.write(insert(2)).await);
    tokio::time::sleep(Duration::from_millis(300)).await;

    let before = e.files.metrics().standby_reads.get();
    // On a busy machine it may be late, and is left alone for a moment.
    for freshness in [Freshness::Any, Freshness::Within(Duration::from_secs(3600))] {
        eventually("the standby answers", async || read(&e, freshness).await == Ok(1)).await;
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
    assert!(lags_up_to(&e, "+Inf") >= lags_up_to(&e, "0.1") + 2, "both answers were 0.3 s behind at least");
}

/// How often a standby was found to be no more than so many seconds behind.
fn lags_up_to(e: &Engine, seconds: &str) -> u64 {
    e.metric(&format!("seawall_store_standby_lag_seconds_bucket{{le=\"{seconds}\"}}")) as u64
}

#[tokio::test]
async fn the_nearest_standby_is_asked_wherever_the_url_names_it() {
    const WHO: Sql = Sql { name: "who answers", text: "SELECT current_setting('cluster_name')" };
    let primary = Cluster::start_new(&["fsync=off"]).await.unwrap();
    // A second until it lets anybody in, which is still in time.
    let far = primary.start_standby("s1", &["fsync=off", "pre_auth_delay=1"]).await.unwrap();
    let near = primary.start_standby("s2", &["fsync=off", "cluster_name=near"]).await.unwrap();
    let e = Engine::on(Some(together(&[&primary, &far, &near])), 1);
    eventually("the near one answers", async || {
        e.shard().read(Freshness::Any, &WHO, vec![]).await.unwrap().rows[0].text(0) == Ok("near")
    })
    .await;
}

/// Our connections that have read: one that is only being tried does not count.
const OURS: &str = "FROM pg_stat_activity WHERE application_name = 'seawall' AND query = 'COMMIT'";

/// Asks and asks until each reader has a connection to the standby, other than that of the process `but`.
async fn until_all_are_connected(e: &Engine, standby: &Client, but: i64) {
    let count = format!("SELECT count(*) {OURS} AND pid <> {but}");
    eventually("all are connected", async || {
        all((0..4).map(|_| read(e, Freshness::Any))).await;
        standby.number(&count) == Some(limits::READERS_STANDBY as i64)
    })
    .await;
}

#[tokio::test]
async fn a_primary_that_is_gone_leaves_what_may_be_older() {
    let (mut primary, _standby, e) = pair().await;
    let known = e.shard().read(Freshness::Primary, &ITEMS, vec![]).await.unwrap().at;
    primary.crash().await.unwrap();
    assert_eq!(read(&e, Freshness::Any).await, Ok(1));
    assert_eq!(read(&e, Freshness::AtLeast(known)).await, Ok(1));
    assert!(read(&e, Freshness::Primary).await.is_err());
}

#[tokio::test]
async fn a_lost_connection_to_a_standby_is_made_anew_while_questions_keep_coming() {
    let (_primary, standby, e) = pair().await;
    let admin = Client::new(&standby.url());
    until_all_are_connected(&e, &admin, 0).await;
    let lost = admin.number(&format!("SELECT min(pid)::int8 {OURS}")).unwrap();
    // One that is merely closed is replaced on the spot. One that is silent is left alone for a while.
    let pid = Pid::from_raw(lost as i32).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    let _thawed = Thawed(pid);
    until_all_are_connected(&e, &admin, lost).await;
}

#[tokio::test]
async fn a_reader_without_a_standby_leaves_questions_to_one_that_has_one() {
    let (mut primary, standby, e) = pair().await;
    let admin = Client::new(&standby.url());
    until_all_are_connected(&e, &admin, 0).await;
    let lost = admin.number(&format!("SELECT min(pid)::int8 {OURS}")).unwrap();
    primary.crash().await.unwrap();
    let pid = Pid::from_raw(lost as i32).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    let _thawed = Thawed(pid);
    eventually("a reader has given up its connection", async || read(&e, Freshness::Any).await.is_err())
        .await;
    for _ in 0..20 {
        assert_eq!(read(&e, Freshness::Any).await, Ok(1));
    }
}

/// Lets a process go on when the test ends, or its server would not.
struct Thawed(Pid);

impl Drop for Thawed {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::CONT);
    }
}

#[tokio::test]
async fn a_frozen_standby_costs_nobody_more_than_a_moment() {
    let (_primary, mut standby, e) = pair().await;
    assert_eq!(read(&e, Freshness::Any).await, Ok(1));
    standby.freeze(true).unwrap();
    let begun = e.clock.now();
    // Longer than it takes to connect anew in vain: nobody waits for that.
    while e.clock.now().since(begun) < Duration::from_secs(4) {
        let asked = e.clock.now();
        assert_eq!(read(&e, Freshness::Any).await, Ok(1));
        let took = e.clock.now().since(asked);
        assert!(took < Duration::from_secs(1), "{took:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    standby.freeze(false).unwrap();
    eventually("the standby is asked again", async || {
        let before = e.files.metrics().standby_reads.get();
        read(&e, Freshness::Any).await == Ok(1) && e.files.metrics().standby_reads.get() > before
    })
    .await;
}

/// How long a call may take, and what a busy machine may add to it.
const PATIENCE: Duration = Duration::from_secs(2);
const SLACK: Duration = Duration::from_secs(3);
const LANES: u64 = 8;

/// Counting under load, and what was acknowledged of it.
struct Load {
    e: Engine,
    acknowledged: Cell<i64>,
    newest: Cell<Position>,
    reads: Cell<u32>,
    is_over: Cell<bool>,
}

impl Load {
    fn on(e: Engine) -> Load {
        let (acknowledged, newest, reads, is_over) = Default::default();
        Load { e, acknowledged, newest, reads, is_over }
    }

    /// Counts up with one key after the other, each until it is known to be done.
    async fn write(&self, lane: u64) {
        for key in (lane..).step_by(LANES as usize) {
            if self.is_over.get() {
                return;
            }
            let at = loop {
                let begun = self.e.clock.now();
                let written = self.e.shard().write(once(key), begun + PATIENCE).await;
                let took = self.e.clock.now().since(begun);
                assert!(took < PATIENCE + SLACK, "{took:?}: {written:?}");
                match written {
                    Written::Committed { at, .. } => break at,
                    Written::Unknown | Written::Rejected(Why::Busy | Why::ReadOnly) => {}
                    other => panic!("{other:?}"),
                }
            };
            self.newest.set(at.max(self.newest.get()));
            self.acknowledged.set(self.acknowledged.get() + 1);
        }
    }

    /// Reads what may be a moment old, and what must be as new as the last answer.
    async fn read(&self) {
        const MOMENT: Duration = Duration::from_millis(50);
        while !self.is_over.get() {
            let (known, newest) = (self.acknowledged.get(), self.newest.get());
            let fresh = self.count(Freshness::AtLeast(newest)).await;
            tokio::time::sleep(MOMENT).await;
            for found in [fresh, self.count(Freshness::Within(MOMENT)).await].into_iter().flatten() {
                assert!(found >= known, "{found} of {known}");
                self.reads.set(self.reads.get() + 1);
            }
        }
    }

    async fn count(&self, freshness: Freshness) -> Option<i64> {
        let begun = self.e.clock.now();
        let found = self.e.shard().read(freshness, &COUNTED, vec!["c".into()]).await;
        let took = self.e.clock.now().since(begun);
        assert!(took < limits::READ_TIME_MAX + SLACK, "{took:?}: {found:?}");
        Some(found.ok()?.rows.first().map_or(0, |row| row.int(0).unwrap()))
    }

    /// Until every lane has gone on.
    async fn goes_on(&self) {
        let before = self.acknowledged.get();
        while self.acknowledged.get() < before + 2 * LANES as i64 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

#[tokio::test]
async fn three_servers_fail_in_turns_and_nothing_is_lost_or_doubled_or_older_than_asked() {
    let mut primary = Cluster::start_new(&[]).await.unwrap();
    let mut near = primary.start_standby("s1", &[]).await.unwrap();
    let mut far = primary.start_standby("s2", &[]).await.unwrap();
    let admin = Client::new(&primary.url());
    admin.run("ALTER SYSTEM SET synchronous_standby_names = 's1'").unwrap();
    admin.run("SELECT pg_reload_conf()").unwrap();
    let e = Engine::on(Some(together(&[&primary, &near, &far])), 1);
    let _changed = e.shard().changed();
    let load = Load::on(e);
    let a_while = || tokio::time::sleep(Duration::from_millis(500));
    let harm = async {
        load.goes_on().await;
        far.freeze(true).unwrap();
        load.goes_on().await;
        far.freeze(false).unwrap();
        primary.freeze(true).unwrap();
        a_while().await;
        primary.freeze(false).unwrap();
        load.goes_on().await;
        near.freeze(true).unwrap();
        a_while().await;
        near.freeze(false).unwrap();
        load.goes_on().await;
        near.crash().await.unwrap();
        a_while().await;
        near.start().await.unwrap();
        load.goes_on().await;
        far.crash().await.unwrap();
        load.goes_on().await;
        far.start().await.unwrap();
        primary.crash().await.unwrap();
        a_while().await;
        Client::new(&near.url()).run("SELECT pg_promote()").unwrap();
        load.goes_on().await;
        load.is_over.set(true);
    };
    tokio::join!(all((0..LANES).map(|lane| load.write(lane))), load.read(), harm);
    assert_eq!(counted(load.e.shard(), "c").await, load.acknowledged.get());
    assert!(load.reads.get() > 20, "{} reads", load.reads.get());
}

#[tokio::test]
async fn a_primary_that_stays_frozen_is_replaced_for_writers_readers_and_followers() {
    let Pair { mut primary, standby, .. } = Pair::start().await;
    let load = Load::on(Engine::on(Some(together(&[&primary, &standby])), 1));
    // Another process, which hears of commits only by looking. Passing the frozen host takes longer than a look may.
    let other = load.e.elsewhere();
    let changed = other.get(0).changed();
    let harm = async {
        load.goes_on().await;
        primary.freeze(true).unwrap();
        Client::new(&standby.url()).run("SELECT pg_promote()").unwrap();
        load.goes_on().await;
        load.is_over.set(true);
    };
    tokio::join!(all((0..LANES).map(|lane| load.write(lane))), load.read(), harm);
    eventually("the follower has heard", async || *changed.borrow() >= load.newest.get()).await;
    assert_eq!(counted(other.get(0), "c").await, load.acknowledged.get());
    primary.freeze(false).unwrap();
}

#[tokio::test]
async fn calls_end_by_their_deadlines_while_silent_hosts_are_tried() {
    let mut server = Cluster::start_new(&["fsync=off"]).await.unwrap();
    // Trying all of them takes a minute.
    let e = Engine::on(Some(together(&[&server; 30])), 1);
    server.freeze(true).unwrap();
    let begun = e.clock.now();
    let write = async |id| e.shard().write(insert(id), e.clock.now() + Duration::from_millis(100)).await;
    // The first is in the writer's hand, the second in the queue.
    let (written, found) =
        tokio::join!(async { [write(1).await, write(2).await] }, read(&e, Freshness::Primary));
    let took = e.clock.now().since(begun);
    server.freeze(false).unwrap();
    assert!(written.iter().all(|written| matches!(written, Written::Rejected(_))), "{written:?}");
    assert_eq!(found, Err(ReadError::Deadline));
    assert!(took < 10 * limits::READ_TIME_MAX, "{took:?}");
}
