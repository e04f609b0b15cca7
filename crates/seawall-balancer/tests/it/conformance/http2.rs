//! Runs the HTTP/2 cases, and tests flow control and refused streams.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::frames::{self, Frame, PREFACE};
use super::http1::{balancer_per_case, exchange, host_of, with_requests};
use super::origin::{self, CANARY, Origin};
use super::table::{self, HTTP2_REQUESTS, HTTP2_RESPONSES};
use super::wire::Message;
use super::{balancer, balancer_for};
use crate::fixture::wait_until;

#[test]
fn requests_conform() {
    let origin = Origin::start();
    let fixture = balancer_for(origin.addr);
    table::check(HTTP2_REQUESTS, |_, [_, script, _]| {
        let (mut stream, heads) = (frames::connect(fixture.data), origin.heads());
        for (index, part) in script.split(" ; WAIT ; ").enumerate() {
            wait_until("the backend has the head", || index == 0 || origin.heads() > heads);
            // The balancer may close before it has read everything.
            drop(stream.write_all(&frames::encode(part)));
        }
        with_requests(&frames::outcome(&stream), &origin)
    });
}

/// An HTTP/2 backend that answers each request with the frames that `script` returns for its stream.
fn scripted_backend(script: impl Fn(u32) -> String + Clone + Send + 'static) -> SocketAddr {
    origin::listen(move |mut stream| {
        stream.read_exact(&mut [0; PREFACE.len()]).ok()?;
        stream.write_all(&frames::encode("SETTINGS 00 0 ; SETTINGS 01 0")).ok()?;
        loop {
            let frame = Frame::read(&stream)?;
            if frame.kind == "HEADERS" {
                stream.write_all(&frames::encode(&script(frame.stream))).ok()?;
            }
        }
    })
}

fn canary_response(stream: u32) -> String {
    format!("HEADERS 05 {stream} [:status=200|canary=1]")
}

#[test]
fn responses_conform() {
    let backends = table::rows(HTTP2_RESPONSES).into_iter().map(|[_, _, script, _]| {
        let requests = Arc::new(AtomicUsize::new(0));
        scripted_backend(move |stream| match requests.fetch_add(1, Ordering::SeqCst) {
            0 => script.to_owned(),
            _ => canary_response(stream),
        })
    });
    let fixture = balancer_per_case("http2", backends);
    table::check(HTTP2_RESPONSES, |case, [name, request, _, _]| {
        let received = exchange(fixture.data, &host_of(case), request);
        // Which of the two depends on whether the error arrives together with the head.
        if received.responses.first().map_or(received.is_incomplete, |response| response.word(1) == "502") {
            return b"failed".to_vec();
        }
        assert!(received.has_canary, "{name}");
        received.responses.iter().flat_map(Message::render).collect()
    });
}

/// RFC 9113 §8.7. A busy backend that limits the requests per connection refuses some of them repeatedly.
#[test]
fn unprocessed_post_is_sent_again() {
    let requests = Arc::new(AtomicUsize::new(0));
    let backend = scripted_backend(move |stream| match requests.fetch_add(1, Ordering::SeqCst) {
        0..3 => r"GOAWAY 00 0 <8*\x00>".to_owned(),
        3 => format!(r"RST_STREAM 00 {stream} \x00\x00\x00\x07"),
        _ => canary_response(stream),
    });
    let fixture = balancer("", "http2", &[("*", &[backend])]);
    let received = exchange(fixture.data, "a", "$POSTContent-Length: 2||hi");
    // The backend answers both requests as canaries, so any other response is the balancer's error.
    assert!(received.has_canary && received.responses.is_empty());
}

#[test]
fn burst_of_small_data_frames_is_forwarded() {
    let origin = Origin::start();
    let fixture = balancer_for(origin.addr);
    let mut stream = frames::connect(fixture.data);
    let burst = frames::encode("DATA 00 1 x").repeat(20_000);
    drop(
        stream.write_all(
            &[frames::encode("HEADERS 04 1 [$post]"), burst, frames::encode("DATA 01 1")].concat(),
        ),
    );
    assert_eq!(frames::outcome(&stream), "200");
    assert_eq!(origin.take_requests()[0].body.len(), 20_000);
}

/// Both streams share the client's connection and the backend's.
#[test]
fn stalled_stream_does_not_block_another() {
    const LEN: usize = 4_000_000;
    let origin = Origin::start();
    origin.respond_with(&format!("$OKContent-Length: {LEN}||<{LEN}*x>"));
    let second = balancer_for(origin.addr);
    let fixture = balancer("", "http2", &[("*", &[second.data])]);
    let mut stream = frames::connect(fixture.data);
    let mut receive = |script: &str, id: u32| {
        stream.write_all(&frames::encode(script)).unwrap();
        let mut len = 0;
        loop {
            let frame = Frame::read(&stream).unwrap();
            assert_eq!(frame.error(), None);
            if frame.stream == id && ["HEADERS", "DATA"].contains(&frame.kind) {
                len += if frame.kind == "DATA" { frame.payload.len() } else { 0 };
                if frame.first_flag {
                    return len;
                }
            }
        }
    };
    let open = |id: u32| format!(r"WINDOW_UPDATE 00 {id} \x01\x00\x00\x00");
    let no_window = r"SETTINGS 00 0 \x00\x04\x00\x00\x00\x00";
    let canary = format!("HEADERS 05 3 [:method=GET|$origin|:path={CANARY}]");
    assert_eq!(receive(&format!("{no_window} ; {} ; HEADERS 05 1 [$get] ; {canary}", open(0)), 3), 0);
    assert_eq!(receive(&format!("HEADERS 05 5 [$get] ; {}", open(5)), 5), LEN);
    assert_eq!(receive(&open(1), 1), LEN);
}
