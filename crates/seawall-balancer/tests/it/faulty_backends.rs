//! Backends that die, freeze or lie about lengths cause no client error while another lives, and never put bytes
//! into another client's response.

use std::time::Duration;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, wait_until};
use crate::pool_rules::pool_of;
use crate::script::Script;

const FORGED: &str = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nforged";

/// Sends GETs and PUTs from four clients at once, and checks each body.
fn assert_all_served(fixture: &Fixture, case: &str, is_expected: impl Fn(&str) -> bool + Sync) {
    std::thread::scope(|scope| {
        for (method, body) in [("GET", ""), ("GET", ""), ("PUT", "body"), ("DELETE", "")] {
            let is_expected = &is_expected;
            scope.spawn(move || {
                let mut client = fixture.client();
                for _ in 0..4 {
                    let response = client.call(method, "/", "", body.as_bytes()).unwrap();
                    assert!(response.status == 200 && is_expected(response.text()), "{case}: {response:?}");
                }
            });
        }
    });
    wait_until("nothing is in flight", || fixture.in_flight() == 0);
}

#[test]
fn idempotent_requests_survive_a_faulty_backend() {
    let raw = |text: &str| Behavior::Raw(text.to_owned());
    for behavior in [
        Behavior::Reset,
        Behavior::Close,
        Behavior::Unavailable,
        Behavior::Truncated(1_000),
        raw("garbage\r\n\r\n"),
        raw("HTTP/1.1 200 OK\r\ncontent-length: 2\r\ncontent-length: 3\r\n\r\nbad"),
    ] {
        let (faulty, healthy) = (Backend::start(behavior.clone()), Backend::start(Behavior::Respond));
        let keys =
            "algorithm = 'round-robin'\nprobe = { path = '/-/ready', interval = '1m', timeout = '30s' }";
        let fixture = pool_of(&[&faulty, &healthy], keys);
        assert_all_served(&fixture, &format!("{behavior:?}"), |body| body == healthy.addr.port().to_string());
        assert!(faulty.requests() > 0, "{behavior:?}");
    }
}

#[test]
fn try_timeout_moves_requests_off_a_frozen_slow_or_stalled_backend() {
    let stalled = Behavior::Raw("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nshort".to_owned());
    std::thread::scope(|scope| {
        for behavior in [Behavior::Hang, Behavior::Slow(Duration::from_secs(20)), stalled] {
            scope.spawn(move || {
                let (faulty, healthy) = (Backend::start(behavior.clone()), Backend::start(Behavior::Respond));
                let fixture = pool_of(&[&faulty, &healthy], "algorithm = 'round-robin'\ntry_timeout = '2s'");
                let mut clients = [(); 6].map(|()| fixture.client());
                clients.iter_mut().for_each(|client| client.send("GET", "/", "", b"").unwrap());
                for client in &mut clients {
                    assert_eq!(
                        client.receive().unwrap().text(),
                        healthy.addr.port().to_string(),
                        "{behavior:?}"
                    );
                }
                assert!(faulty.requests() > 0, "{behavior:?}");
            });
        }
    });
}

#[test]
fn http_probe_takes_a_frozen_backend_out() {
    let (freezing, healthy) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let keys = "try_timeout = '2s'\nprobe = { path = '/healthz', fall = 1 }";
    let fixture = pool_of(&[&freezing, &healthy], keys);
    let is_up = |backend| fixture.backend_status(backend).health == "up";
    wait_until("both are up", || is_up(&freezing) && is_up(&healthy));
    freezing.set_behavior(Behavior::Hang);
    wait_until("the frozen backend is down", || {
        assert_eq!(fixture.get("/").text(), healthy.addr.port().to_string());
        !is_up(&freezing)
    });
}

#[test]
fn requests_in_flight_survive_the_death_of_their_backend() {
    let (mut dying, healthy) = (Backend::start(Behavior::Hang), Backend::start(Behavior::Respond));
    let fixture = pool_of(&[&dying, &healthy], "algorithm = 'round-robin'");
    std::thread::scope(|scope| {
        scope.spawn(|| assert_all_served(&fixture, "killed", |body| !body.is_empty()));
        wait_until("a request is in flight", || dying.requests() > 0);
        dying.kill();
    });
}

#[test]
fn surplus_sent_with_a_response_reaches_no_client() {
    let liar =
        Backend::start(Behavior::Raw(format!("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok{FORGED}")));
    assert_all_served(&pool_of(&[&liar], ""), "surplus", |body| body == "ok");
}

#[test]
fn surplus_on_an_idle_connection_ends_reuse() {
    let script = Script::start("backend_keepalive = '1m'");
    let (mut client, mut backend) = script.forward("GET /", "");
    backend.respond("ok");
    client.read_to("ok");
    backend.send(FORGED);
    assert_eq!(backend.rest(), "");
    let (mut client, mut backend) = script.forward("GET /", "");
    backend.respond("second");
    assert!(!client.read_to("second").contains("forged"));
    assert_eq!(backend.rest(), "", "later connections are not reused either");
}

#[test]
fn surplus_that_arrives_after_the_next_request_fails_no_client_and_ends_reuse() {
    let script = Script::start("backend_keepalive = '1m'");
    let (mut first, mut backend) = script.forward("GET /", "");
    backend.respond("ok");
    first.read_to("ok");
    let mut second = script.request("GET /", "");
    backend.head();
    backend.send(&format!("the rest of the first body{FORGED}"));
    let mut backend = script.accept();
    backend.head();
    backend.respond("second");
    assert_eq!((second.status(), &*second.read_to("second")), (200, "second"));
    assert_eq!(backend.rest(), "");
}

#[test]
fn response_that_a_client_abandoned_is_not_served_to_the_next() {
    let script = Script::start("backend_keepalive = '1m'");
    let (mut client, mut backend) = script.forward("GET /", "");
    backend.send("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nstart");
    client.read_to("start");
    drop(client);
    assert_eq!(backend.rest(), "", "the connection is closed, not pooled");
}
