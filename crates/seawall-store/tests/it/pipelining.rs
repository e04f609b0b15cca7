//! A write on PostgreSQL takes one round trip, and several are in flight without losing their order.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::{Batch, Epoch, Event, Op, Position, RejectReason, Sql, Value, WriteOutcome, limits};
use seawall_testkit::fault::proxy::Proxy;
use seawall_testkit::fault::{Stream, Toxic};
use seawall_testkit::needs;
use seawall_testkit::round_trips::RoundTrips;
use seawall_testkit::servers::pgbouncer::PgBouncer;
use seawall_testkit::servers::postgres::{Cluster, USER};
use seawall_testkit::wait::eventually;

use crate::postgres::start_engine;
use crate::support::{
    BUSY, Client, Engine, HK, INSERT, READ_ONLY, TestClock, batch, committed_at, conflict, count, increment,
    increment_with_event, insert, is_replay, join_all, one, op, rows, sleep_ms, with_events, with_key,
    with_owner, write_and_wait, write_as_group,
};

/// Returns 1 in a transaction that takes one round trip, and 0 in a stepwise one.
pub(crate) const IS_ONE_TRIP: Sql = Sql {
    name: "the kind of transaction",
    text: "SELECT count(*) WHERE current_setting('seawall.last', true) <> ''",
};

fn engine_at(address: SocketAddr) -> Engine {
    Engine::on(Some(format!("postgres://{USER}@{address}/postgres?connect_timeout=60")), 1)
}

/// A server, and an engine whose responses take 50 ms. It owns "guild" at epoch 1.
async fn distant_engine() -> (Cluster, Proxy, Engine) {
    let server = Cluster::start_new(&[]).await.unwrap();
    let proxy = Proxy::start(server.address(), 1, TestClock::new()).await.unwrap();
    let e = engine_at(proxy.address());
    assert_eq!(e.shard().claim("guild").await, Ok(Epoch(1)));
    delay_responses(&proxy);
    (server, proxy, e)
}

fn delay_responses(proxy: &Proxy) {
    proxy.clear_all();
    proxy.set(Stream::Down, Toxic::Latency { delay: Duration::from_millis(50), jitter: Duration::ZERO });
}

/// A batch with every kind of check.
fn checked(id: i64) -> Batch {
    let insert = Op::one(&INSERT, vec![HK.into(), id.into(), "".into()]);
    with_owner(with_events(with_key(batch(vec![count(), insert]), id as u64, 0), &["checked"]), Epoch(1))
}

/// Writes the batches in order, 5 ms apart, without waiting for their outcomes in between.
async fn write_staggered(e: &Engine, batches: Vec<Batch>) -> Vec<WriteOutcome> {
    let turn = &tokio::sync::Mutex::new(());
    let write = |batch: Batch| async move {
        let held = turn.lock().await;
        sleep_ms(5).await;
        drop(held);
        e.write(batch).await
    };
    join_all(batches.into_iter().map(write)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn several_groups_commit_before_any_response_arrives() {
    needs!(POSTGRES);
    let (server, proxy, e) = distant_engine().await;
    let admin = Client::new(&server.url());

    // A round that a stall has delayed is repeated, with the longer round trip that the writer has then measured.
    eventually("two transactions commit while responses are cut", async || {
        let first = e.counter().await;
        e.commit(checked(first)).await;
        proxy.set(Stream::Down, Toxic::Cut);
        let observe = async {
            sleep_ms(400).await;
            let found = admin
                .number(&format!("SELECT count(DISTINCT xmin::text) FROM test_0.item WHERE id > {first}"));
            delay_responses(&proxy);
            found
        };
        let (outcomes, transactions) =
            tokio::join!(write_staggered(&e, vec![checked(first + 1), checked(first + 2)]), observe);
        assert!(committed_at(&outcomes[0]) < committed_at(&outcomes[1]));
        transactions == Some(2)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_do_not_overtake_one_that_is_rolled_back() {
    needs!(POSTGRES);
    const MANY: Sql = Sql { name: "many rows", text: "SELECT generate_series(1, $1)" };
    let (_server, _proxy, e) = distant_engine().await;
    // Beyond one statement's share of the limit, so only the second, stepwise attempt commits it.
    let returning = |rows: usize| batch(vec![count(), op(&MANY, vec![Value::Int(rows as i64)])]);
    for _ in 0..4 {
        e.commit(returning(1)).await;
    }

    let batches = [limits::ROWS_MAX / 2 + 1].into_iter().chain([1; 9]).map(returning).collect();
    let outcomes = write_staggered(&e, batches).await;
    let counts = Vec::from_iter(outcomes.into_iter().map(|outcome| rows(outcome).remove(0)));
    assert_eq!(counts, Vec::from_iter((5..15).map(one)));
}

#[tokio::test]
async fn server_makes_every_check_and_encodes_every_value() {
    needs!(PGBOUNCER);
    const VALUES: Sql = Sql {
        name: "all types",
        text: "VALUES ($1, 7, $2, $3, $4, true), (NULL, NULL, NULL, NULL, NULL, NULL), (0, -1, 0, '', '', false)",
    };
    const NO_ROW: Sql = Sql { name: "no row", text: "SELECT 1 WHERE false" };
    const NO_CHANGE: Sql = Sql { name: "no change", text: "DELETE FROM item WHERE false" };
    let server = Cluster::start_new(&[]).await.unwrap();
    let pooler = PgBouncer::start(&server, &[]).await.unwrap();

    for (number, url) in [(i64::MIN, server.url()), (0x0123_4567_89ab_cdef, pooler.url("postgres"))] {
        let e = Engine::on(Some(url), 1);
        let epoch = e.shard().claim("guild").await.unwrap();
        let args = vec![number.into(), Value::Real(-1.5), "é".repeat(200).into(), Value::Blob(vec![0, 255])];
        let plain = |sql: &'static Sql| op(sql, Vec::new());
        let ops = vec![
            plain(&IS_ONE_TRIP),
            plain(&NO_CHANGE),
            op(&VALUES, args),
            plain(&NO_ROW),
            plain(&NO_CHANGE),
        ];
        let event = |numbers| Event { numbers, ..Event::new("topic", b"key", vec![9]) };
        let tell = [None, Some(3), Some(2), Some(4)].map(event).to_vec();
        let write = with_owner(with_key(Batch { tell, ..batch(ops) }, number as u64, 0), epoch);

        let outcome = e.write(write.clone()).await;
        let at = committed_at(&outcome);
        let rows = rows(outcome);
        assert_eq!(rows[0], one(1));
        assert_eq!(e.write(write).await, WriteOutcome::Committed { at, rows, again: true });
        let events = e.shard().changes(Position(at.0 - 4), 9).await.unwrap();
        let numbers = [&[9_u8][..], &number.to_le_bytes(), &7_i64.to_le_bytes()].concat();
        assert_eq!(
            Vec::from_iter(events.into_iter().map(|(_, event)| event.body)),
            [vec![9], vec![9], numbers, vec![9]]
        );

        for (write, expected) in [
            (batch(vec![count(), Op::one(&NO_ROW, Vec::new())]), conflict(1)),
            (batch(vec![count(), Op::one(&NO_CHANGE, Vec::new())]), conflict(1)),
            (
                with_key(batch(vec![count()]), number as u64, 1),
                WriteOutcome::Rejected(RejectReason::KeyReused),
            ),
            (
                with_owner(batch(vec![count()]), Epoch(9)),
                WriteOutcome::Rejected(RejectReason::Fenced { current: epoch }),
            ),
        ] {
            assert_eq!(e.write(write).await, expected);
        }
        assert_eq!(e.counter().await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicts_replays_and_fenced_writes_take_two_round_trips() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    let relay = RoundTrips::start(server.address()).await.unwrap();
    let e = engine_at(relay.address());
    e.commit(insert(1)).await;
    let at = e.commit(increment(1)).await;

    let fenced = WriteOutcome::Rejected(RejectReason::Fenced { current: Epoch(0) });
    for (name, write, expected) in [
        ("a conflict", insert(1), conflict(0)),
        ("a replay", increment(1), WriteOutcome::Committed { at, rows: vec![one(1)], again: true }),
        ("a fenced write", with_owner(increment(2), Epoch(1)), fenced),
    ] {
        relay.assert_at_most(2, name, async || assert_eq!(e.write(write.clone()).await, expected)).await;
    }
    assert_eq!(e.counter().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_commit_in_order_around_those_that_fail() {
    needs!(POSTGRES);
    const MANY: Sql = Sql { name: "many rows", text: "SELECT generate_series(1, $1)" };
    const NESTED: Sql = Sql {
        name: "not wrappable",
        text: "WITH gone AS (DELETE FROM item WHERE false) SELECT generate_series(1, $1)",
    };
    let (_server, e) = start_engine().await;
    e.commit(increment(1)).await;

    // Only the first case can commit without a stepwise transaction.
    for (sql, len) in [(&MANY, 1), (&MANY, limits::ROWS_MAX / 2 + 1), (&NESTED, 1)] {
        let before = e.counter().await;
        let conflicting = batch(vec![count(), Op::one(&MANY, vec![Value::Int(0)])]);
        let returning = batch(vec![count(), op(sql, vec![Value::Int(len as i64)])]);
        let group = vec![batch(vec![count()]), conflicting, returning, increment(1), batch(vec![count()])];
        let outcomes = write_as_group(&e, group).await;

        assert_eq!(outcomes[1], conflict(1));
        assert_eq!(rows(outcomes[2].clone())[1].len(), len);
        assert!(is_replay(&outcomes[3]));
        let counts = [0, 2, 4].map(|index| rows(outcomes[index].clone()).remove(0));
        assert_eq!(counts, [before + 1, before + 2, before + 3].map(one));
    }
}

#[tokio::test]
async fn statement_commits_although_its_wrapper_is_invalid() {
    needs!(POSTGRES);
    const ALL: Sql = Sql { name: "all columns", text: "SELECT * FROM changing" };
    let (server, e) = start_engine().await;
    server.psql(b"CREATE TABLE test_0.changing AS SELECT 1::int8 AS kept, 2::int8 AS dropped").unwrap();
    let select = async || rows(e.write(batch(vec![op(&ALL, Vec::new())])).await).remove(0);
    e.commit(insert(1)).await;
    assert_ne!(select().await, one(1));

    server.psql(b"ALTER TABLE test_0.changing DROP COLUMN dropped").unwrap();
    assert_eq!(select().await, one(1));
}

#[tokio::test]
async fn repeated_statement_is_prepared_before_its_first_transaction() {
    needs!(POSTGRES);
    const REPEATS: i64 = 20;
    const REPEATED: Sql = Sql { name: "repeated", text: "SELECT $1 AS repeated" };
    const PREPARED_RUNS: Sql = Sql {
        name: "prepared runs",
        text: "SELECT coalesce(sum(generic_plans + custom_plans), 0)::int8 FROM pg_prepared_statements
               WHERE statement LIKE '%AS ' || 'repeated%'",
    };
    const PORTABLE: Sql = Sql { name: "portable", text: "SELECT 1 WHERE false" };
    const NOT_PORTABLE: Sql = Sql { name: "not portable", text: "SELECT now() WHERE false" };

    for (last, is_one_trip) in [(&PORTABLE, 1), (&NOT_PORTABLE, 0)] {
        let (_server, e) = start_engine().await;
        e.commit(insert(1)).await;
        let mut ops = Vec::from_iter((0..REPEATS).map(|number| op(&REPEATED, vec![number.into()])));
        ops.extend([&PREPARED_RUNS, &IS_ONE_TRIP, last].map(|sql| op(sql, Vec::new())));

        let rows = rows(e.write(batch(ops)).await);
        assert_eq!(rows[REPEATS as usize..][..2], [one(REPEATS), one(is_one_trip)]);
    }
}

/// A request that the relay has kept from the server.
struct Withheld {
    request: Vec<u8>,
    server: TcpStream,
    responses: JoinHandle<()>,
}

impl Withheld {
    fn deliver(mut self) {
        self.server.write_all(&self.request).unwrap();
        // Terminate, so that the responses end.
        self.server.write_all(b"X\0\0\0\x04").unwrap();
        self.responses.join().unwrap();
    }
}

/// Relays connections to `server`, but withholds the first request that contains `marker` and disconnects its client.
fn withhold(server: SocketAddr, marker: &'static str) -> (SocketAddr, mpsc::Receiver<Withheld>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, withheld) = mpsc::channel();
    let is_armed = Arc::new(AtomicBool::new(true));
    let relay = move |mut client: TcpStream| {
        let mut server = TcpStream::connect(server).unwrap();
        let mut from = server.try_clone().unwrap();
        let mut to = client.try_clone().unwrap();
        let responses = thread::spawn(move || {
            drop(std::io::copy(&mut from, &mut to));
            drop(std::io::copy(&mut from, &mut std::io::sink()));
        });

        let mut buffer = vec![0; 1 << 16];
        while let Ok(len @ 1..) = client.read(&mut buffer) {
            let request = buffer[..len].to_vec();
            if String::from_utf8_lossy(&request).contains(marker) && is_armed.swap(false, Ordering::AcqRel) {
                sender.send(Withheld { request, server, responses }).unwrap();
                return client.shutdown(Shutdown::Both).unwrap();
            }
            drop(server.write_all(&request));
        }
    };
    thread::spawn(move || {
        for client in listener.incoming() {
            let relay = relay.clone();
            thread::spawn(move || relay(client.unwrap()));
        }
    });
    (address, withheld)
}

#[tokio::test]
async fn write_on_a_broken_connection_is_repeated_and_cannot_commit_late() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    let (relay, withheld) = withhold(server.address(), "item 7");
    let e = engine_at(relay);
    e.commit(insert(1)).await;
    e.commit(insert(7)).await;
    assert_eq!(e.items().await, [1, 7]);
    server.psql(b"DELETE FROM test_0.item WHERE id = 7").unwrap();

    let late = withheld.try_recv().unwrap();
    let text = String::from_utf8_lossy(&late.request);
    assert!(text.contains("BEGIN") && text.contains("COMMIT\0"), "{text}");
    late.deliver();
    assert_eq!(e.items().await, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn group_that_is_lost_on_its_second_attempt_commits_once() {
    needs!(POSTGRES);
    let server = Cluster::start_new(&[]).await.unwrap();
    let (relay, withheld) = withhold(server.address(), "RELEASE SAVEPOINT");
    let e = engine_at(relay);
    e.commit(insert(1)).await;

    let outcomes = write_as_group(&e, vec![insert(1), batch(vec![count()])]).await;
    assert_eq!(outcomes[0], conflict(0));
    assert_eq!(rows(outcomes[1].clone()), [one(1)]);

    withheld.try_recv().unwrap().deliver();
    assert_eq!(e.counter().await, 1);
}

#[tokio::test]
async fn failure_just_before_the_commit_is_not_acknowledged() {
    needs!(POSTGRES);
    let (server, e) = start_engine().await;
    let admin = Client::new(&server.url());
    let fail_with = |code: &str| {
        let body = format!("BEGIN RAISE USING ERRCODE = '{code}'; END");
        admin.run(&format!(
            "CREATE OR REPLACE FUNCTION fail() RETURNS trigger AS $$ {body} $$ LANGUAGE plpgsql"
        ))
    };
    fail_with("P0001").unwrap();
    admin
        .run("CREATE TRIGGER fail BEFORE INSERT ON test_0.sw_log FOR EACH ROW EXECUTE FUNCTION fail()")
        .unwrap();
    // Any error, a full disk, and what a pooler reports when it has lost the server.
    for (code, expected) in [("P0001", BUSY), ("53100", READ_ONLY), ("08P01", WriteOutcome::Unknown)] {
        fail_with(code).unwrap();
        // Each attempt logs in again. A login that times out changes the rejection until the next commit.
        eventually(&format!("{code} leads to {expected:?}"), async || {
            e.commit(batch(Vec::new())).await;
            let deadline = e.clock.now() + Duration::from_secs(5);
            let outcome = write_and_wait(e.shard(), increment_with_event(1), deadline).await;
            assert!(!matches!(outcome, WriteOutcome::Committed { .. }), "{code}");
            assert_eq!(e.counter().await, 0, "{code}");
            outcome == expected
        })
        .await;
    }

    admin.run("DROP TRIGGER fail ON test_0.sw_log").unwrap();
    let at = e.commit(increment_with_event(1)).await;
    assert_eq!((e.counter().await, e.events(Position(0)).await), (1, vec![(at, "counted".to_owned())]));
}
