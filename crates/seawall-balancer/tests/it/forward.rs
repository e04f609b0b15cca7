//! Forwarding tests: headers, bodies, connection reuse and client disconnects.

use std::io::{Read, Write};
use std::time::Duration;

use seawall_net::host::End;

use seawall_policy::priority::Priority;
use seawall_testkit::http::blocking::Connection;
use seawall_testkit::wait::HANG;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, wait_until};
use crate::pool_rules::pool_of;

#[test]
fn hop_by_hop_headers_are_stripped_both_ways() {
    let raw_response = "HTTP/1.1 201 Created\r\ncontent-length: 2\r\nx-kept: yes\r\nconnection: x-hop\r\nx-hop: 1\r\n\
                keep-alive: timeout=9\r\nserver: theirs\r\n\r\nok";
    let (backend, fixture) = Fixture::single(Behavior::Raw(raw_response.to_owned()));
    let headers = "Connection: keep-alive, X-Secret\r\nX-Secret: 1\r\nTE: gzip\r\nX-Forwarded-For: 10.0.0.1\r\n\
                   Upgrade: h2c\r\nProxy-Connection: keep-alive\r\nX-Seen: yes\r\n";
    let response = fixture.client().call("PUT", "/a%2Fb?q=1", headers, b"hello").unwrap();
    assert_eq!((response.status, response.text()), (201, "ok"));
    assert_eq!((response.header("x-kept"), response.header("server")), (Some("yes"), Some("theirs")));
    for removed in ["x-hop", "keep-alive", "connection"] {
        assert_eq!(response.header(removed), None, "{}", response.head);
    }
    let received = backend.pop_request();
    assert_eq!(received.body, b"hello");
    let head = received.head.to_ascii_lowercase();
    for expected in [
        "put /a%2fb?q=1 http/1.1\r\n",
        "host: one.test\r\n",
        "x-seen: yes\r\n",
        "x-forwarded-for: 10.0.0.1, 127.0.0.1\r\n",
        "x-seawall-attempt: 1\r\n",
    ] {
        assert!(head.contains(expected), "{expected} is missing from {head}");
    }
    for removed in [
        "x-secret",
        "x-seawall-deadline-ms",
        "\r\nte:",
        "\r\nupgrade:",
        "proxy-connection",
        "\r\nconnection:",
    ] {
        assert!(!head.contains(removed), "{removed} is still in {head}");
    }
}

#[test]
fn head_response_has_length_and_keeps_connection() {
    let (backend, fixture) = Fixture::single(Behavior::Respond);
    let mut client = fixture.client();
    for _ in 0..3 {
        let head = client.call("HEAD", "/", "", b"").unwrap();
        let len = backend.addr.port().to_string().len().to_string();
        assert_eq!((head.status, head.header("content-length")), (200, Some(len.as_str())));
        assert_eq!(client.get("/").unwrap().text(), backend.addr.port().to_string());
    }
    assert_eq!(backend.connections_used(), 1);
}

#[test]
fn backend_connection_is_reused() {
    let (backend, fixture) = Fixture::single(Behavior::Respond);
    let mut client = fixture.client();
    for _ in 0..100 {
        assert_eq!(client.get("/").unwrap().status, 200);
    }
    // Another client reuses it too.
    assert_eq!(fixture.get("/").status, 200);
    assert_eq!((backend.requests(), backend.connections_used()), (101, 1));
}

#[test]
fn backend_connection_is_reused_after_chunked_response() {
    let (backend, fixture) = Fixture::single(Behavior::Chunked(100));
    let mut client = fixture.client();
    for _ in 0..20 {
        assert_eq!(client.get("/").unwrap().body.len(), 100);
    }
    assert_eq!((backend.requests(), backend.connections_used()), (20, 1));
}

#[test]
fn large_bodies_are_forwarded_both_ways() {
    let (backend, fixture) = Fixture::single(Behavior::Chunked(3_000_000));
    let body = vec![b'u'; 2_000_000];
    let mut client = fixture.client();
    let response = client.call("POST", "/", "", &body).unwrap();
    assert_eq!((response.status, response.body.len()), (200, 3_000_000));
    assert!(backend.pop_request().body == body);
    // A chunked upload.
    let stream = client.stream.get_mut();
    stream.write_all(b"POST / HTTP/1.1\r\nHost: one.test\r\nTransfer-Encoding: chunked\r\n\r\n").unwrap();
    for _ in 0..100 {
        stream.write_all(format!("2710\r\n{}\r\n", "c".repeat(10_000)).as_bytes()).unwrap();
    }
    stream.write_all(b"0\r\n\r\n").unwrap();
    assert_eq!(client.receive().unwrap().body.len(), 3_000_000);
    assert_eq!(backend.pop_request().body.len(), 1_000_000);
}

#[test]
fn concurrent_clients_are_served_without_leaks() {
    let backends = [Behavior::Respond, Behavior::Respond, Behavior::Respond].map(Backend::start);
    // Balancing by load or latency would move traffic off a backend whose threads stall.
    let keys =
        "algorithm = 'round-robin'\nlatency_weighting = false\nconnect_timeout = '30s'\nprobe.kind = 'none'";
    let fixture = pool_of(&backends.each_ref(), keys);
    std::thread::scope(|s| {
        for i in 0..64 {
            let fixture = &fixture;
            s.spawn(move || {
                let mut client = fixture.client();
                for n in 0..25 {
                    let response = client.get(&format!("/{i}/{n}")).unwrap();
                    assert_eq!(response.status, 200);
                }
            });
        }
    });
    let requests = backends.each_ref().map(Backend::requests);
    assert_eq!(requests.iter().sum::<usize>(), 64 * 25);
    assert!(requests.iter().all(|n| *n > 200), "{requests:?}");
    wait_until("no request is in flight", || fixture.in_flight() == 0);
    fixture.wait_for_metric("seawall_balancer_requests_total{outcome=\"Passed\"} 1600");
}

#[test]
fn disconnect_mid_response_releases_in_flight_count() {
    let (_backend, fixture) = Fixture::single(Behavior::Trickle);
    let mut clients: Vec<Connection> = (0..8).map(|_| fixture.client()).collect();
    for client in &mut clients {
        client.send("GET", "/", "", b"").unwrap();
        client.stream.read_exact(&mut [0; 64]).unwrap();
    }
    assert_eq!(fixture.in_flight(), 8);
    drop(clients);
    wait_until("the in-flight count drops to zero", || fixture.in_flight() == 0);
    fixture.wait_for_metric("outcome=\"Abandoned\"} 8");
}

#[test]
fn disconnect_from_hung_backend_releases_in_flight_count() {
    let (backend, fixture) = Fixture::single(Behavior::Hang);
    let mut client = fixture.client();
    client.send("GET", "/", "", b"").unwrap();
    wait_until("the backend receives the request", || backend.requests() == 1);
    assert_eq!(fixture.in_flight(), 1);
    drop(client);
    wait_until("the in-flight count drops to zero", || fixture.in_flight() == 0);
}

#[test]
fn client_disconnect_cancels_backend_request() {
    // The backend responds only after the last wait has timed out.
    let (_backend, fixture) = Fixture::single(Behavior::Slow(HANG));
    let mut client = fixture.client();
    client.send("GET", "/", "", b"").unwrap();
    wait_until("the request is in flight", || fixture.in_flight() == 1);
    drop(client);
    wait_until("the in-flight count drops to zero", || fixture.in_flight() == 0);
}

#[test]
fn shutdown_drains_in_flight_requests() {
    let (backend, fixture) = Fixture::single(Behavior::Slow(Duration::from_millis(300)));
    let mut client = fixture.client();
    client.send("GET", "/", "", b"").unwrap();
    wait_until("the backend receives the request", || backend.requests() == 1);
    fixture.stop(HANG);
    assert_eq!(client.receive().unwrap().status, 200);
    let End::Stopped(drained) = fixture.wait_for_exit() else { panic!("expected a clean stop") };
    assert_eq!(drained.left, 0);
}

#[test]
fn request_context_headers_reach_the_backend() {
    let backend = Backend::start(Behavior::Respond);
    let fixture = Fixture::configured(&[&backend], |c| c.route[0].priority = Priority::P1);
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let headers = format!(
        "traceparent: {trace}\r\ngrpc-timeout: 200S\r\nx-seawall-attempt: 3\r\nx-seawall-priority: p0\r\n"
    );
    assert_eq!(fixture.client().call("GET", "/", &headers, b"").unwrap().status, 200);
    let received = backend.pop_request().head.to_ascii_lowercase();
    let traceparent = format!("traceparent: {trace}\r\n");
    // The backend sees the route's priority, which a client cannot raise, and the client's attempt number.
    for line in
        [&traceparent, "grpc-timeout: 200s\r\n", "x-seawall-attempt: 3\r\n", "x-seawall-priority: p1\r\n"]
    {
        assert!(received.contains(line), "{line:?} is missing from {received}");
    }
    let remaining_ms: u32 =
        received.split("x-seawall-deadline-ms: ").nth(1).unwrap().lines().next().unwrap().parse().unwrap();
    assert!((100_000..=200_000).contains(&remaining_ms), "{remaining_ms} ms left of the 200 s grpc-timeout");
}
