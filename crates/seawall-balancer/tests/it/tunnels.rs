//! WebSocket and other upgrades.

use std::net::TcpStream;

use seawall_testkit::clock::ManualClock;
use seawall_testkit::wait::HANG;
use tokio_tungstenite::tungstenite::{self, Message};

use crate::fixture::{run_clock, wait_until};
use crate::script::{Peer, Script};

const UPGRADE: &str = "connection: upgrade\r\nupgrade: custom/1\r\n";

fn tunnel(script: &Script) -> (Peer, Peer) {
    let (mut client, mut backend) = script.forward("GET /", UPGRADE);
    backend.send(&format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\ngreeting"));
    assert!(client.head().contains("upgrade: custom/1"));
    assert_eq!(client.read_to("greeting"), "greeting");
    (client, backend)
}

#[test]
fn websocket_messages_are_echoed_and_the_close_completes() {
    let script = Script::start("");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut server = tungstenite::accept(script.accept().0.into_inner()).unwrap();
            while let Ok(message) = server.read() {
                if message.is_text() || message.is_binary() {
                    server.send(message).unwrap();
                }
            }
        });
        let stream = TcpStream::connect(script.fixture.data).unwrap();
        stream.set_read_timeout(Some(HANG)).unwrap();
        let (mut client, _) = tungstenite::client("ws://one.test/chat", stream).unwrap();
        for message in [Message::text("hello"), Message::binary(vec![7; 1 << 20])] {
            client.send(message.clone()).unwrap();
            assert!(client.read().unwrap() == message);
        }
        client.close(None).unwrap();
        assert!(client.read().unwrap().is_close());
    });
    wait_until("the tunnel is released", || script.fixture.in_flight() == 0);
}

#[test]
fn either_side_of_a_tunnel_can_close_its_half() {
    let script = Script::start("");
    let ((client, backend), (other_client, other_backend)) = (tunnel(&script), tunnel(&script));
    for (mut first, mut second) in [(client, backend), (other_backend, other_client)] {
        first.send("question");
        first.shut_down_sending();
        assert_eq!(second.rest(), "question");
        second.send("answer");
        drop(second);
        assert_eq!(first.rest(), "answer");
    }
}

#[test]
fn burst_of_closes_is_passed_on() {
    let script = Script::start("");
    let (clients, backends): (Vec<Peer>, Vec<Peer>) = (0..100).map(|_| tunnel(&script)).unzip();
    drop(clients);
    for mut backend in backends {
        assert_eq!(backend.rest(), "");
    }
    wait_until("the tunnels are released", || script.fixture.in_flight() == 0);
}

#[test]
fn silent_tunnel_is_closed_on_both_sides() {
    let clock = ManualClock::new();
    let script = Script::with_clock("idle_timeout = '1s'", clock.clone());
    let (mut client, mut backend) = tunnel(&script);
    run_clock(&clock);
    assert_eq!([client.rest(), backend.rest()], ["", ""]);
}

#[test]
fn refused_upgrade_opens_no_tunnel() {
    let script = Script::start("route = [{ path = '/open', pool = 'app' }]");
    let (mut client, mut backend) = script.forward("GET /open", UPGRADE);
    backend.respond("no upgrade");
    client.read_to("no upgrade");
    client.send("GET /private HTTP/1.1\r\nhost: one.test\r\n\r\n");
    assert_eq!(client.status(), 404);
}

#[test]
fn unrequested_upgrade_is_a_bad_gateway() {
    let script = Script::start("");
    let (mut client, mut backend) = script.forward("GET /", "");
    backend.send(&format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\n"));
    assert_eq!(client.status(), 502);
}
