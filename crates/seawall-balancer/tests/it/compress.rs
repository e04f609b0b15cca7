//! Compression of backends' responses.

use std::io::{Read, Write};

use seawall_policy::Rng;
use seawall_testkit::http::Response;

use crate::script::Script;

const ROUTE: &str = "route = [{ pool = 'app', compress = { types = ['text/*', '*+json'] } }]";

/// The backend responds with `head`, whose lines are separated by `|`, and `body`.
fn exchange(script: &Script, accepted: &str, head: &str, body: &str) -> Response {
    let mut client = script.fixture.client();
    client.send("GET", "/", &format!("Accept-Encoding: {accepted}\r\n"), b"").unwrap();
    let mut backend = script.accept();
    backend.head();

    let head = head.replace('|', "\r\n");
    let message =
        format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    std::thread::scope(|scope| {
        scope.spawn(|| backend.send(&message));
        client.receive().unwrap()
    })
}

fn decode(response: &Response) -> String {
    let body = response.body.as_slice();
    let decoder: Box<dyn Read + '_> = match response.header("content-encoding") {
        Some("gzip") => Box::new(flate2::read::GzDecoder::new(body)),
        Some("zstd") => Box::new(zstd::Decoder::new(body).unwrap()),
        _ => Box::new(body),
    };
    std::io::read_to_string(decoder).unwrap()
}

/// Decodes as much as the start of a compressed body holds.
fn decode_start(encoding: &str, start: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::new();
    let mut decoder: Box<dyn Write + '_> = match encoding {
        "gzip" => Box::new(flate2::write::GzDecoder::new(&mut decoded)),
        _ => Box::new(zstd::stream::write::Decoder::new(&mut decoded).unwrap()),
    };
    decoder.write_all(start).unwrap();
    decoder.flush().unwrap();
    drop(decoder);
    decoded
}

#[test]
fn bodies_survive_each_encoding_and_reused_compressors() {
    let script = Script::start(ROUTE);
    let head = "200 OK|content-type: Application/LD+JSON; charset=utf-8|etag: \"1\"|accept-ranges: bytes";
    let mut rng = Rng::new(1);

    for numbers in [20, 10_000, 30] {
        let body: String = (0..numbers).map(|_| rng.next_u64().to_string()).collect();
        for (accepted, encoding) in
            [("gzip, zstd", Some("zstd")), ("gzip, zstd;q=0", Some("gzip")), ("br", None)]
        {
            let response = exchange(&script, accepted, head, &body);
            assert!(decode(&response) == body, "{accepted}, {numbers}");
            assert_eq!(response.header("content-encoding"), encoding);
            assert_eq!(response.header("vary"), Some("Accept-Encoding"));

            let expected =
                if encoding.is_some() { [Some("W/\"1\""), None] } else { [Some("\"1\""), Some("bytes")] };
            assert_eq!(["etag", "accept-ranges"].map(|name| response.header(name)), expected);
        }
    }
}

#[test]
fn streams_and_other_unsuitable_responses_pass_unchanged() {
    let script = Script::start(ROUTE);
    for (head, length) in [
        ("200 OK|content-type: text/plain", 255),
        ("200 OK", 300),
        ("200 OK|content-type: image/png", 300),
        ("200 OK|content-type: text/event-stream; charset=utf-8", 300),
        ("200 OK|content-type: application/grpc-web+json", 300),
        ("200 OK|content-type: text/plain|x-accel-buffering: no", 300),
        ("200 OK|content-type: text/plain|cache-control: public, no-transform", 300),
        ("200 OK|content-type: text/plain|content-encoding: br", 300),
        ("206 Partial Content|content-type: text/plain|content-range: bytes 0-299/900", 300),
    ] {
        let body = "x".repeat(length);
        assert_eq!(exchange(&script, "gzip", head, &body).text(), body, "{head}");
    }
}

#[test]
fn undeclared_stream_is_not_delayed_and_a_cut_stays_visible() {
    let script = Script::start(ROUTE);
    for encoding in ["gzip", "zstd"] {
        let fields = format!("accept-encoding: {encoding}\r\ncontent-length: 0\r\n");
        let (mut client, mut backend) = script.forward("POST /", &fields);
        backend.send("HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ntransfer-encoding: chunked\r\n\r\n");

        backend.send("5\r\nfirst\r\n");
        assert!(client.head().contains(&format!("content-encoding: {encoding}")));
        let mut received = Vec::new();
        while received.is_empty() || decode_start(encoding, &received) != b"first" {
            let size = u64::from_str_radix(client.read_to("\r\n").trim(), 16).unwrap();
            client.0.by_ref().take(size).read_to_end(&mut received).unwrap();
            client.read_to("\r\n");
        }

        drop(backend);
        assert_eq!(client.rest(), "");
    }
}
