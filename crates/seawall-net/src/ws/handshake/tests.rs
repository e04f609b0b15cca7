//! One test per server-side MUST in RFC 6455, section 4.2.

use std::net::SocketAddr;

use seawall_policy::Mono;
use seawall_policy::retry::Attempt;

use super::*;

/// The request of section 1.3.
const EXAMPLE: &[(&str, &str)] = &[
    ("host", "server.example.com"),
    ("upgrade", "websocket"),
    ("connection", "Upgrade"),
    ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ("origin", "http://example.com"),
    ("sec-websocket-protocol", "chat, superchat"),
    ("sec-websocket-version", "13"),
];

fn handshake(method: &Method, headers: &[(&str, &str)]) -> (bool, Result<HeaderMap, Problem>) {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::try_from(*value).unwrap());
    }
    let head = Head {
        method,
        path: "/",
        query: None,
        host: "server.example.com",
        headers: &map,
        peer: SocketAddr::from(([127, 0, 0, 1], 9)),
        attempt: Attempt::FIRST,
        deadline: Mono(0),
    };
    let mut out = InlineResponse::default();
    let accepted = accept(&head, &mut out).map(|()| out.headers);
    (is_upgrade(&head), accepted)
}

/// Sends the example request with the values of one header replaced.
fn with_header(name: &str, lines: &[&str]) -> Result<HeaderMap, Problem> {
    let others = EXAMPLE.iter().filter(|(known, _)| *known != name).copied();
    let headers: Vec<_> = others.chain(lines.iter().map(|line| (name, *line))).collect();
    handshake(&Method::GET, &headers).1
}

fn status(result: Result<HeaderMap, Problem>) -> u16 {
    result.map_or_else(|problem| problem.status.as_u16(), |_| 101)
}

#[test]
fn rfc_example_handshake_is_accepted() {
    let (is_upgrade, accepted) = handshake(&Method::GET, EXAMPLE);
    let accepted = accepted.unwrap();
    assert!(is_upgrade);
    assert_eq!(accepted[SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    assert_eq!(
        (&accepted[UPGRADE], &accepted[CONNECTION]),
        (&"websocket".parse().unwrap(), &"Upgrade".parse().unwrap())
    );
}

#[test]
fn subprotocols_and_extensions_are_not_negotiated() {
    let accepted =
        with_header("sec-websocket-extensions", &["permessage-deflate; client_max_window_bits"]).unwrap();
    assert_eq!(accepted.len(), 3, "{accepted:?}");
}

#[test]
fn method_must_be_get() {
    let (is_upgrade, result) = handshake(&Method::POST, EXAMPLE);
    assert!(is_upgrade);
    assert_eq!(status(result), 400);
}

#[test]
fn host_header_is_required() {
    assert_eq!(status(with_header("host", &[])), 400);
}

#[test]
fn upgrade_must_list_websocket_in_any_case() {
    for lines in [&["WebSocket"][..], &["h2c, websocket"], &["h2c", " WEBSOCKET "]] {
        assert_eq!(status(with_header("upgrade", lines)), 101, "{lines:?}");
    }
    for lines in [&[][..], &["h2c"], &["websockets"], &["web socket"], &["websocket/13"], &[""]] {
        assert_eq!(status(with_header("upgrade", lines)), 426, "{lines:?}");
    }
}

#[test]
fn connection_must_list_upgrade_in_any_case() {
    for lines in
        [&["UPGRADE"][..], &["keep-alive, Upgrade"], &["keep-alive", "upgrade"], &["keep-alive,,upgrade"]]
    {
        assert_eq!(status(with_header("connection", lines)), 101, "{lines:?}");
    }
    for lines in [&[][..], &["keep-alive"], &["close"], &["upgraded"]] {
        assert_eq!(status(with_header("connection", lines)), 426, "{lines:?}");
    }
}

#[test]
fn key_must_be_one_16_byte_base64_value() {
    // The second is the RFC's example from section 4.1, which has trailing bits set.
    for key in ["dGhlIHNhbXBsZSBub25jZQ==", "AQIDBAUGBwgJCgsMDQ4PEC==", " AAAAAAAAAAAAAAAAAAAAAA== "] {
        assert_eq!(status(with_header("sec-websocket-key", &[key])), 101, "{key}");
    }
    let valid = "dGhlIHNhbXBsZSBub25jZQ==";
    for lines in [
        &[][..],
        &[valid, valid],
        &[""],
        &["dGhlIHNhbXBsZSBub25jZQ"],
        &["dGhlIHNhbXBsZSBub25j"],
        &["dGhlIHNhbXBsZSBub25jZQAA"],
        &["dGhlIHNhbXBsZSBub25jZQA="],
        &["dGhlIHNhbXBsZSBub25jZQ===="],
        &["dGhlIHNhbXBsZ-_ub25jZQ=="],
        &["not base64 at all, no!=="],
    ] {
        assert_eq!(status(with_header("sec-websocket-key", lines)), 400, "{lines:?}");
    }
    assert_eq!(status(with_header("sec-websocket-key", &["A".repeat(4096).as_str()])), 400);
}

#[test]
fn unsupported_version_gets_426_naming_version_13() {
    use axum::response::IntoResponse;
    for lines in [&[][..], &["8"], &["013"], &["13, 8"], &["13", "8"], &[""]] {
        let problem = with_header("sec-websocket-version", lines).unwrap_err();
        assert_eq!(problem.code, "bad_websocket_version");
        let response = problem.into_response();
        assert_eq!(response.status(), 426, "{lines:?}");
        assert_eq!(response.headers()[SEC_WEBSOCKET_VERSION], "13");
        assert_eq!(response.headers()[UPGRADE], "websocket");
    }
}

#[test]
fn plain_request_gets_upgrade_required() {
    let (is_upgrade, result) = handshake(&Method::GET, &[("host", "a")]);
    assert!(!is_upgrade);
    assert_eq!(result.unwrap_err().code, "upgrade_required");
}
