//! Bodies as streams: backpressure, trailers, interim and early responses, and timeouts that measure silence.

use std::io::{self, Read, Write};
use std::time::Duration;

use seawall_testkit::clock::ManualClock;

use crate::fixture::{run_clock, wait_until};
use crate::script::{Peer, Script};

const CHUNKED: &str = "transfer-encoding: chunked\r\n";
const STREAM_START: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n";
const ENDLESS: &str = "content-length: 1000000000000\r\n";

/// Checks that the sender stalls while the receiver does not read, and that nothing is lost when it does.
fn assert_backpressure(sender: &mut Peer, receiver: &mut Peer) {
    /// Well above what the kernel buffers on two connections.
    const BUFFERED_MAX: usize = 128 << 20;
    let socket = sender.0.get_mut();
    socket.set_write_timeout(Some(Duration::from_millis(300))).unwrap();
    let mut sent = 0;
    while let Ok(written) = socket.write(&[b'x'; 1 << 16]) {
        sent += written;
        assert!(sent < BUFFERED_MAX, "the balancer keeps reading");
    }
    assert_eq!(io::copy(&mut (&mut receiver.0).take(sent as u64), &mut io::sink()).unwrap(), sent as u64);
    sender.0.get_ref().set_write_timeout(None).unwrap();
    sender.send("more");
    assert_eq!(receiver.read_to("more"), "more");
}

#[test]
fn sender_stalls_until_the_receiver_reads_in_both_directions() {
    let script = Script::start("");
    let (mut client, mut backend) = script.forward("POST /", ENDLESS);
    assert_backpressure(&mut client, &mut backend);
    backend.send(&format!("HTTP/1.1 200 OK\r\n{ENDLESS}\r\n"));
    assert_eq!(client.status(), 200);
    assert_backpressure(&mut backend, &mut client);
    assert_backpressure(&mut client, &mut backend);
}

#[test]
fn chunked_get_body_and_trailers_pass_both_ways() {
    let script = Script::start("");
    let (mut client, mut backend) = script.forward("GET /", &format!("te: trailers\r\n{CHUNKED}"));
    client.send("4\r\nbody\r\n0\r\nx-sum: 1\r\n\r\n");
    assert_eq!(backend.head(), "4\r\nbody\r\n0\r\nx-sum: 1\r\n\r\n");
    backend.send(&format!("{STREAM_START}0\r\nx-sum: 2\r\n\r\n"));
    assert_eq!(client.status(), 200);
    assert_eq!(client.head(), "5\r\nfirst\r\n0\r\nx-sum: 2\r\n\r\n");
}

#[test]
fn chunks_override_the_content_length_of_a_response() {
    let script = Script::start("");
    let (mut client, mut backend) = script.forward("GET /", "");
    backend.send(&format!("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n{CHUNKED}\r\n5\r\nwhole\r\n0\r\n\r\n"));
    let head = client.head();
    assert!(head.starts_with("http/1.1 200") && !head.contains("content-length"), "{head}");
    assert_eq!(client.head(), "5\r\nwhole\r\n0\r\n\r\n");
}

#[test]
fn interim_responses_are_forwarded_as_they_come() {
    let script = Script::start("");
    let (mut client, mut backend) = script.forward("POST /", "expect: 100-continue\r\ncontent-length: 4\r\n");
    backend.send("HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!(client.status(), 100);
    client.send("body");
    backend.read_to("body");
    backend.send("HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n");
    assert_eq!(client.head(), "http/1.1 103 early hints\r\nlink: </a.css>\r\n\r\n");
    backend.respond("done");
    assert_eq!(client.status(), 200);
}

#[test]
fn backend_decides_whether_to_continue() {
    let script = Script::start("");
    let mut client = script.request("POST /", "expect: 100-continue\r\ncontent-length: 4\r\n");
    let mut backend = script.accept();
    assert!(backend.head().contains("expect: 100-continue"));
    backend.send("HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n");
    assert_eq!(client.status(), 401);
    assert_eq!(backend.rest(), "", "a connection that is owed a body is not reused");
}

#[test]
fn early_error_reaches_a_client_that_is_still_uploading() {
    let script = Script::start("");
    let (mut client, mut backend) = script.forward("POST /", ENDLESS);
    let mut upload = client.0.get_ref().try_clone().unwrap();
    let uploading = std::thread::spawn(move || while upload.write_all(&[b'x'; 1 << 16]).is_ok() {});
    backend.read_to("x");
    backend.send("HTTP/1.1 413 Too Large\r\ncontent-length: 3\r\n\r\nbig");
    // With unread input, so that the close is a reset.
    drop(backend);
    assert_eq!((client.status(), &*client.read_to("big")), (413, "big"));
    client.shut_down_sending();
    uploading.join().unwrap();
}

#[test]
fn upload_continues_after_an_early_success() {
    let script = Script::start("");
    let (mut client, mut backend) = script.forward("POST /", "content-length: 4\r\n");
    backend.respond("accepted");
    client.read_to("accepted");
    client.send("bodyGET /next HTTP/1.1\r\nhost: one.test\r\n\r\n");
    assert_eq!(backend.read_to("body"), "body");
    // So that the next request needs a new connection, however long the first was idle.
    drop(backend);
    assert!(script.accept().head().starts_with("get /next "));
}

#[test]
fn transfer_may_outlast_the_timeouts_while_it_makes_progress() {
    const STEPS: usize = 25;
    let clock = ManualClock::new();
    let script = Script::with_clock("idle_timeout = '2s'\ntry_timeout = '2s'", clock.clone());
    let length = format!("content-length: {STEPS}\r\n");
    let (mut uploader, mut receiver) = script.forward("POST /", &length);
    let (mut downloader, mut sender) = script.forward("GET /", "");
    sender.send(&format!("HTTP/1.1 200 OK\r\n{length}\r\n"));
    assert_eq!(downloader.status(), 200);
    for _ in 0..STEPS {
        clock.advance(Duration::from_millis(250));
        uploader.send("x");
        receiver.read_to("x");
        sender.send("x");
        downloader.read_to("x");
    }
    receiver.respond("");
    assert_eq!(uploader.status(), 200);
}

#[test]
fn idle_timeout_is_per_route_and_a_silent_stream_is_no_failure() {
    let keys = "route = [{ pool = 'app' }, { path = '/short', pool = 'app', idle_timeout = '1s' }]";
    let clock = ManualClock::new();
    let script = Script::with_clock(keys, clock.clone());
    let [mut long, mut short] = ["GET /", "GET /short"].map(|request| {
        let (mut client, mut backend) = script.forward(request, "");
        backend.send(STREAM_START);
        client.read_to("first\r\n");
        (client, backend)
    });
    run_clock(&clock);
    assert_eq!(short.0.rest(), "", "cut off, without a last chunk");
    long.1.send("4\r\nlate\r\n");
    long.0.read_to("late");
    assert!(!script.fixture.metrics().contains("balancer_backend_failures_total{"));

    let mut unanswered = script.forward("GET /short", "");
    let mut unfinished = script.forward("POST /short", "content-length: 4\r\n");
    assert_eq!([unanswered.0.status(), unfinished.0.status()], [504, 408]);
}

#[test]
fn open_streams_do_not_count_as_requests_in_flight() {
    let script = Script::start("in_flight_max = 2");
    let streams = [(); 10].map(|()| {
        let (mut client, mut backend) = script.forward("GET /", "");
        backend.send(STREAM_START);
        client.read_to("first\r\n");
        (client, backend)
    });
    let waiting = [(); 2].map(|()| script.forward("GET /", ""));
    assert_eq!(script.fixture.get("/").status, 503, "requests without a response do count");
    drop((streams, waiting));
    wait_until("everything is released", || script.fixture.in_flight() == 0);
}

/// Large enough to be spliced, and different at every offset.
fn large_body() -> String {
    (0..400_000).map(|n| format!("{n:07},")).collect()
}

fn assert_receives(peer: &mut Peer, expected: &str) {
    let mut received = vec![0; expected.len()];
    peer.0.read_exact(&mut received).unwrap();
    assert!(received == expected.as_bytes());
}

/// Sends from another thread, since the receiver is the test too.
fn send_in_background(peer: &Peer, text: String) {
    let mut socket = peer.0.get_ref().try_clone().unwrap();
    std::thread::spawn(move || socket.write_all(text.as_bytes()).unwrap());
}

#[test]
fn spliced_bodies_end_exactly_at_their_length() {
    let (script, body) = (Script::start("backend_keepalive = '1m'"), large_body());
    let length = format!("content-length: {}\r\n", body.len());
    let (mut client, mut backend) = script.forward("PUT /", &length);
    send_in_background(&client, format!("{body}GET /next HTTP/1.1\r\nhost: one.test\r\n\r\n"));
    assert_receives(&mut backend, &body);
    send_in_background(&backend, format!("HTTP/1.1 200 OK\r\n{length}\r\n{body}"));
    assert_eq!(client.status(), 200);
    assert_receives(&mut client, &body);
    let next = backend.head();
    assert!(
        next.starts_with("get /next ") && next.contains("x-forwarded-for"),
        "not parsed as a request: {next}"
    );
    // Half of a body, and then the end.
    send_in_background(
        &backend,
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", 2 * body.len()),
    );
    assert_eq!(client.status(), 200);
    assert_receives(&mut client, &body);
    drop(backend);
    assert_eq!(client.rest(), "");
}

#[test]
fn surplus_after_a_spliced_response_reaches_no_client() {
    let (script, body) = (Script::start("backend_keepalive = '1m'"), large_body());
    let (mut client, backend) = script.forward("GET /", "");
    let forged = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nforged";
    send_in_background(
        &backend,
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}{forged}", body.len()),
    );
    assert_eq!(client.status(), 200);
    assert_receives(&mut client, &body);
    client.send("GET /next HTTP/1.1\r\nhost: one.test\r\n\r\n");
    let mut second = script.accept();
    second.head();
    second.respond("real");
    assert_eq!(client.status(), 200);
    assert_receives(&mut client, "real");
}

#[test]
fn held_response_is_released_while_the_backend_keeps_sending() {
    // The second backend, which makes a retry possible, has no weight.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let backends =
        format!("['{}', {{ address = 'unix:/none', weight = 0 }}]", listener.local_addr().unwrap());
    let fixture = crate::fixture::Fixture::from_toml(&format!(
        "probe.kind = 'none'\nroute = [{{ backends = {backends} }}]"
    ));
    let mut client = fixture.client();
    client.send("GET", "/", "", b"").unwrap();
    let (mut backend, _) = listener.accept().unwrap();
    backend.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 60000\r\n\r\n").unwrap();
    client.stream.get_ref().set_nonblocking(true).unwrap();
    wait_until("the client has the head of the unfinished response", || {
        backend.write_all(b".").unwrap();
        client.stream.get_ref().peek(&mut [0]).is_ok()
    });
}

#[test]
fn large_upload_is_not_resent_without_its_start() {
    let script = Script::start("backend_keepalive = '1m'");
    let (mut client, mut backend) = script.forward("GET /", "");
    backend.respond("ok");
    client.read_to("ok");
    // After a second response, the connection is reused for any request.
    client.send("GET / HTTP/1.1\r\nhost: one.test\r\n\r\n");
    backend.head();
    backend.respond("again");
    client.read_to("again");

    client.send(&format!(
        "PUT / HTTP/1.1\r\nhost: one.test\r\ncontent-length: 100000\r\n\r\n{}",
        "x".repeat(20_000)
    ));
    backend.read_to("xxxx");
    drop(backend);
    assert_eq!(client.status(), 502);
}

#[test]
fn held_response_is_relayed_if_its_timeout_leads_to_no_retry() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let backends =
        format!("['{}', {{ address = 'unix:/none', weight = 0 }}]", listener.local_addr().unwrap());
    let keys = format!("probe.kind = 'none'\ntry_timeout = '2s'\nroute = [{{ backends = {backends} }}]");
    let fixture = crate::fixture::Fixture::from_toml(&keys);
    let mut client = fixture.client();
    client.send("GET", "/", "", b"").unwrap();
    let (mut backend, _) = listener.accept().unwrap();
    backend.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nsl").unwrap();
    client.stream.get_ref().peek(&mut [0]).unwrap();
    backend.write_all(b"ow").unwrap();
    assert_eq!(client.receive().unwrap().text(), "slow");
}
