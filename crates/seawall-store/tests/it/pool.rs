//! The connection pool and the monitor: the budget, idle load, other processes' changes, restarts, and hosts
//! that go silent. Most run both directly and through PgBouncer.

use std::collections::HashSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::{Failpoints, Freshness, Position, ReadError, Shard, ShardSet, Sql, limits};
use seawall_testkit::needs;
use seawall_testkit::servers::pgbouncer::PgBouncer;
use seawall_testkit::servers::postgres::{Cluster, USER};
use seawall_testkit::wait::{HANG, eventually};
use tokio::time::timeout;

use crate::postgres::start_engine;
use crate::support::{
    Client, Engine, ITEMS, TABLES, TestClock, batch, committed_at, files_on, increment, insert, items,
    join_all, op, sleep_ms, with_events,
};

const OURS: &str = "FROM pg_stat_activity WHERE application_name = 'seawall'";

/// A server, PgBouncer in front of it, and a URL for each. The databases differ.
async fn both_ways() -> (Cluster, PgBouncer, [(&'static str, String); 2]) {
    let server = Cluster::start_new(&[]).await.unwrap();
    let pooler = PgBouncer::start(&server, &["server_login_retry = 0"]).await.unwrap();
    let urls = [("direct", crate::postgres::database(&server, "direct")), ("pooled", pooler.url("pooled"))];
    crate::postgres::database(&server, "pooled");
    (server, pooler, urls)
}

fn admin(server: &Cluster, database: &str) -> Client {
    Client::new(&server.url().replace("/postgres", &format!("/{database}")))
}

async fn until_count(admin: &Client, what: &str, from: &str, is_reached: impl Fn(i64) -> bool) {
    eventually(what, async || is_reached(admin.number(&format!("SELECT count(*) {from}")).unwrap())).await;
}

/// Commits an empty batch to any shard.
async fn touch(shard: &Shard, clock: &TestClock) -> Position {
    let batch = seawall_store::Batch { hk: shard.hk_min(), ..batch(vec![]) };
    committed_at(&shard.write(batch, clock.now() + HANG).await)
}

#[tokio::test]
async fn busy_set_stays_within_the_budget_and_starves_no_one() {
    needs!(POSTGRES);
    const BUDGET: usize = 8;
    const BLOCKED: Sql = Sql { name: "blocked", text: "SELECT pg_advisory_xact_lock_shared(1)::text" };
    let server = Cluster::start_new(&[]).await.unwrap();
    let (data, clock, admin) = (tempfile::tempdir().unwrap(), TestClock::new(), Client::new(&server.url()));
    let files = files_on(Some(&server.url()), data.path(), &clock, Failpoints::default());
    let files = files.with_connections_max(BUDGET);
    let [busy, other] = [("busy", 8), ("other", 1)].map(|(set, n)| files.open(set, n, TABLES).unwrap());
    admin.run("SELECT pg_advisory_lock(1)").unwrap();
    let read_forever = async |shard: &Shard| loop {
        drop(shard.read(Freshness::Primary, &BLOCKED, vec![]).await);
    };
    let write_forever = async |shard: &Shard| loop {
        let batch = seawall_store::Batch { hk: shard.hk_min(), ..batch(vec![op(&BLOCKED, vec![])]) };
        drop(shard.write(batch, clock.now() + HANG).await);
    };
    let waiting = format!("{OURS} AND wait_event = 'advisory'");
    let check = async {
        // Of six pooled connections, three are kept for the other classes.
        until_count(&admin, "reads hold their share", &waiting, |n| n == 3).await;
        touch(busy.get(0), &clock).await;
        let others = async {
            until_count(&admin, "writes hold their share", &waiting, |n| n == 4).await;
            for id in 0..20 {
                committed_at(&other.get(0).write(insert(id), clock.now() + HANG).await);
                assert_eq!(items(other.get(0)).await.len() as i64, id + 1);
            }
            // A backend may outlive its connection by a moment.
            until_count(&admin, "the budget holds", OURS, |n| n <= BUDGET as i64).await;
        };
        tokio::select! { _ = join_all(busy.iter().map(write_forever)) => {}, () = others => {} }
    };
    tokio::select! { _ = join_all(busy.iter().map(read_forever)) => {}, () = check => {} }
    admin.run("SELECT pg_advisory_unlock(1)").unwrap();
    eventually("idle connections are closed", async || {
        clock.advance(limits::CONNECTION_IDLE_MAX);
        admin.number(&format!("SELECT count(*) {OURS}")) == Some(0)
    })
    .await;
}

/// Follows every shard as the systems do, but ten times as often.
async fn follow_all(set: &ShardSet) {
    let follow = async |shard: &Shard| {
        let _changed = shard.changed();
        loop {
            drop(shard.changes(Position(0), 10).await);
            sleep_ms(100).await;
        }
    };
    join_all(set.iter().map(follow)).await;
}

#[tokio::test]
async fn idle_load_is_small_with_many_shards() {
    needs!(PGBOUNCER);
    const WINDOW: Duration = Duration::from_secs(3);
    let (server, _pooler, urls) = both_ways().await;
    // In a database of its own, so that its queries are not counted.
    let admin = Client::new(&server.url());
    let engines = urls.map(|(database, url)| (database, Engine::on(Some(url), 16)));
    let measure = async |(database, e): &(&str, Engine)| {
        join_all(e.set.iter().map(|shard| touch(shard, &e.clock))).await;
        let total =
            format!("SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = '{database}'");
        // Backends report late, so the first windows still count the start.
        let is_quiet = async || {
            let (before, started) = (admin.number(&total).unwrap(), e.clock.now());
            tokio::time::sleep(WINDOW).await;
            let count = admin.number(&total).unwrap() - before;
            count > 0 && count as f64 <= 5.0 * e.clock.now().since(started).as_secs_f64()
        };
        tokio::select! { () = follow_all(&e.set) => {}, () = eventually("the database is quiet", is_quiet) => {} }
    };
    join_all(engines.iter().map(measure)).await;
    let direct = format!("{OURS} AND datname = 'direct'");
    until_count(&admin, "few connections remain", &direct, |n| n <= limits::IDLE_CONNECTIONS_KEPT as i64 + 1)
        .await;
}

#[tokio::test]
async fn events_are_announced_and_unannounced_ones_are_found() {
    needs!(PGBOUNCER);
    let (server, _pooler, urls) = both_ways().await;
    for (database, url) in urls {
        let (e, admin) = (Engine::on(Some(url), 1), admin(&server, database));
        let mut changed = e.shard().changed();
        let mut listener = RawSession::connect(&server, database);
        listener.send(b'Q', b"LISTEN seawall_changes\0");
        listener.read_until(b'Z');
        let other = e.other_process();
        let at = committed_at(&other.get(0).write(with_events(insert(1), &["new"]), e.deadline()).await);
        listener.read_until(b'A');
        timeout(HANG, changed.wait_for(|newest| *newest >= at)).await.unwrap().unwrap();
        // As the released version writes: without a notification.
        let old = "UPDATE test_0.sw_shard SET seq = seq + 1;
                   INSERT INTO test_0.sw_log SELECT seq, 0, 9e15, 'old', '', '' FROM test_0.sw_shard";
        admin.run(old).unwrap();
        timeout(HANG, changed.wait_for(|newest| *newest > at)).await.unwrap().unwrap();
        let topics: Vec<String> = e.events(Position(0)).await.into_iter().map(|(_, topic)| topic).collect();
        assert_eq!(topics, ["new", "old"], "{database}");
        assert_eq!(e.events(at).await.len(), 1, "{database}");
    }
}

#[tokio::test]
async fn missing_shard_does_not_hide_changes_of_the_others() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    let (e, admin) = (Engine::on(Some(server.url()), 2), Client::new(&server.url()));
    let [mut first, mut second] = [0, 1].map(|index| e.set.get(index).changed());
    admin.run("ALTER TABLE test_1.sw_shard RENAME TO moved_sw_shard").unwrap();
    admin.run("UPDATE test_0.sw_shard SET seq = 7; UPDATE test_1.moved_sw_shard SET seq = 7").unwrap();
    timeout(HANG, first.wait_for(|newest| newest.0 == 7)).await.unwrap().unwrap();
    eventually("its followers see the error", async || e.set.get(1).changes(Position(0), 1).await.is_err())
        .await;
    admin.run("ALTER TABLE test_1.moved_sw_shard RENAME TO sw_shard").unwrap();
    timeout(HANG, second.wait_for(|newest| newest.0 == 7)).await.unwrap().unwrap();
}

#[tokio::test]
async fn no_call_fails_after_a_restart_and_changes_resume() {
    needs!(POSTGRES);
    let (mut server, e) = start_engine().await;
    let other = e.other_process();
    let mut changed = other.get(0).changed();
    for round in 0..2 {
        // Fills the pool with connections that the crash breaks.
        join_all((0..50).map(|_| e.items())).await;
        server.crash().await.unwrap();
        eventually("followers see the outage", async || other.get(0).changes(Position(9), 1).await.is_err())
            .await;
        server.start().await.unwrap();
        join_all((0..50).map(|_| e.items())).await;
        let at = e.commit(increment(round)).await;
        timeout(HANG, changed.wait_for(|newest| *newest >= at)).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn calls_recover_from_a_restart_behind_the_pooler() {
    needs!(PGBOUNCER);
    let (mut server, _pooler, [_, (_, url)]) = both_ways().await;
    let e = Engine::on(Some(url), 1);
    e.commit(insert(1)).await;
    server.crash().await.unwrap();
    server.start().await.unwrap();
    e.commit(insert(2)).await;
    assert_eq!(e.items().await, [1, 2]);
}

#[tokio::test]
async fn lock_timeouts_cost_no_connection() {
    needs!(POSTGRES);
    const BACKEND: Sql = Sql { name: "backend", text: "SELECT pg_backend_pid()::int8" };
    let server = Cluster::start_new(&[]).await.unwrap();
    let data = tempfile::tempdir().unwrap();
    let clock = TestClock::with_speed(0);
    let files = files_on(Some(&server.url()), data.path(), &clock, Failpoints::default());
    let set = files.open("test", 1, TABLES).unwrap();
    let backend = async || {
        let outcome =
            set.get(0).write_repeatable(batch(vec![op(&BACKEND, vec![])]), clock.now() + HANG).await;
        crate::support::rows(outcome)
    };
    let before = backend().await;
    let admin = Client::new(&server.url());
    let holder = Client::new(&server.url());
    holder.run("BEGIN; SELECT FROM test_0.sw_shard FOR UPDATE").unwrap();

    // The first three attempts take one round trip, and the later ones are ordinary transactions.
    let release = async {
        let started = "(extract(epoch FROM xact_start) * 1000)::int8";
        let mut attempts = HashSet::new();
        eventually("the fifth attempt waits", async || {
            attempts
                .extend(admin.number(&format!("SELECT max({started}) {OURS} AND wait_event_type = 'Lock'")));
            attempts.len() == 5
        })
        .await;
        holder.run("ROLLBACK").unwrap();
    };
    assert_eq!(tokio::join!(backend(), release).0, before);
}

#[tokio::test]
async fn write_still_takes_one_round_trip_after_a_lock_timeout() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    let data = tempfile::tempdir().unwrap();
    let clock = TestClock::with_speed(0);
    let files = files_on(Some(&server.url()), data.path(), &clock, Failpoints::default());
    let set = files.open("test", 1, TABLES).unwrap();
    let write = async |item| committed_at(&set.get(0).write(insert(item), clock.now() + HANG).await);
    write(1).await;
    let (admin, holder) = (Client::new(&server.url()), Client::new(&server.url()));
    holder.run("BEGIN; SELECT FROM test_0.sw_shard FOR UPDATE").unwrap();

    let release = async {
        let started = "(extract(epoch FROM xact_start) * 1000)::int8";
        let one_trip = format!(
            "SELECT max({started}) {OURS} AND wait_event_type = 'Lock' AND query LIKE 'WITH locked%'"
        );
        let mut attempts = HashSet::new();
        eventually("a second attempt waits with its COMMIT sent", async || {
            attempts.extend(admin.number(&one_trip));
            attempts.len() == 2
        })
        .await;
        holder.run("ROLLBACK").unwrap();
    };
    assert_eq!(tokio::join!(write(2), release).0.0, 2);
}

#[tokio::test]
async fn silent_server_fails_reads_and_change_streams() {
    needs!(POSTGRES);
    let (mut server, e) = start_engine().await;
    let mut changed = e.shard().changed();
    let at = committed_at(&e.other_process().get(0).write(insert(1), e.deadline()).await);
    timeout(HANG, changed.wait_for(|newest| *newest >= at)).await.unwrap().unwrap();
    server.freeze(true).unwrap();
    eventually("followers see the silence", async || e.shard().changes(at, 1).await.is_err()).await;
    let read = e.shard().read(Freshness::Primary, &ITEMS, vec![]).await;
    server.freeze(false).unwrap();
    assert!(matches!(read, Err(ReadError::Deadline | ReadError::Engine(_))), "{read:?}");
}

#[tokio::test]
async fn every_transaction_has_a_short_idle_timeout_a_durable_commit_and_no_jit() {
    needs!(PGBOUNCER);
    const SHOW: Sql = Sql {
        name: "settings",
        text: "SELECT current_setting('idle_in_transaction_session_timeout'), current_setting('synchronous_commit'),
                      current_setting('jit')",
    };
    let (server, _pooler, urls) = both_ways().await;
    for (database, url) in urls {
        Client::new(&server.url())
            .run(&format!("ALTER DATABASE {database} SET synchronous_commit = off"))
            .unwrap();
        let e = Engine::on(Some(url), 1);
        let shown = crate::support::rows(e.write(batch(vec![op(&SHOW, vec![])])).await);
        assert_eq!((shown[0][0].text(0), shown[0][0].text(1)), (Ok("2s"), Ok("on")), "{database}");
        assert_eq!(shown[0][0].text(2), Ok("off"), "{database}");
    }
}

#[tokio::test]
async fn writer_that_stops_within_a_statement_loses_its_lock() {
    needs!(PGBOUNCER);
    let (server, _pooler, urls) = both_ways().await;
    for (database, url) in urls {
        let e = Engine::on(Some(url), 1);
        let mut silent = RawSession::connect(&server, database);
        let lock =
            "SET idle_in_transaction_session_timeout = 2000; BEGIN; UPDATE test_0.sw_shard SET seq = 99;\0";
        silent.send(b'Q', lock.as_bytes());
        silent.read_until(b'Z');
        // After a Parse without its Sync, no timeout of the server ends the transaction.
        silent.send(b'P', b"\0SELECT 1\0\0\0");
        assert_eq!(e.commit(insert(1)).await, Position(1), "{database}");
    }
}

#[tokio::test]
async fn lock_of_another_application_is_awaited() {
    needs!(POSTGRES);
    let (server, e) = start_engine().await;
    let operator = Client::new(&server.url());
    operator.run("BEGIN; UPDATE test_0.sw_shard SET seq = 41").unwrap();
    let long = 2 * limits::TRANSACTION_IDLE_MAX.as_millis() as u64;
    drop(e.write_within(batch(vec![]), long).await);
    operator.run("COMMIT").unwrap();
    assert!(e.commit(insert(1)).await >= Position(42));
}

/// A connection with our application name, on which a test sends single protocol messages.
struct RawSession(TcpStream);

impl RawSession {
    fn connect(server: &Cluster, database: &str) -> RawSession {
        let mut session = RawSession(TcpStream::connect(server.address()).unwrap());
        session.0.set_read_timeout(Some(HANG)).unwrap();
        let startup = format!("\0\x03\0\0user\0{USER}\0database\0{database}\0application_name\0seawall\0\0");
        session.send_body(startup.as_bytes());
        session.read_until(b'Z');
        session
    }

    fn send(&mut self, kind: u8, body: &[u8]) {
        self.0.write_all(&[kind]).unwrap();
        self.send_body(body);
    }

    fn send_body(&mut self, body: &[u8]) {
        self.0.write_all(&[&(body.len() as u32 + 4).to_be_bytes(), body].concat()).unwrap();
    }

    fn read_until(&mut self, kind: u8) {
        loop {
            let mut head = [0; 5];
            self.0.read_exact(&mut head).unwrap();
            let [found, length @ ..] = head;
            let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
            self.0.read_exact(&mut body).unwrap();
            assert_ne!(found, b'E', "{}", String::from_utf8_lossy(&body));
            if found == kind {
                return;
            }
        }
    }
}
