//! PostgreSQL as the second engine: the same behaviour, and what can only go wrong with a server.

use std::cell::Cell;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use seawall_policy::Clock;
use seawall_store::{Batch, Files, Migration, OpenError, Options, Plants, Server, Why, Written, limits};
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::support::{
    Client, Engine, Held, TABLES, TestClock, all, at, batch, count, counted, each, files_on, insert, keyed,
    nobody, tried,
};
use crate::{conformance, grouping, stories};

pub(crate) fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// A server without the wait for the disk, where nothing crashes.
pub(crate) fn quick() -> Cluster {
    runtime().block_on(Cluster::start_new(&["fsync=off"])).unwrap()
}

/// A new database of a server.
pub(crate) fn database(server: &Cluster, name: &str) -> String {
    Client::new(&server.url()).run(&format!("CREATE DATABASE {name}")).unwrap();
    server.url().replace("/postgres", &format!("/{name}"))
}

/// Host and port.
fn address(server: &Cluster) -> String {
    let url = server.url();
    let (_, rest) = url.split_once('@').unwrap();
    rest.split('/').next().unwrap().to_owned()
}

/// A URL that names several servers.
pub(crate) fn together(servers: &[&Cluster]) -> String {
    let addresses: Vec<_> = servers.iter().map(|server| address(server)).collect();
    servers[0].url().replace(&addresses[0], &addresses.join(","))
}

#[test]
fn postgresql_does_all_that_sqlite_does() {
    let server = quick();
    let name = |number: usize| database(&server, &format!("case_{number}"));
    each(conformance::CASES, |number| Engine::on(Some(name(number)), 1));
}

#[test]
fn postgresql_tells_the_four_stories() {
    let server = quick();
    let name = |number: usize| database(&server, &format!("story_{number}"));
    each(stories::STORIES, |number| stories::World::on(Some(&name(number))));
}

#[test]
fn postgresql_does_in_a_group_what_sqlite_does_singly() {
    let server = quick();
    let name = |number: usize| database(&server, &format!("group_{number}"));
    grouping::groups_do_what_their_batches_do_alone(|number| Engine::on(Some(name(number)), 1));
}

/// Counts up once, whatever happens.
pub(crate) fn once(key: u64) -> Batch {
    keyed(batch(vec![count()]), key, key)
}

/// Writes with so much patience.
async fn write_within(e: &Engine, batch: Batch, patience: Duration) -> Written {
    e.shard().write(batch, e.clock.now() + patience).await
}

/// A primary whose commits wait for a standby.
pub(crate) struct Pair {
    pub(crate) primary: Cluster,
    pub(crate) standby: Cluster,
    admin: Client,
}

impl Pair {
    pub(crate) async fn start() -> Pair {
        let primary = Cluster::start_new(&[]).await.unwrap();
        let standby = primary.start_standby("s1", &[]).await.unwrap();
        let admin = Client::new(&primary.url());
        admin.run("ALTER SYSTEM SET synchronous_standby_names = 's1'").unwrap();
        admin.run("SELECT pg_reload_conf()").unwrap();
        let pair = Pair { primary, standby, admin };
        pair.until("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'").await;
        pair
    }

    /// Waits until a question is answered with a number above 0.
    async fn until(&self, question: &str) {
        for _ in 0..1000 {
            if self.admin.number(question).is_some_and(|n| n > 0) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("not within 10 s: {question}");
    }

    /// Tells whoever waits for the standby to stop waiting, as an operator might.
    async fn cancel_commits(&self) {
        self.until("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        self.admin.run(cancel).unwrap();
    }
}

#[tokio::test]
async fn a_commit_told_not_to_wait_for_its_standby_is_unknown_until_the_standby_has_it() {
    let mut pair = Pair::start().await;
    let e = Engine::on(Some(pair.primary.url()), 1);
    at(&e.write(once(1)).await);
    pair.standby.crash().await.unwrap();
    // The trap: the server says that all went well.
    let other = Client::new(&pair.primary.url());
    let told = other.start("CREATE TABLE nobody_else_has_it ()");
    pair.cancel_commits().await;
    assert!(told.recv().unwrap().is_ok());

    let (written, ()) = tokio::join!(e.write(once(2)), async {
        pair.until("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
        // Who queues behind it waits as long as he wants to, not as long as that commit does.
        let queued = write_within(&e, once(3), Duration::from_millis(50)).await;
        assert_eq!(queued, Written::Rejected(Why::Busy));
        pair.cancel_commits().await;
    });
    assert_eq!(written, Written::Unknown);
    // It stands on this server now, and whoever asks again is still not told that it is safe.
    assert_eq!(write_within(&e, once(2), Duration::from_secs(2)).await, Written::Unknown);
    pair.standby.start().await.unwrap();
    assert!(matches!(e.write(once(2)).await, Written::Committed { again: true, .. }));
    assert_eq!(counted(e.shard(), "c").await, 2);
}

#[tokio::test]
async fn a_commit_whose_standby_is_gone_ends_by_its_deadline_and_not_by_the_servers() {
    let mut pair = Pair::start().await;
    let e = Engine::on(Some(pair.primary.url()), 1);
    at(&e.write(once(1)).await);
    pair.standby.crash().await.unwrap();
    // The trap: no time-out of the server's bounds the wait.
    let other = Client::new(&pair.primary.url());
    other.run("SET statement_timeout = 100").unwrap();
    let told = other.start("CREATE TABLE nobody_else_has_it ()");

    let begun = e.clock.now();
    assert_eq!(write_within(&e, once(2), Duration::from_secs(2)).await, Written::Unknown);
    let took = e.clock.now().since(begun);
    assert!((2..4).contains(&took.as_secs()), "{took:?}");
    assert!(told.try_recv().is_err(), "the server has stopped waiting by itself");
    pair.standby.start().await.unwrap();
    assert!(matches!(e.write(once(2)).await, Written::Committed { again: true, .. }));
    assert_eq!(counted(e.shard(), "c").await, 2);
}

#[tokio::test]
async fn a_transaction_that_failed_is_not_taken_for_committed() {
    let pair = Pair::start().await;
    let e = Engine::on(Some(pair.primary.url()), 1);
    at(&e.write(insert(1)).await);
    // The trap: COMMIT is answered with ROLLBACK, which no driver calls an error.
    pair.admin.run("BEGIN").unwrap();
    let item = "INSERT INTO test_0.item VALUES (0, 0, '')";
    pair.admin.run(item).unwrap();
    assert!(pair.admin.run(item).is_err());
    assert!(pair.admin.run("COMMIT").is_ok());
    assert_eq!(e.items().await, [1]);

    let clash = keyed(insert(1), 7, 7);
    let done = crate::support::grouped(&e, vec![insert(2), clash.clone(), insert(3)]).await;
    assert_eq!(done[1], Written::Rejected(Why::Conflict { op: 0 }));
    at(&done[0]);
    at(&done[2]);
    assert_eq!(e.items().await, [1, 2, 3]);
    assert_eq!(e.write(clash).await, Written::Rejected(Why::Conflict { op: 0 }), "its key was left free");
}

#[tokio::test]
async fn after_a_failover_the_same_key_settles_what_the_old_primary_left_open() {
    let mut pair = Pair::start().await;
    let url = together(&[&pair.primary, &pair.standby]);
    let e = Engine::on(Some(url), 1);
    at(&e.write(once(1)).await);
    pair.standby.crash().await.unwrap();
    let crash = async {
        pair.until("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
        pair.primary.crash().await.unwrap();
    };
    let (written, ()) = tokio::join!(e.write(once(2)), crash);
    assert_eq!(written, Written::Unknown);
    pair.standby.start().await.unwrap();
    // Nobody takes writes yet: they wait.
    let promote = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        Client::new(&pair.standby.url()).run("SELECT pg_promote()").unwrap();
    };
    let (written, ()) = tokio::join!(e.write(once(2)), promote);
    assert!(matches!(written, Written::Committed { again: false, .. }), "{written:?}");
    assert!(matches!(e.write(once(1)).await, Written::Committed { again: true, .. }));
    assert_eq!(counted(e.shard(), "c").await, 2);
}

/// Writes with one key until it is known what became of it.
async fn settled(e: &Engine, key: u64) {
    loop {
        match e.write(once(key)).await {
            Written::Committed { .. } => return,
            Written::Unknown => {}
            other => panic!("{other:?}"),
        }
    }
}

/// Counts up from several sides while the server crashes again and again. Gives how often that was acknowledged, and how
/// often it happened.
async fn count_through_crashes(plants: Plants) -> (i64, i64) {
    const LANES: u64 = 8;
    let mut server = Cluster::start_new(&[]).await.unwrap();
    let e = Engine::with(Some(server.url()), 1, plants);
    let (acknowledged, is_over) = (Cell::new(0), Cell::new(false));
    let lane = async |lane: u64| {
        for key in (lane..).step_by(LANES as usize) {
            if is_over.get() {
                return;
            }
            settled(&e, key).await;
            acknowledged.set(acknowledged.get() + 1);
        }
    };
    let crashes = async {
        for _ in 0..5 {
            // Just after an answer, when the next commits are under way.
            let before = acknowledged.get();
            while acknowledged.get() < before + 2 * LANES as i64 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            server.crash().await.unwrap();
            server.start().await.unwrap();
        }
        is_over.set(true);
    };
    tokio::join!(all((0..LANES).map(lane)), crashes);
    (acknowledged.get(), counted(e.shard(), "c").await)
}

#[tokio::test]
async fn what_was_acknowledged_outlives_crashes_of_the_server_and_happened_once() {
    let (acknowledged, counted) = count_through_crashes(Plants::default()).await;
    assert_eq!(counted, acknowledged);
}

#[tokio::test]
async fn an_answer_before_the_commit_is_found_out_by_the_same_crashes() {
    let (acknowledged, counted) = count_through_crashes(Plants { ack_before_commit: true }).await;
    assert!(counted < acknowledged, "{counted} of {acknowledged}");
}

#[tokio::test]
async fn a_frozen_server_is_given_up_at_the_deadline_and_used_again_when_it_goes_on() {
    let mut server = Cluster::start_new(&["fsync=off"]).await.unwrap();
    let e = Engine::on(Some(server.url()), 1);
    at(&e.write(once(1)).await);
    // `Busy` means that the writer never took the batch, as when the freeze catches it in its periodic upkeep. That
    // says nothing about a transaction under way, so the round is repeated.
    eventually("the writer takes a batch while the server is frozen", async || {
        server.freeze(true).unwrap();
        let begun = e.clock.now();
        let written = tried(e.shard(), once(2), begun + Duration::from_secs(1)).await;
        let took = e.clock.now().since(begun);
        server.freeze(false).unwrap();
        assert!(took < Duration::from_secs(4), "{took:?}");
        if written == Written::Rejected(Why::Busy) {
            at(&e.write(batch(Vec::new())).await);
            return false;
        }
        // The writer gives up at the deadline too, and knows that it sent no COMMIT.
        assert_eq!(written, Written::Rejected(Why::ReadOnly));
        true
    })
    .await;
    at(&e.write(once(3)).await);
    assert_eq!(counted(e.shard(), "c").await, 2);
}

#[tokio::test]
async fn a_deadline_shorter_than_a_groups_time_is_kept_and_the_key_settles_it() {
    let mut server = Cluster::start_new(&["fsync=off"]).await.unwrap();
    let e = Engine::on(Some(server.url()), 1);
    at(&e.write(once(1)).await);
    server.freeze(true).unwrap();
    let begun = e.clock.now();
    let written = write_within(&e, once(2), Duration::from_millis(50)).await;
    let took = e.clock.now().since(begun);
    server.freeze(false).unwrap();
    assert!(took < limits::GROUP_TIME_MIN, "{took:?}");
    assert!(matches!(written, Written::Unknown | Written::Rejected(Why::Busy)), "{written:?}");
    settled(&e, 2).await;
    assert_eq!(counted(e.shard(), "c").await, 2);
}

#[tokio::test]
async fn a_batch_does_not_wait_as_long_as_its_twin_before_it() {
    let server = Cluster::start_new(&["fsync=off"]).await.unwrap();
    let e = Engine::on(Some(server.url()), 1);
    let (other, held) = (Client::new(&server.url()), Held::new(&e));
    other.run("BEGIN; LOCK TABLE test_0.counter").unwrap();
    let soon = || tokio::time::sleep(Duration::from_millis(50));
    // Both gather behind an empty batch, and are one group. Then the first waits for the table.
    let patient = async {
        soon().await;
        e.write(once(1)).await
    };
    let hurried = async {
        soon().await;
        let twin = timeout(limits::STATEMENT_TIME_MAX, write_within(&e, once(1), Duration::from_millis(300)));
        let (written, ()) = tokio::join!(twin, async {
            soon().await;
            held.release();
        });
        other.run("ROLLBACK").unwrap();
        written
    };
    let (_, patient, hurried) = tokio::join!(biased; e.write(batch(vec![])), patient, hurried);
    assert_eq!(hurried, Ok(Written::Rejected(Why::Busy)));
    at(&patient);
}

/// What somebody reads who starts with this URL.
fn refusal(url: &str, password: Option<&str>) -> String {
    let server = match Server::parse(url, password) {
        Ok(server) => server,
        Err(error) => return error.to_string(),
    };
    let data = tempfile::tempdir().unwrap();
    let options =
        Options { data: data.path().to_owned(), clock: TestClock::new(), seed: 7, plants: Plants::default() };
    let files = Files::on_servers(options, vec![server], nobody());
    files.open("test", 1, TABLES).map(drop).unwrap_err().to_string()
}

#[test]
fn a_url_that_cannot_be_used_says_why() {
    for (url, why) in [
        ("mysql://x@localhost/x", "use postgres://USER@HOST:PORT/DATABASE"),
        ("postgres://x:secret@localhost/x", "put the password into store.password_file"),
        ("postgres://x@localhost/x?sslmode=require", "does not speak to PostgreSQL"),
        ("postgres://x@db.example:5432/x", "db.example is another machine and nothing would be encrypted"),
        (
            "postgres://x@localhost/x?target_session_attrs=read-only",
            "target_session_attrs can only be read-write",
        ),
    ] {
        let said = refusal(url, None);
        assert!(said.contains(why), "{said}");
    }
    let url = "postgres://x@db.example:5433,[::1]:5434/x?sslmode=disable";
    let private = Server::parse(url, Some("secret")).unwrap();
    assert_eq!(private.to_string(), "db.example:5433,::1:5434/x");
    assert!(!format!("{private:?}").contains("secret"));
}

#[test]
fn a_server_that_cannot_be_used_says_what_to_do() {
    let runtime = runtime();
    let server = quick();
    let admin = Client::new(&server.url());
    server
        .set_access(
            "host all guest all scram-sha-256\nhost all all all trust\nhost replication all all trust\n",
        )
        .unwrap();
    for text in ["SELECT pg_reload_conf()", "CREATE ROLE guest LOGIN PASSWORD 'right'"] {
        admin.run(text).unwrap();
    }
    let standby = runtime.block_on(server.start_standby("s", &["fsync=off"])).unwrap();
    let guest = server.url().replace("bench@", "guest@");
    let address = address(&server);
    for (url, password, why) in [
        (guest.clone(), Some("wrong"), "it refuses the user or the password"),
        (guest.clone(), None, "it wants a password"),
        (guest, Some("right"), "the user may not make schemas there"),
        (
            server.url().replace("/postgres", "/nowhere"),
            None,
            "it has no such database; make it with createdb",
        ),
        (standby.url(), None, "it is read-only; name the primary in store.url too"),
        (server.url().replace(&address, "127.0.0.1:1"), None, "no answer; is it running"),
    ] {
        let said = refusal(&url, password);
        assert!(said.starts_with("cannot use PostgreSQL at 127.0.0.1:") && said.contains(why), "{said}");
    }
    // The primary is found behind its standby.
    drop(Engine::on(Some(together(&[&standby, &server])), 1));
}

#[test]
fn a_server_that_restarts_is_waited_for_and_then_said_to() {
    const POSTMASTER: &str = "SELECT split_part(pg_read_file('postmaster.pid'), chr(10), 1)::int8";
    let (mut server, clock) = (quick(), TestClock::new());
    // Asked to stop so, it lets nobody in and waits for this client.
    let staying = Client::new(&server.url());
    kill_process(Pid::from_raw(staying.number(POSTMASTER).unwrap() as i32).unwrap(), Signal::TERM).unwrap();
    let begun = clock.now();
    let said = refusal(&server.url(), None);
    assert!(said.contains("it is starting or stopping; try again in a moment"), "{said}");
    assert!(clock.now().since(begun) >= limits::OPEN_TIME_MAX);
    runtime().block_on(server.crash()).unwrap();
    runtime().block_on(server.start()).unwrap();
    drop(Engine::on(Some(server.url()), 1));
}

#[test]
fn a_schema_that_is_not_as_we_left_it_is_refused_and_left_alone() {
    const BROKEN: &[Migration] = &[
        TABLES[0],
        Migration {
            version: 2,
            sql: "CREATE TABLE more (hk BIGINT NOT NULL); CREATE TABLE item (hk BIGINT NOT NULL)",
        },
    ];
    let server = quick();
    let admin = Client::new(&server.url());
    let place = format!("schema test_0 of {}/postgres", address(&server));
    admin.run("CREATE SCHEMA test_0; CREATE TABLE test_0.diary (day TEXT)").unwrap();
    assert_eq!(
        refusal(&server.url(), None),
        format!("{place} has tables but is not one of Seawall's; move it away")
    );
    admin.run("DROP TABLE test_0.diary").unwrap();
    let e = Engine::on(Some(server.url()), 1);
    for _ in 0..2 {
        let data = tempfile::tempdir().unwrap();
        let files = files_on(Some(&server.url()), data.path(), &e.clock, Plants::default());
        let error = files.open("test", 1, BROKEN).map(drop).unwrap_err();
        assert!(matches!(error, OpenError::Migration { version: 2, .. }), "{error}");
    }
    let advice = "start the newer build, or restore a backup from before the upgrade";
    admin.run("UPDATE test_0.sw_meta SET value = '7' WHERE name = 'schema'").unwrap();
    assert_eq!(
        refusal(&server.url(), None),
        format!("{place} has schema 7, this build knows up to 1; {advice}")
    );
    admin.run("UPDATE test_0.sw_meta SET value = '2' WHERE name = 'format'").unwrap();
    assert_eq!(
        refusal(&server.url(), None),
        format!("{place} has format 2, this build knows up to 1; {advice}")
    );
}

#[tokio::test]
async fn a_migration_runs_once_and_keeps_the_rows_while_the_older_build_goes_on() {
    const NEXT: &[Migration] = &[
        TABLES[0],
        Migration { version: 2, sql: "ALTER TABLE item ADD COLUMN size BIGINT; UPDATE item SET size = 7" },
    ];
    let server = Cluster::start_new(&["fsync=off"]).await.unwrap();
    let e = Engine::on(Some(server.url()), 1);
    at(&e.write(insert(1)).await);
    for id in [2, 3] {
        let files = files_on(Some(&server.url()), e.data(), &e.clock, Plants::default());
        at(&files.open("test", 1, NEXT).unwrap().get(0).write(insert(id), e.later()).await);
    }
    at(&e.write(insert(4)).await);
    assert_eq!(e.items().await, [1, 2, 3, 4]);
    assert_eq!(Client::new(&server.url()).number("SELECT sum(size)::int8 FROM test_0.item"), Some(7));
}

#[test]
fn several_processes_that_start_together_make_the_tables_once() {
    let server = quick();
    let openers: Vec<_> = (0..4)
        .map(|_| {
            let url = server.url();
            std::thread::spawn(move || drop(Engine::on(Some(url), 3)))
        })
        .collect();
    for opener in openers {
        opener.join().unwrap();
    }
}
