//! Faults while groups are in flight: an acknowledged write is stored once, a rejected one never, and all in their order.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::Duration;

use seawall_store::{Batch, Epoch, Op, Position, RejectReason, Sql, WriteOutcome};
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::needs;
use seawall_testkit::servers::pgbouncer::PgBouncer;
use seawall_testkit::servers::postgres::{Cluster, USER};
use seawall_testkit::wait::eventually;

use crate::postgres::SyncPair;
use crate::support::{
    Client, Engine, TestClock, batch, conflict, count, increment, is_replay, join_all, op, sleep_ms,
    with_events, with_owner,
};

const CLIENTS: usize = 6;
const NO_ROW: Sql = Sql { name: "no row", text: "SELECT 1 WHERE false" };
const TERMINATE: &str =
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'seawall'";

/// Writes without a key, so that one that is applied twice shows.
struct Load {
    engine: Engine,
    /// In the order of submission; `None` until it has returned.
    outcomes: RefCell<Vec<Option<WriteOutcome>>>,
    next_conflicts: Cell<bool>,
}

impl Load {
    async fn new(hosts: &[SocketAddr]) -> Load {
        let hosts = Vec::from_iter(hosts.iter().map(SocketAddr::to_string)).join(",");
        let engine = Engine::on(Some(format!("postgres://{USER}@{hosts}/postgres?connect_timeout=60")), 1);
        assert_eq!(engine.shard().claim("guild").await, Ok(Epoch(1)));
        Load { engine, outcomes: RefCell::default(), next_conflicts: Cell::new(false) }
    }

    /// Writes from before `faults` begin until they have ended.
    async fn during(&self, faults: impl Future<Output = ()>) {
        let has_ended = &Cell::new(false);
        let client = |index: usize| async move {
            while !has_ended.get() {
                sleep_ms(4 * index as u64).await;
                self.write().await;
            }
        };
        let inject = async {
            self.until_writes_commit().await;
            faults.await;
            has_ended.set(true);
        };
        tokio::join!(join_all((0..CLIENTS).map(client)), inject);
    }

    async fn write(&self) {
        let number = self.submitted();
        self.outcomes.borrow_mut().push(None);
        let check = if self.next_conflicts.take() { Op::one(&NO_ROW, vec![]) } else { op(&NO_ROW, vec![]) };
        let write = with_events(batch(vec![count(), check]), &[&number.to_string()]);

        let outcome = self.engine.write_within(with_owner(write, Epoch(1)), 2000).await;
        self.outcomes.borrow_mut()[number] = Some(outcome);
    }

    fn submitted(&self) -> usize {
        self.outcomes.borrow().len()
    }

    fn count_since(&self, first: usize, is_counted: impl Fn(&WriteOutcome) -> bool) -> usize {
        self.outcomes.borrow()[first..].iter().flatten().filter(|outcome| is_counted(outcome)).count()
    }

    async fn until_writes_commit(&self) {
        let first = self.submitted();
        eventually("writes commit", async || self.count_since(first, is_committed) >= 4 * CLIENTS).await;
    }

    /// Returns the position of the last write that is stored.
    async fn verify(&self) -> Position {
        // After this, no earlier write can commit.
        self.engine.commit(batch(Vec::new())).await;
        let events = self.engine.events(Position(0)).await;
        assert_eq!(self.engine.counter().await, events.len() as i64);
        let numbers = Vec::from_iter(events.iter().map(|(_, topic)| topic.parse::<usize>().unwrap()));
        assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");

        for (number, outcome) in self.outcomes.borrow().iter().enumerate() {
            let stored = numbers.binary_search(&number).ok().map(|index| events[index].0);
            match outcome.as_ref().unwrap() {
                WriteOutcome::Committed { at, .. } => assert_eq!(stored, Some(*at), "write {number}"),
                WriteOutcome::Rejected(reason) => assert_eq!(stored, None, "write {number}: {reason:?}"),
                WriteOutcome::Unknown => {}
            }
        }
        events.last().unwrap().0
    }
}

fn is_committed(outcome: &WriteOutcome) -> bool {
    matches!(outcome, WriteOutcome::Committed { .. })
}

async fn proxy_to(server: SocketAddr) -> Proxy {
    Proxy::start(server, 1, TestClock::new()).await.unwrap()
}

/// Replaces all faults with a round trip that is long enough for groups to overlap.
fn delay(proxy: &Proxy) {
    proxy.clear_all();
    for stream in [Stream::Up, Stream::Down] {
        proxy.set(stream, Toxic::Latency { delay: Duration::from_millis(10), jitter: Duration::ZERO });
    }
}

async fn survive_faults(server: &Cluster, entry: SocketAddr) {
    let admin = Client::new(&server.url());
    let proxy = proxy_to(entry).await;
    let load = Load::new(&[proxy.address()]).await;
    delay(&proxy);

    let faults = async {
        load.next_conflicts.set(true);
        load.until_writes_commit().await;
        admin.run(TERMINATE).unwrap();
        load.until_writes_commit().await;

        let reset = Toxic::ResetPeer { after: Duration::ZERO };
        for (stream, toxic, millis) in [(Stream::Down, reset, 5), (Stream::Up, Toxic::Cut, 2200)] {
            proxy.set(stream, toxic);
            sleep_ms(millis).await;
            delay(&proxy);
            load.until_writes_commit().await;
        }
    };
    load.during(faults).await;
    load.verify().await;
    assert!(load.count_since(0, |outcome| *outcome == conflict(1)) <= 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_are_true_through_a_conflict_lost_connections_and_silence() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    survive_faults(&server, server.address()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_are_true_when_faults_meet_conflicts() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    let admin = Client::new(&server.url());
    let proxy = proxy_to(server.address()).await;
    let load = Load::new(&[proxy.address()]).await;
    delay(&proxy);

    // The faults come at different times after a conflict, to meet both attempts of its group.
    let faults = async {
        for round in 0..8 {
            load.next_conflicts.set(true);
            sleep_ms(20 + 5 * round).await;
            if round % 2 == 0 {
                admin.run(TERMINATE).unwrap();
            } else {
                proxy.set(Stream::Down, Toxic::ResetPeer { after: Duration::ZERO });
                sleep_ms(5).await;
                delay(&proxy);
            }
            load.until_writes_commit().await;
        }
    };
    load.during(faults).await;
    load.verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_are_true_through_a_pooler() {
    needs!(PGBOUNCER);
    let server = Cluster::start_new(&[]).await.unwrap();
    let pooler = PgBouncer::start(&server, &["server_login_retry = 0"]).await.unwrap();
    let url = pooler.url("");
    let address = url.trim_end_matches('/').rsplit('@').next().unwrap();
    survive_faults(&server, address.parse().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn former_owner_commits_nothing_after_a_takeover() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    let proxy = proxy_to(server.address()).await;
    let load = Load::new(&[proxy.address()]).await;
    let successor = Engine::on(Some(server.url()), 1);
    delay(&proxy);

    let mut taken_at = Position(0);
    let takeover = async {
        assert_eq!(successor.shard().claim("guild").await, Ok(Epoch(2)));
        taken_at = successor.commit(batch(Vec::new())).await;
        let fenced = WriteOutcome::Rejected(RejectReason::Fenced { current: Epoch(2) });
        eventually("writes are fenced", async || load.count_since(0, |outcome| *outcome == fenced) > CLIENTS)
            .await;
    };
    load.during(takeover).await;
    assert!(load.verify().await < taken_at);
}

#[tokio::test(flavor = "multi_thread")]
async fn promoted_standby_has_every_acknowledged_write_although_commits_were_cancelled() {
    needs!(POSTGRES);
    for signal in ["cancel", "terminate"] {
        let mut pair = SyncPair::start().await;
        let proxy = proxy_to(pair.primary.address()).await;
        let load = Load::new(&[proxy.address()]).await;
        let admin = Client::new(&pair.primary.url());
        delay(&proxy);

        let stop_waiting = format!(
            "SELECT count(pg_{signal}_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        );
        let faults = async {
            pair.standby.crash().await.unwrap();
            for _ in 0..CLIENTS {
                eventually("a commit waits", async || admin.number(&stop_waiting) > Some(0)).await;
            }
            pair.primary.crash().await.unwrap();
        };
        load.during(faults).await;

        pair.standby.start().await.unwrap();
        pair.standby.promote();
        let stored = pair.standby.psql(b"SELECT topic FROM test_0.sw_log").unwrap();
        for (number, outcome) in load.outcomes.take().iter().flatten().enumerate() {
            let is_stored = stored.lines().any(|line| line.trim() == number.to_string());
            assert!(is_stored || !is_committed(outcome), "{signal}: write {number} is lost");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_are_true_through_a_switchover() {
    needs!(POSTGRES);
    let mut pair = SyncPair::start().await;
    let proxy = proxy_to(pair.primary.address()).await;
    let load = Load::new(&[proxy.address(), pair.standby.address()]).await;
    delay(&proxy);

    let switchover = async {
        pair.primary.stop().await.unwrap();
        pair.standby.promote();
        load.until_writes_commit().await;
    };
    load.during(switchover).await;
    load.verify().await;
}

#[tokio::test]
async fn failed_checks_put_no_values_into_the_servers_log() {
    needs!(POSTGRES);
    const ECHO: Sql = Sql { name: "echo", text: "SELECT $1" };
    let server = Cluster::start_new(&["logging_collector=on"]).await.unwrap();
    let e = Engine::on(Some(server.url()), 1);
    let key = u64::from_le_bytes([0xab; 8]);
    e.commit(increment(key)).await;

    assert!(is_replay(&e.write(increment(key)).await));
    let ops = vec![op(&ECHO, vec!["private".into()]), Op::one(&NO_ROW, Vec::new())];
    assert_eq!(e.write(Batch { ops, ..increment(1) }).await, conflict(1));

    Client::new(&server.url()).run("SELECT last_entry").unwrap_err();
    let read_log = || server.psql(b"SELECT pg_read_file(pg_current_logfile())").unwrap();
    eventually("the log is complete", async || read_log().contains("last_entry")).await;
    let log = read_log();
    // The second is the first in hexadecimal.
    assert!(!["private", "70726976617465", "abababab"].iter().any(|value| log.contains(value)), "{log}");
}
