//! The PostgreSQL engine: the shared suites, and failures specific to a server.

use std::cell::Cell;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use seawall_policy::Clock;
use seawall_store::{Failpoints, Files, Migration, OpenError, Server, WriteOutcome, limits};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually};
use tokio::time::timeout;

use crate::support::{
    BROKEN, BUSY, Client, Engine, READ_ONLY, TABLES, TestClock, WriteLock, batch, block_on, committed_at,
    conflict, increment, insert, is_replay, join_all, no_registry, options, run_cases, runtime, sleep_ms,
    with_key, write_and_wait, write_as_group,
};
use crate::{conformance, grouping, use_cases};

/// A server with fsync off, for tests that need no crash durability.
pub(crate) fn fast_server() -> Cluster {
    block_on(Cluster::start_new(&[])).unwrap()
}

/// A server with fsync off, and an engine on it.
pub(crate) async fn start_engine() -> (Cluster, Engine) {
    let server = Cluster::start_new(&[]).await.unwrap();
    let e = engine_on(&[&server]);
    (server, e)
}

/// An engine with one shard, whose URL lists these servers.
pub(crate) fn engine_on(servers: &[&Cluster]) -> Engine {
    Engine::on(Some(multi_host_url(servers)), 1)
}

/// Creates a database and returns its URL.
pub(crate) fn database(server: &Cluster, name: &str) -> String {
    Client::new(&server.url()).run(&format!("CREATE DATABASE {name}")).unwrap();
    server.url().replace("/postgres", &format!("/{name}"))
}

/// Host and port.
pub(crate) fn address(server: &Cluster) -> String {
    let url = server.url();
    let (_, rest) = url.split_once('@').unwrap();
    rest.split('/').next().unwrap().to_owned()
}

/// A URL that lists several servers.
pub(crate) fn multi_host_url(servers: &[&Cluster]) -> String {
    let addresses: Vec<_> = servers.iter().map(|server| address(server)).collect();
    servers[0].url().replace(&addresses[0], &addresses.join(","))
}

#[test]
fn postgres_passes_conformance_suite() {
    needs!(POSTGRES);
    let server = fast_server();
    let name = |number: usize| database(&server, &format!("case_{number}"));
    run_cases(conformance::CASES, |number| Engine::on(Some(name(number)), 1));
}

#[test]
fn postgres_supports_all_use_cases() {
    needs!(POSTGRES);
    let server = fast_server();
    let name = |number: usize| database(&server, &format!("story_{number}"));
    run_cases(use_cases::USE_CASES, |number| use_cases::Fixture::on(Some(&name(number))));
}

#[test]
fn postgres_groups_match_single_sqlite_writes() {
    needs!(POSTGRES);
    let server = fast_server();
    let name = |number: usize| database(&server, &format!("group_{number}"));
    grouping::assert_groups_match_single_writes(|number| Engine::on(Some(name(number)), 1));
}

/// A primary whose commits wait for a standby.
pub(crate) struct SyncPair {
    pub(crate) primary: Cluster,
    pub(crate) standby: Cluster,
    admin: Client,
}

impl SyncPair {
    pub(crate) async fn start() -> SyncPair {
        let primary = Cluster::start_new(&[]).await.unwrap();
        let standby = primary.start_standby("s1", &[]).await.unwrap();
        let admin = Client::new(&primary.url());
        admin.run("ALTER SYSTEM SET synchronous_standby_names = 's1'").unwrap();
        admin.run("SELECT pg_reload_conf()").unwrap();
        let pair = SyncPair { primary, standby, admin };
        pair.wait_until("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'").await;
        pair
    }

    /// Waits until `query` returns a number above 0.
    async fn wait_until(&self, query: &str) {
        eventually(query, async || self.admin.number(query).is_some_and(|n| n > 0)).await;
    }

    async fn wait_for_blocked_commit(&self) {
        self.wait_until("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
    }

    /// Cancels the commits that wait for the standby, as an operator might.
    async fn cancel_commits(&self) {
        self.wait_for_blocked_commit().await;
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        self.admin.run(cancel).unwrap();
    }
}

#[tokio::test]
async fn cancelled_commit_is_unknown_until_replicated() {
    needs!(POSTGRES);
    let mut pair = SyncPair::start().await;
    let e = engine_on(&[&pair.primary]);
    e.commit(increment(1)).await;
    pair.standby.crash().await.unwrap();
    // The pitfall: the server reports success.
    let other = Client::new(&pair.primary.url());
    let result = other.start("CREATE TABLE unique_to_this_test ()");
    pair.cancel_commits().await;
    assert!(result.recv().unwrap().is_ok());

    let (outcome, ()) = tokio::join!(e.write(increment(2)), async {
        pair.wait_for_blocked_commit().await;
        // A queued write returns at its own deadline, not when the stuck commit ends.
        let queued = e.write_within(increment(3), 50).await;
        assert_eq!(queued, BUSY);
        pair.cancel_commits().await;
    });
    assert_eq!(outcome, WriteOutcome::Unknown);
    // The primary has it now, but a retry must still not report it as durable.
    eventually("the retry starts before its deadline", async || {
        let retried = e.write_within(increment(2), 2000).await;
        // It needs a new connection, and a slow login leads to a rejection.
        assert!(matches!(retried, WriteOutcome::Unknown | BUSY | READ_ONLY), "{retried:?}");
        retried == WriteOutcome::Unknown
    })
    .await;
    pair.standby.start().await.unwrap();
    assert!(is_replay(&e.write(increment(2)).await));
    assert_eq!(e.counter().await, 2);
}

#[tokio::test]
async fn commit_without_standby_returns_at_its_deadline() {
    needs!(POSTGRES);
    let mut pair = SyncPair::start().await;
    let e = engine_on(&[&pair.primary]);
    e.commit(increment(1)).await;
    pair.standby.crash().await.unwrap();
    // The pitfall: no server timeout bounds this wait.
    let other = Client::new(&pair.primary.url());
    other.run("SET statement_timeout = 100").unwrap();
    let result = other.start("CREATE TABLE unique_to_this_test ()");

    let started = e.clock.now();
    // The standby stays down, so only the deadline can end the wait.
    assert_eq!(timeout(HANG, e.write_within(increment(2), 2000)).await, Ok(WriteOutcome::Unknown));
    let took = e.clock.now().since(started);
    assert!(took >= Duration::from_secs(2), "{took:?}");
    assert!(result.try_recv().is_err(), "the server stopped waiting by itself");
    pair.standby.start().await.unwrap();
    assert!(is_replay(&e.write(increment(2)).await));
    assert_eq!(e.counter().await, 2);
}

#[tokio::test]
async fn failed_transaction_is_not_reported_as_committed() {
    needs!(POSTGRES);
    let pair = SyncPair::start().await;
    let e = engine_on(&[&pair.primary]);
    e.commit(insert(1)).await;
    // The pitfall: the server turns the COMMIT into a ROLLBACK, which no driver reports as an error.
    pair.admin.run("BEGIN").unwrap();
    let item = "INSERT INTO test_0.item VALUES (0, 0, '')";
    pair.admin.run(item).unwrap();
    assert!(pair.admin.run(item).is_err());
    assert!(pair.admin.run("COMMIT").is_ok());
    assert_eq!(e.items().await, [1]);

    let conflicting = with_key(insert(1), 7, 7);
    let outcomes = write_as_group(&e, vec![insert(2), conflicting.clone(), insert(3)]).await;
    assert_eq!(outcomes[1], conflict(0));
    committed_at(&outcomes[0]);
    committed_at(&outcomes[2]);
    assert_eq!(e.items().await, [1, 2, 3]);
    assert_eq!(e.write(conflicting).await, conflict(0), "its key was not consumed");
}

#[tokio::test]
async fn retry_after_failover_resolves_unknown_outcome() {
    needs!(POSTGRES);
    let mut pair = SyncPair::start().await;
    let e = engine_on(&[&pair.primary, &pair.standby]);
    e.commit(increment(1)).await;
    pair.standby.crash().await.unwrap();
    let crash = async {
        pair.wait_for_blocked_commit().await;
        pair.primary.crash().await.unwrap();
    };
    let (outcome, ()) = tokio::join!(e.write(increment(2)), crash);
    assert_eq!(outcome, WriteOutcome::Unknown);
    pair.standby.start().await.unwrap();
    // There is no primary yet, so writes wait.
    let promote = async {
        sleep_ms(300).await;
        pair.standby.promote();
    };
    let (outcome, ()) = tokio::join!(e.write(increment(2)), promote);
    assert!(matches!(outcome, WriteOutcome::Committed { again: false, .. }), "{outcome:?}");
    assert!(is_replay(&e.write(increment(1)).await));
    assert_eq!(e.counter().await, 2);
}

/// Retries a write with the same key until it commits.
async fn write_until_committed(e: &Engine, key: u64) {
    loop {
        match e.write(increment(key)).await {
            WriteOutcome::Committed { .. } => return,
            WriteOutcome::Unknown => {}
            other => panic!("{other:?}"),
        }
    }
}

/// Increments concurrently while the server crashes repeatedly. Returns the number of acknowledged increments
/// and the counter's value.
async fn count_through_crashes(failpoints: Failpoints) -> (i64, i64) {
    const LANES: u64 = 8;
    let mut server = Cluster::start_new(&[]).await.unwrap();
    let e = Engine::with(Some(server.url()), 1, failpoints);
    let (acknowledged, stop) = (Cell::new(0), Cell::new(false));
    let lane = async |lane: u64| {
        for key in (lane..).step_by(LANES as usize) {
            if stop.get() {
                return;
            }
            write_until_committed(&e, key).await;
            acknowledged.set(acknowledged.get() + 1);
        }
    };
    let crashes = async {
        for _ in 0..5 {
            // Crash just after a reply, when the next commits are in flight.
            let before = acknowledged.get();
            while acknowledged.get() < before + 2 * LANES as i64 {
                sleep_ms(1).await;
            }
            server.crash().await.unwrap();
            server.start().await.unwrap();
        }
        stop.set(true);
    };
    tokio::join!(join_all((0..LANES).map(lane)), crashes);
    (acknowledged.get(), e.counter().await)
}

#[tokio::test]
async fn acknowledged_writes_survive_server_crashes_exactly_once() {
    needs!(POSTGRES);
    let (acknowledged, counted) = count_through_crashes(Failpoints::default()).await;
    assert_eq!(counted, acknowledged);
}

#[tokio::test]
async fn server_crashes_expose_ack_before_commit() {
    needs!(POSTGRES);
    // A crash has to land within 20 ms of a reply, which a busy machine may miss.
    for _ in 0..5 {
        let (acknowledged, counted) = count_through_crashes(Failpoints { ack_before_commit: true }).await;
        if counted < acknowledged {
            return;
        }
    }
    panic!("no crash between reply and commit lost a write");
}

#[tokio::test]
async fn frozen_server_times_out_and_is_used_again() {
    needs!(POSTGRES);
    let (mut server, e) = start_engine().await;
    e.commit(increment(1)).await;
    // `Busy` means that the writer never took the batch, for example because the freeze caught it in
    // housekeeping. That does not test an open transaction, so repeat the round.
    eventually("the writer takes a batch while the server is frozen", async || {
        server.freeze(true).unwrap();
        let started = e.clock.now();
        let outcome = write_and_wait(e.shard(), increment(2), started + Duration::from_secs(1)).await;
        server.freeze(false).unwrap();
        if outcome == BUSY {
            e.commit(batch(Vec::new())).await;
            return false;
        }
        // The writer gives up at the deadline too. It rejects the write only if it has sent no COMMIT.
        assert!(matches!(outcome, READ_ONLY | WriteOutcome::Unknown), "{outcome:?}");
        let retried = e.write(increment(2)).await;
        assert!(outcome == WriteOutcome::Unknown || !is_replay(&retried));
        true
    })
    .await;
    assert_eq!(e.counter().await, 2);
}

#[tokio::test]
async fn deadline_shorter_than_group_time_is_honoured() {
    needs!(POSTGRES);
    let (mut server, e) = start_engine().await;
    e.commit(increment(1)).await;
    // A round that a stall has delayed is repeated.
    eventually("the caller returns before the writer gives up", async || {
        server.freeze(true).unwrap();
        let started = e.clock.now();
        let outcome = e.write_within(increment(2), 50).await;
        let took = e.clock.now().since(started);
        server.freeze(false).unwrap();
        write_until_committed(&e, 2).await;
        if took >= limits::GROUP_TIME_MIN {
            return false;
        }
        assert!(matches!(outcome, WriteOutcome::Unknown | BUSY), "{outcome:?}");
        true
    })
    .await;
    assert_eq!(e.counter().await, 2);
}

#[tokio::test]
async fn duplicate_batch_times_out_at_its_own_deadline() {
    needs!(POSTGRES);
    let (server, e) = start_engine().await;
    let (other, lock) = (Client::new(&server.url()), WriteLock::new(&e));
    other.run("BEGIN; LOCK TABLE test_0.counter").unwrap();
    let soon = || sleep_ms(50);
    // Both queue behind an empty batch and form one group. The first then waits for the table lock.
    let long_deadline = async {
        soon().await;
        e.write(increment(1)).await
    };
    let short_deadline = async {
        soon().await;
        let duplicate = timeout(limits::STATEMENT_TIME_MAX, e.write_within(increment(1), 300));
        let (outcome, ()) = tokio::join!(duplicate, async {
            soon().await;
            lock.release();
        });
        other.run("ROLLBACK").unwrap();
        outcome
    };
    let (_, long_deadline, short_deadline) =
        tokio::join!(biased; e.write(batch(vec![])), long_deadline, short_deadline);
    assert_eq!(short_deadline, Ok(BUSY));
    committed_at(&long_deadline);
}

/// The error message for opening a set with this URL.
fn open_error(url: &str, password: Option<&str>) -> String {
    let server = match Server::parse(url, password) {
        Ok(server) => server,
        Err(error) => return error.to_string(),
    };
    let data = tempfile::tempdir().unwrap();
    let files = Files::on_servers(options(data.path(), 7), vec![server], no_registry());
    files.open("test", 1, TABLES).map(drop).unwrap_err().to_string()
}

#[test]
fn invalid_url_reports_the_reason() {
    for (url, expected) in [
        ("mysql://x@localhost/x", "use postgres://USER@HOST:PORT/DATABASE"),
        ("postgres://x@localhost/x?sslcrl=list.pem", "sslcrl: not supported"),
        (
            "postgres://x@localhost/x?target_session_attrs=read-only",
            "target_session_attrs can only be read-write",
        ),
    ] {
        let message = open_error(url, None);
        assert!(message.contains(expected), "{message}");
    }
    let url = "postgres://x@db.example:5433,[::1]:5434/x?sslmode=disable";
    let private = Server::parse(url, Some("secret")).unwrap();
    assert_eq!(private.to_string(), "db.example:5433,::1:5434/x");
    assert!(!format!("{private:?}").contains("secret"));
}

#[test]
fn unusable_server_reports_the_fix() {
    needs!(POSTGRES);
    let runtime = runtime();
    let server = fast_server();
    let admin = Client::new(&server.url());
    server
        .set_hba("host all guest all scram-sha-256\nhost all all all trust\nhost replication all all trust\n")
        .unwrap();
    for text in ["SELECT pg_reload_conf()", "CREATE ROLE guest LOGIN PASSWORD 'right'"] {
        admin.run(text).unwrap();
    }
    let standby = runtime.block_on(server.start_standby("s", &[])).unwrap();
    let guest = server.url().replace("bench@", "guest@");
    let address = address(&server);
    for (url, password, expected) in [
        (guest.clone(), Some("wrong"), "it rejected the user or the password"),
        (guest.clone(), None, "it requires a password"),
        (guest, Some("right"), "the user may not create schemas there"),
        (
            server.url().replace("/postgres", "/nowhere"),
            None,
            "it has no such database; create it with createdb",
        ),
        (standby.url(), None, "it is read-only; add the primary to store.url"),
        (server.url().replace(&address, "127.0.0.1:1"), None, "no response; is it running"),
    ] {
        let message = open_error(&url, password);
        assert!(
            message.starts_with("cannot use PostgreSQL at 127.0.0.1:") && message.contains(expected),
            "{message}"
        );
    }
    // The primary is found even if its standby is listed first.
    drop(engine_on(&[&standby, &server]));
}

#[test]
fn restarting_server_is_awaited_then_reported() {
    needs!(POSTGRES);
    const POSTMASTER: &str = "SELECT split_part(pg_read_file('postmaster.pid'), chr(10), 1)::int8";
    let (mut server, clock) = (fast_server(), TestClock::new());
    // After SIGTERM the server accepts no connections and waits for this client.
    let open_client = Client::new(&server.url());
    let postmaster = Pid::from_raw(open_client.number(POSTMASTER).unwrap() as i32).unwrap();
    kill_process(postmaster, Signal::TERM).unwrap();
    let started = clock.now();
    let message = open_error(&server.url(), None);
    assert!(message.contains("it is starting or stopping; try again in a moment"), "{message}");
    assert!(clock.now().since(started) >= limits::OPEN_TIME_MAX);
    block_on(server.crash()).unwrap();
    block_on(server.start()).unwrap();
    drop(engine_on(&[&server]));
}

#[test]
fn foreign_or_newer_schema_is_rejected_and_untouched() {
    needs!(POSTGRES);
    let server = fast_server();
    let admin = Client::new(&server.url());
    let location = format!("schema test_0 of {}/postgres", address(&server));
    let assert_error = |expected: String| assert_eq!(open_error(&server.url(), None), expected);
    admin.run("CREATE SCHEMA test_0; CREATE TABLE test_0.diary (day TEXT)").unwrap();
    assert_error(format!("{location} has tables but is not a Seawall database; move it away"));
    admin.run("DROP TABLE test_0.diary").unwrap();
    let e = engine_on(&[&server]);
    for _ in 0..2 {
        let error = e.open(Some(&server.url()), BROKEN).map(drop).unwrap_err();
        assert!(matches!(error, OpenError::Migration { version: 2, .. }), "{error}");
    }
    let advice = "start the newer build, or restore a backup from before the upgrade";
    admin.run("UPDATE test_0.sw_meta SET value = '7' WHERE name = 'schema'").unwrap();
    assert_error(format!("{location} has schema 7, this build supports up to 1; {advice}"));
    admin.run("UPDATE test_0.sw_meta SET value = '3' WHERE name = 'format'").unwrap();
    assert_error(format!("{location} has format 3, this build supports up to 2; {advice}"));
}

#[tokio::test]
async fn migration_runs_once_while_older_build_keeps_writing() {
    needs!(POSTGRES);
    const NEXT: &[Migration] = &[
        TABLES[0],
        Migration { version: 2, sql: "ALTER TABLE item ADD COLUMN size BIGINT; UPDATE item SET size = 7" },
    ];
    let (server, e) = start_engine().await;
    e.commit(insert(1)).await;
    for id in [2, 3] {
        let newer = e.open(Some(&server.url()), NEXT).unwrap();
        committed_at(&newer.get(0).write(insert(id), e.deadline()).await);
    }
    e.commit(insert(4)).await;
    assert_eq!(e.items().await, [1, 2, 3, 4]);
    assert_eq!(Client::new(&server.url()).number("SELECT sum(size)::int8 FROM test_0.item"), Some(7));
}

#[test]
fn concurrent_starts_create_tables_once() {
    needs!(POSTGRES);
    let server = fast_server();
    let url = server.url();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| drop(Engine::on(Some(url.clone()), 3)));
        }
    });
}
