//! Limits per backend with their queue, response buffering, and rate limits across balancers.

use std::io;

use seawall_testkit::free_address;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, parse};
use crate::script::Script;

const LIMIT: &str = "backend_keepalive = '0s'\npool.app.backend_in_flight_max = 1\n";

#[test]
fn queue_is_bounded_and_a_client_that_leaves_frees_its_place() {
    let script = Script::start(&format!("{LIMIT}pool.app.queue_max = 1"));
    let (mut first, mut backend) = script.forward("GET /first", "");
    let gone = script.request("GET /gone", "");
    script.fixture.wait_for_metric("_queued 1\n");

    let mut refused = script.request("GET /refused", "");
    assert_eq!(refused.status(), 503);
    refused.read_to("pool_full");
    drop(gone);
    script.fixture.wait_for_metric("outcome=\"Abandoned\"} 1\n");

    let mut second = script.request("POST /second", "content-length: 4\r\n");
    second.send("body");
    backend.respond("");
    let mut backend = script.accept();
    assert!(backend.read_to("body").starts_with("post /second"));
    backend.respond("");
    assert_eq!([first.status(), second.status()], [200, 200]);
}

#[test]
fn queue_timeout_gives_503_and_is_no_failure_of_the_backend() {
    let script = Script::start(&format!("{LIMIT}pool.app.queue_timeout = '20ms'"));
    let _busy = script.forward("GET /", "");

    assert_eq!(script.request("GET /", "").status(), 503);
    assert!(!script.fixture.metrics().contains("balancer_backend_failures_total{"));
    assert_eq!(script.fixture.in_flight(), 1);
}

#[test]
fn queued_request_moves_to_the_backend_that_replaces_its_own() {
    let script = Script::start(LIMIT);
    let _busy = script.forward("GET /", "");
    let mut queued = script.request("GET /", "");
    script.fixture.wait_for_metric("_queued 1\n");

    let new = Backend::start(Behavior::Respond);
    script
        .fixture
        .reconfigure(|config| config.pool.get_mut("app").unwrap().backends[0].address = new.addr.to_string());
    assert_eq!(queued.status(), 200);
}

#[test]
fn buffered_response_frees_its_slot_while_the_client_stalls() {
    const LEN: usize = 32 << 20;
    let script = Script::start(&format!("{LIMIT}route = [{{ pool = 'app', buffer_response = true }}]"));
    let (mut stalled, mut backend) = script.forward("GET /large", "connection: close\r\n");
    let sending = std::thread::spawn(move || backend.respond(&"x".repeat(LEN)));

    let (mut next, mut backend) = script.forward("GET /", "");
    backend.respond("");
    assert_eq!([next.status(), stalled.status()], [200, 200]);
    assert_eq!(io::copy(&mut stalled.0, &mut io::sink()).unwrap(), LEN as u64);
    sending.join().unwrap();
}

#[test]
fn close_on_down_ends_requests_streams_and_tunnels() {
    const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\n";
    let agent = Backend::start(Behavior::Respond);
    let probe = format!("kind = 'http', port = {}", agent.addr.port());
    let script = Script::start(&format!("pool.app.close_on_down = true\npool.app.probe = {{ {probe} }}"));

    let (mut request, _silent) = script.forward("POST /", "");
    let (mut stream, mut streaming) = script.forward("GET /", "");
    streaming.send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n");
    let (mut tunnel, mut upgraded) = script.forward("GET /", UPGRADE);
    upgraded.send(&format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\n"));
    assert_eq!([stream.status(), tunnel.status()], [200, 101]);

    agent.set_ready(false);
    assert_eq!(request.status(), 502);
    assert_eq!([stream.rest(), streaming.rest(), tunnel.rest(), upgraded.rest()], [""; 4]);
}

#[test]
fn requests_at_one_balancer_count_once_at_each_despite_a_dead_peer() {
    let backend = Backend::start(Behavior::Respond);
    let admins = [(); 3].map(|()| free_address().unwrap());
    let fleet = [admins[0], admins[1]].map(|admin| {
        let route = format!("backends = ['{}'], rate = {{ rate = '1/h', burst = 3 }}", backend.addr);
        let mut config = parse(&format!("route = [{{ {route} }}]"));
        config.admin.listen = admin;
        config.rate_peers = admins.iter().map(ToString::to_string).collect();
        Fixture::launch(config, Default::default())
    });
    let is_admitted = |balancer: usize, client: &str| {
        let fields = format!("x-forwarded-for: {client}\r\n");
        fleet[balancer].client().call("GET", "/", &fields, b"").unwrap().status == 200
    };

    for (balancer, reports) in [(0, 2), (1, 2), (0, 4)] {
        assert!(is_admitted(balancer, "192.0.2.1"));
        fleet[balancer].wait_for_metric(&format!("_rate_reports_total {reports}\n"));
    }
    fleet[0].wait_for_metric("_rate_report_failures_total 2\n");
    for balancer in [0, 1] {
        assert!(!is_admitted(balancer, "192.0.2.1"));
        assert!(is_admitted(balancer, "192.0.2.2"));
    }
}
