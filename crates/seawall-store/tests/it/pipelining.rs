//! A write on PostgreSQL sends statements without waiting for the results of those before them.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::{Position, WriteOutcome};
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;

use crate::postgres::{address, start_engine};
use crate::support::{
    BUSY, Client, Engine, READ_ONLY, batch, committed_at, increment_with_event, insert, with_events,
    with_key, write_and_wait,
};

/// Relays connections to `server`. Returns its address, and each read from a client with the connection's number.
fn record_requests(server: String) -> (String, mpsc::Receiver<(usize, String)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, requests)) = (listener.local_addr().unwrap().to_string(), mpsc::channel());
    thread::spawn(move || {
        for (number, client) in listener.incoming().enumerate() {
            let (mut client, mut server) = (client.unwrap(), TcpStream::connect(&server).unwrap());
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || std::io::copy(&mut from, &mut to));
            let sender = sender.clone();
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(len @ 1..) = client.read(&mut buffer) {
                    drop(sender.send((number, String::from_utf8_lossy(&buffer[..len]).into_owned())));
                    drop(server.write_all(&buffer[..len]));
                }
            });
        }
    });
    (address, requests)
}

#[tokio::test]
async fn write_takes_two_round_trips_and_a_repeatable_one_takes_one() {
    needs!(POSTGRES);
    let (server, _direct) = start_engine().await;
    let (relay, requests) = record_requests(address(&server));
    let e = Engine::on(Some(server.url().replace(&address(&server), &relay)), 1);
    e.commit(with_events(with_key(insert(7), 1, 1), &["the topic"])).await;
    committed_at(&e.shard().write_repeatable(insert(8), e.deadline()).await);

    let mut requests = requests.try_iter();
    let (connection, first) = requests.find(|(_, request)| request.contains("item 7")).unwrap();
    let (_, second) = requests.find(|(number, _)| *number == connection).unwrap();
    assert!(first.contains("BEGIN"), "{first}");
    assert!(second.contains("the topic") && second.contains("COMMIT\0"), "{second}");
    let (_, only) = requests.find(|(_, request)| request.contains("item 8")).unwrap();
    assert!(only.contains("BEGIN") && only.contains("COMMIT\0"), "{only}");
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
