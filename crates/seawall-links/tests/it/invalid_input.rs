//! Invalid input gets a stable error code and stores nothing.

use seawall_testkit::http::Response;
use seawall_testkit::http::send;

use crate::client::{all_codes, call, shorten};
use crate::support::{Process, config, start_fresh};

async fn assert_rejected(p: &Process, response: Response, status: u16, code: &str) {
    assert_eq!((response.status, response.error_code().as_str()), (status, code), "{response:?}");
    assert!(all_codes(p.addr, 10).await.is_empty(), "something was stored");
}

#[tokio::test]
async fn invalid_bodies_urls_and_aliases_get_error_codes() {
    let (_data, p) = start_fresh(config()).await;
    let long = format!(r#"{{"url":"https://example.org/{}"}}"#, "a".repeat(2048));
    for (body, code) in [
        ("", "bad_json"),
        ("{", "bad_json"),
        ("url=https://example.org/", "bad_json"),
        ("[]", "bad_body"),
        ("{}", "bad_body"),
        (r#"{"url":7}"#, "bad_body"),
        (r#"{"url":"https://example.org/","alais":"x"}"#, "bad_body"),
        (r#"{"url":"example.org"}"#, "bad_url"),
        (r#"{"url":"ftp://example.org/"}"#, "bad_scheme"),
        (r#"{"url":"javascript:alert(1)"}"#, "bad_scheme"),
        (r#"{"url":"http://u:p@example.org/"}"#, "url_credentials"),
        (r#"{"url":"http://0x7f.1/"}"#, "private_target"),
        (r#"{"url":"http://[::ffff:10.0.0.1]/"}"#, "private_target"),
        (r#"{"url":"http://localhost:8500/"}"#, "private_target"),
        (r#"{"url":"http://links.localhost:8080/abc"}"#, "own_domain"),
        (long.as_str(), "url_too_long"),
        (r#"{"url":"https://example.org/","alias":"a"}"#, "bad_alias"),
        (r#"{"url":"https://example.org/","alias":"a b c"}"#, "bad_alias"),
        (r#"{"url":"https://example.org/","alias":"metrics"}"#, "bad_alias"),
    ] {
        assert_rejected(&p, shorten(p.addr, body).await, 400, code).await;
    }
    let unknown = shorten(p.addr, r#"{"url":"https://example.org/","alais":"x"}"#).await;
    assert!(unknown.text().contains("`alais`"), "{unknown:?}");
    for key in ["", "ü", &"k".repeat(256), "a\r\nIdempotency-Key: b"] {
        let body = r#"{"url":"https://example.org/"}"#;
        let response =
            call(p.addr, "POST", "/api/v1/links", &format!("Idempotency-Key: {key}\r\n"), body).await;
        assert_rejected(&p, response, 400, "bad_idempotency_key").await;
    }
    p.stop().await;
}

#[tokio::test]
async fn oversized_body_is_rejected_with_413() {
    let (_data, p) = start_fresh(config()).await;
    let body = format!(r#"{{"url":"https://example.org/{}"}}"#, "a".repeat(1 << 20));
    assert_rejected(&p, shorten(p.addr, &body).await, 413, "body_too_large").await;
    let head =
        "POST /api/v1/links HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n";
    let chunk = format!("10000\r\n{}\r\n", "a".repeat(0x10000));
    let chunked = format!("{head}{}0\r\n\r\n", chunk.repeat(16));
    assert_rejected(&p, send(p.addr, chunked.as_bytes(), false).await, 413, "body_too_large").await;
    // With `Expect: 100-continue` the rejection comes before the body is sent.
    let expect_continue =
        "POST /api/v1/links HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1048576\r\n\r\n";
    assert_rejected(&p, send(p.addr, expect_continue.as_bytes(), false).await, 413, "body_too_large").await;
    p.stop().await;
}

#[tokio::test]
async fn half_closed_connection_gets_a_response() {
    let (_data, p) = start_fresh(config()).await;
    for partial in [
        "POST /api/v1/links HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{\"url\":\"https://exam",
        "POST /api/v1/links HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nff\r\n{\"url\":",
    ] {
        assert_rejected(&p, send(p.addr, partial.as_bytes(), true).await, 400, "incomplete_body").await;
    }
    // A half-close after a complete request is still served.
    let whole = "GET /nothere HTTP/1.1\r\nHost: x\r\n\r\n";
    assert_eq!(send(p.addr, whole.as_bytes(), true).await.status, 404);
    p.stop().await;
}

#[tokio::test]
async fn too_many_headers_are_rejected_with_431() {
    let (_data, p) = start_fresh(config()).await;
    let headers: String = (0..10_000).map(|i| format!("x-{i}: y\r\n")).collect();
    let response = call(p.addr, "POST", "/api/v1/links", &headers, r#"{"url":"https://example.org/"}"#).await;
    assert_rejected(&p, response, 431, "head_too_large").await;
    p.stop().await;
}
