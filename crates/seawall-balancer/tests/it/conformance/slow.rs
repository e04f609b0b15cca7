//! Clients that send too slowly, stop, or never end their head.

use std::io::Write;
use std::thread;
use std::time::Duration;

use super::http1::is_served;
use super::origin::Origin;
use super::{balancer, balancer_for, frames, table, wire};
use crate::fixture::{Fixture, wait_until};

fn impatient(origin: &Origin) -> Fixture {
    let keys = "head_timeout = '1s'\nidle_timeout = '1s'\nclient_keepalive = '500ms'";
    balancer(keys, "http1", &[("*", &[origin.addr])])
}

#[test]
fn clients_that_stop_sending_are_closed() {
    let origin = Origin::start();
    let fixture = impatient(&origin);
    let http2 =
        |script| [frames::PREFACE, &frames::encode("SETTINGS 00 0"), &frames::encode(script)].concat();
    let cases = [
        ("nothing", Vec::new(), ""),
        ("half a head", table::bytes("$GETA: 1"), "HTTP/1.1 408"),
        ("half a body", table::bytes("$POSTContent-Length: 5||hi"), "HTTP/1.1 408"),
        ("half a chunk size", table::bytes("$CHUNKED2|hi|1"), "HTTP/1.1 408"),
        ("half the trailers", table::bytes("$CHUNKED0|A: 1|"), "HTTP/1.1 408"),
        ("half a preface", frames::PREFACE[..18].to_vec(), ""),
        ("half a field block", http2("HEADERS 01 1 [$get]"), ""),
        ("a stream without its end", http2("HEADERS 04 1 [$post]"), ""),
    ];
    let streams = cases.map(|(name, bytes, response)| (name, wire::send(fixture.data, &bytes), response));
    assert!(is_served(fixture.data, "a"));
    for (name, stream, response) in streams {
        let received = wire::read_until_closed(stream);
        assert!(received.starts_with(response.as_bytes()), "{name}: {}", table::show(&received));
    }
    assert!(origin.take_requests().is_empty());
    wait_until("no request is in flight", || fixture.in_flight() == 0);
}

#[test]
fn trickling_a_head_does_not_extend_its_timeout() {
    let origin = Origin::start();
    let fixture = impatient(&origin);
    let stream = wire::send(fixture.data, &table::bytes("$GETA: "));
    let mut writer = stream.try_clone().unwrap();
    thread::spawn(move || {
        while writer.write_all(b"a").is_ok() {
            thread::sleep(Duration::from_millis(20));
        }
    });
    assert!(wire::read_until_closed(&stream).starts_with(b"HTTP/1.1 408"));
    drop(stream.shutdown(std::net::Shutdown::Both));
}

#[test]
fn client_that_stops_reading_releases_its_backend() {
    let origin = Origin::start();
    origin.respond_with("$OKContent-Length: 32000000||<32000000*x>");
    let fixture = impatient(&origin);
    let stream = wire::send(fixture.data, &table::bytes("$GET|"));
    wait_until("the request is forwarded", || origin.heads() == 1);
    wait_until("the request has ended", || fixture.in_flight() == 0);
    assert!(wire::read_until_closed(stream).len() < 32_000_000);
}

/// The response arrives although the head never ends, so the balancer has not kept it.
#[test]
fn endless_head_is_refused_at_the_limit() {
    let origin = Origin::start();
    let fixture = balancer_for(origin.addr);
    for (start, status) in
        [("GET /", "414"), ("$GETA: ", "431"), ("$CHUNKED1;", "400"), ("$CHUNKED0|A: ", "400")]
    {
        let received =
            wire::read_until_closed(wire::send(fixture.data, &table::bytes(&format!("{start}<1000000*a>"))));
        assert!(received.starts_with(format!("HTTP/1.1 {status}").as_bytes()), "{}", table::show(&received));
    }
}
