//! HTTP/2 clients that try to exhaust the balancer (RFC 9113 §10.5). Each is stopped while another is served.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use seawall_testkit::clock::ManualClock;

use super::frames::{self, Frame};
use super::http1::is_served;
use super::origin::{self, Origin};
use super::{balancer, balancer_for, wire};
use crate::fixture::{Fixture, wait_until};

/// More than the socket buffers of both sides hold.
const FLOOD_BYTES_MAX: usize = 128 << 20;

/// Every RST_STREAM and GOAWAY until the connection closes.
fn errors(stream: &TcpStream) -> Vec<String> {
    let bytes = wire::read_until_closed(stream);
    let mut input = &bytes[..];
    std::iter::from_fn(|| Frame::read(&mut input)).filter_map(|frame| frame.error()).collect()
}

fn cancel(id: u32) -> String {
    format!(r"RST_STREAM 00 {id} \x00\x00\x00\x08")
}

#[test]
fn floods_of_frames_close_the_connection() {
    let origin = Origin::start();
    let fixture = balancer_for(origin.addr);
    type Unit = fn(u32) -> String;
    let floods: [(&str, &str, Unit); 6] = [
        ("rapid reset", "HEADERS 04 1 [$post]", |id| format!("HEADERS 04 {id} [$post] ; {}", cancel(id))),
        ("provoked resets", "HEADERS 04 1 [$post]", |id| {
            format!(r"HEADERS 04 {id} [$post] ; WINDOW_UPDATE 00 {id} \x7f\xff\xff\xff")
        }),
        ("malformed requests", "HEADERS 04 1 [$post]", |id| format!("HEADERS 05 {id} [$get|host=b]")),
        ("empty CONTINUATION", "HEADERS 01 1 [$get]", |_| "CONTINUATION 00 1".to_owned()),
        ("full CONTINUATION", "HEADERS 01 1 [$get]", |_| "CONTINUATION 00 1 [a=<16000*x>]".to_owned()),
        ("empty DATA", "HEADERS 04 1 [$post]", |_| "DATA 00 1".to_owned()),
    ];
    for (name, start, unit) in floods {
        let mut stream = frames::connect(fixture.data);
        stream.write_all(&frames::encode(start)).unwrap();
        let mut ids = (3..).step_by(2);
        // The round trip of the other client also paces the flood.
        let is_closed = (0..400).any(|_| {
            let batch: Vec<u8> = ids.by_ref().take(200).flat_map(|id| frames::encode(&unit(id))).collect();
            let is_closed = stream.write_all(&batch).is_err();
            assert!(is_served(fixture.data, "a"), "{name}");
            is_closed
        });
        assert!(is_closed, "{name}");
        wait_until("no request is in flight", || fixture.in_flight() == 0);
    }
}

/// A client that cancels streams while its upload on stream 1 is under way.
struct Canceller {
    stream: TcpStream,
    next_id: u32,
    clock: Arc<ManualClock>,
    origin: Origin,
    fixture: Fixture,
    /// Every RST_STREAM and GOAWAY so far.
    errors: Vec<String>,
}

impl Canceller {
    const BATCH: usize = 30;

    fn start() -> Canceller {
        let origin = Origin::start();
        let clock = ManualClock::new();
        let config = format!("probe.kind = 'none'\nroute = [{{ backends = ['{}'] }}]", origin.addr);
        let fixture = Fixture::with_clock(&config, clock.clone());
        let mut stream = frames::connect(fixture.data);
        stream.write_all(&frames::encode("HEADERS 04 1 [$post]")).unwrap();
        Canceller { stream, next_id: 3, clock, origin, fixture, errors: Vec::new() }
    }

    /// Sends `script`, and reads up to the first frame that `is_awaited`. False if the connection has closed.
    fn exchange(&mut self, script: &str, is_awaited: impl Fn(&Frame) -> bool) -> bool {
        drop(self.stream.write_all(&frames::encode(script)));
        while let Some(frame) = Frame::read(&self.stream) {
            self.errors.extend(frame.error());
            if is_awaited(&frame) {
                return true;
            }
        }
        false
    }

    /// Each stream is reset only after the balancer has accepted it, so that `h2` does not count it.
    fn cancel_batch(&mut self) -> bool {
        let ids = (self.next_id..).step_by(2).take(Self::BATCH);
        self.next_id += 2 * Self::BATCH as u32;
        let opens: Vec<_> = ids.clone().map(|id| format!("HEADERS 04 {id} [$post]")).collect();
        let resets: Vec<_> = ids.map(cancel).collect();
        let is_pong = |frame: &Frame| frame.kind == "PING" && frame.first_flag;
        [opens, resets]
            .iter()
            .all(|batch| self.exchange(&(batch.join(" ; ") + " ; PING 00 0 12345678"), is_pong))
    }

    fn finish_upload(&mut self) -> bool {
        self.exchange("DATA 01 1 x", |frame| frame.kind == "HEADERS" && frame.stream == 1)
    }
}

#[test]
fn steady_cancellations_keep_the_connection() {
    let mut client = Canceller::start();
    for _ in 0..30 {
        assert!(client.cancel_batch(), "{:?}", client.errors);
        client.clock.advance(Duration::from_millis(350));
    }
    assert!(client.finish_upload());
    assert_eq!(client.errors, [""; 0]);
}

#[test]
fn cancelling_answered_streams_keeps_the_connection() {
    let mut client = Canceller::start();
    client.origin.respond_with("$OKTransfer-Encoding: chunked||1|x|");
    for id in (3..).step_by(2).take(300) {
        let is_answered = client.exchange(&format!("HEADERS 05 {id} [$get]"), |frame| frame.kind == "DATA");
        assert!(is_answered, "{:?}", client.errors);
        client.stream.write_all(&frames::encode(&cancel(id))).unwrap();
    }
    assert!(client.finish_upload());
    assert_eq!(client.errors, [""; 0]);
}

#[test]
fn resets_of_accepted_streams_drain_and_then_close_the_connection() {
    let mut client = Canceller::start();
    assert!((0..15).all(|_| client.cancel_batch()), "{:?}", client.errors);
    assert_eq!(client.errors, ["GOAWAY NO_ERROR"]);
    assert!(client.finish_upload());

    assert!(!(0..15).all(|_| client.cancel_batch()));
    assert_eq!(client.errors.last().unwrap(), "GOAWAY ENHANCE_YOUR_CALM");
    assert!(is_served(client.fixture.data, "a"));
}

#[test]
fn streams_above_the_limit_are_refused() {
    let silent = origin::listen(|mut stream| std::io::copy(&mut stream, &mut std::io::sink()).ok().map(drop));
    let fixture = balancer_for(silent);
    let mut stream = frames::connect(fixture.data);
    let requests: Vec<String> = (0..129).map(|n| format!("HEADERS 05 {} [$get]", 2 * n + 1)).collect();
    stream.write_all(&frames::encode(&requests.join(" ; "))).unwrap();
    let refusal = std::iter::from_fn(|| Frame::read(&stream)).find(|frame| frame.error().is_some()).unwrap();
    assert_eq!((refusal.stream, &*refusal.error().unwrap()), (257, "RST_STREAM REFUSED_STREAM"));
}

/// The balancer stops reading instead of queueing acknowledgements, and closes the connection as idle.
#[test]
fn client_that_reads_no_acknowledgements_is_closed() {
    let origin = Origin::start();
    let fixture = balancer("client_keepalive = '500ms'", "http1", &[("*", &[origin.addr])]);
    for frame in ["PING 00 0 12345678", "SETTINGS 00 0"] {
        let (mut stream, batch) = (frames::connect(fixture.data), frames::encode(frame).repeat(4096));
        let flood = std::thread::spawn(move || {
            (0..FLOOD_BYTES_MAX / batch.len()).find_map(|_| stream.write_all(&batch).err())
        });
        assert!(is_served(fixture.data, "a"), "{frame}");
        let error = flood.join().unwrap().expect("the balancer stops reading");
        assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "{frame}");
    }
}

#[test]
fn client_that_opens_no_window_is_closed() {
    let origin = Origin::start();
    origin.respond_with("$OKContent-Length: 1000000||<1000000*x>");
    let keys = "idle_timeout = '1s'\nclient_keepalive = '500ms'";
    let fixture = balancer(keys, "http1", &[("*", &[origin.addr])]);
    let script = r"SETTINGS 00 0 \x00\x04\x00\x00\x00\x00 ; HEADERS 05 1 [$get]";
    let stream = wire::send(fixture.data, &[frames::PREFACE, &frames::encode(script)].concat());
    assert!(is_served(fixture.data, "a"));
    assert_eq!(errors(&stream)[..2], ["RST_STREAM INTERNAL_ERROR", "GOAWAY NO_ERROR"]);
    wait_until("no request is in flight", || fixture.in_flight() == 0);
}
