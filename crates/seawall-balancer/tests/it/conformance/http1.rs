//! Runs the HTTP/1.1 cases.

use std::io::BufReader;
use std::net::SocketAddr;

use super::origin::{CANARY, Origin};
use super::table::{self, REQUESTS, RESPONSES, TRANSLATED};
use super::wire::{self, Message};
use super::{balancer, balancer_for};
use crate::fixture::Fixture;

/// What a client receives for a case and the canary pipelined after it.
pub(super) struct Received {
    /// The complete responses, without the canary's.
    pub(super) responses: Vec<Message>,
    pub(super) has_canary: bool,
    /// Whether there were bytes that belong to no complete response.
    pub(super) is_incomplete: bool,
}

pub(super) fn canary(host: &str) -> Vec<u8> {
    table::bytes(&format!("GET {CANARY} HTTP/1.1|Host: {host}|Connection: close||"))
}

/// Sends `request` and a canary, with `host` in place of the host `a`.
pub(super) fn exchange(proxy: SocketAddr, host: &str, request: &str) -> Received {
    let request = table::without_shorthands(request).replace("Host: a|", &format!("Host: {host}|"));
    let bytes = wire::read_until_closed(wire::send(proxy, &[table::bytes(&request), canary(host)].concat()));
    let mut received = Received { responses: Vec::new(), has_canary: false, is_incomplete: false };
    let mut input = &bytes[..];
    while !input.is_empty() {
        let is_head = request.starts_with("HEAD") && received.responses.is_empty();
        match Message::read_response(&mut input, is_head) {
            Some(response) if response.field("canary").is_some() => received.has_canary = true,
            Some(response) => received.responses.push(response),
            None => return Received { is_incomplete: true, ..received },
        }
    }
    received
}

/// Whether a request on a new connection is served.
pub(super) fn is_served(proxy: SocketAddr, host: &str) -> bool {
    let mut input = BufReader::new(wire::send(proxy, &canary(host)));
    Message::read_response(&mut input, false).is_some_and(|response| response.field("canary").is_some())
}

/// `summary`, followed by the requests that `origin` has received.
pub(super) fn with_requests(summary: &str, origin: &Origin) -> Vec<u8> {
    let requests: Vec<u8> = origin.take_requests().iter().flat_map(Message::render).collect();
    [summary.as_bytes(), if requests.is_empty() { b"" } else { b" " }, &requests].concat()
}

fn check_requests(cases: &str, proxy: SocketAddr, origin: &Origin) {
    table::check(cases, |_, [_, request, _]| {
        let received = exchange(proxy, "a", request);
        let mut words: Vec<String> = received.responses.iter().map(|response| response.word(1)).collect();
        words.extend(received.is_incomplete.then(|| "incomplete".to_owned()));
        words.push(if received.has_canary { "open" } else { "closed" }.to_owned());
        with_requests(&words.join(" "), origin)
    });
}

pub(super) fn host_of(case: usize) -> String {
    format!("case{case}.test")
}

/// A route per case, so that what the balancer learns about one backend does not affect the next case.
pub(super) fn balancer_per_case(protocol: &str, backends: impl Iterator<Item = SocketAddr>) -> Fixture {
    let routes: Vec<_> = backends.enumerate().map(|(case, addr)| (host_of(case), [addr])).collect();
    balancer("", protocol, &routes.iter().map(|(host, addr)| (&**host, &addr[..])).collect::<Vec<_>>())
}

/// A backend for each response case, and a balancer in front of them.
pub(super) fn response_origins() -> (Vec<Origin>, Fixture) {
    let start = |[_, _, response, _]: [&str; 4]| {
        let origin = Origin::start();
        origin.respond_with(response);
        origin
    };
    let origins: Vec<Origin> = table::rows(RESPONSES).into_iter().map(start).collect();
    let fixture = balancer_per_case("http1", origins.iter().map(|origin| origin.addr));
    (origins, fixture)
}

#[test]
fn requests_conform() {
    let origin = Origin::start();
    check_requests(REQUESTS, balancer_for(origin.addr).data, &origin);
}

#[test]
fn requests_are_translated_to_http2() {
    let origin = Origin::start();
    let second = balancer_for(origin.addr);
    check_requests(TRANSLATED, balancer("", "http2", &[("*", &[second.data])]).data, &origin);
}

#[test]
fn responses_conform() {
    let (origins, fixture) = response_origins();
    table::check(RESPONSES, |case, [name, request, _, _]| {
        let received = exchange(fixture.data, &host_of(case), request);
        if !received.has_canary {
            assert!(received.is_incomplete || request.contains("HTTP/1.0"), "{name}: the connection closed");
            assert!(is_served(fixture.data, &host_of(case)), "{name}");
        }
        let connection: &[u8] = if origins[case].connections() == 1 { b"reused " } else { b"new " };
        let responses = match &received.responses[..] {
            [] if received.is_incomplete => b"incomplete".to_vec(),
            [only] if only.word(1) == "502" => b"502".to_vec(),
            all => all.iter().flat_map(Message::render).collect(),
        };
        [connection, &responses].concat()
    });
}
