//! Blocking queries: when they block and which changes wake them.

use std::time::Duration;

use seawall_registry::Config;
use seawall_testkit::http::Response;
use seawall_testkit::wait::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::harness::{ConsulResponse, HANG, TestRegistry, registry, registry_with};

/// How long a query must stay blocked to count as not woken.
const QUIET: Duration = Duration::from_millis(300);

/// Asserts that `query` blocks, then applies `change` and returns the response.
async fn woken_by(r: &TestRegistry, query: &str, change: impl Future<Output = ()>) -> Response {
    let mut pending = std::pin::pin!(r.get(query));
    assert!(timeout(QUIET, &mut pending).await.is_err(), "{query} did not wait");
    change.await;
    timeout(HANG, pending).await.expect("woken")
}

#[tokio::test]
async fn watcher_sees_first_registration_and_last_deregistration() {
    let r = registry().await;
    let empty = r.get("/v1/health/service/web").await;
    let query = format!("/v1/health/service/web?wait=1m&index={}", empty.index());
    let first = woken_by(&r, &query, r.register_web("web", "10m")).await;
    assert_eq!(first.json().as_array().unwrap().len(), 1);
    assert!(first.index() > empty.index());
    let query = format!("/v1/health/service/web?wait=1m&index={}", first.index());
    let removed = woken_by(&r, &query, r.put_ok("/v1/agent/service/deregister/web", "")).await;
    assert_eq!(removed.text(), "[]");
    assert!(removed.index() > first.index());
}

#[tokio::test]
async fn unrelated_write_wakes_no_watcher() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    let index = r.get("/v1/health/service/web").await.index();
    let query = format!("/v1/health/service/web?wait=1m&index={index}");
    let mut pending = std::pin::pin!(r.get(&query));
    assert!(timeout(QUIET, &mut pending).await.is_err());
    r.register(r#"{"Name":"db"}"#).await;
    r.put_ok("/v1/kv/a", "x").await;
    r.register_web("web", "10m").await; // An identical re-registration.
    assert!(timeout(QUIET, &mut pending).await.is_err(), "woken by an unrelated change");
}

#[tokio::test]
async fn timed_out_query_returns_same_body_and_index() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    let first = r.get("/v1/health/service/web").await;
    let second = r.get(&format!("/v1/health/service/web?wait=200ms&index={}", first.index())).await;
    assert_eq!((second.status, second.index(), second.body), (200, first.index(), first.body));
}

#[tokio::test]
async fn future_index_returns_immediately() {
    let r = registry().await;
    let response = timeout(HANG, r.get("/v1/kv/a?index=1000000&wait=5m")).await;
    assert_eq!(response.expect("an immediate response").status, 404);
    assert_eq!(r.get("/v1/catalog/services?index=0&wait=5m").await.status, 200);
}

#[tokio::test]
async fn every_list_endpoint_wakes_its_watchers() {
    let r = registry().await;
    let cases = [
        ("/v1/catalog/nodes", "/v1/catalog/register", r#"{"Node":"n2","Address":"10.0.0.2"}"#),
        ("/v1/catalog/services", "/v1/agent/service/register", r#"{"Name":"a"}"#),
        ("/v1/catalog/service/b", "/v1/agent/service/register", r#"{"Name":"b"}"#),
        ("/v1/catalog/node/registry-1", "/v1/agent/service/register", r#"{"Name":"c"}"#),
        ("/v1/health/state/any", "/v1/agent/service/register", r#"{"Name":"d","Check":{"TTL":"10m"}}"#),
        ("/v1/health/checks/d", "/v1/agent/check/warn/service:d", ""),
        ("/v1/health/node/registry-1", "/v1/agent/check/pass/service:d", ""),
        ("/v1/kv/x/y", "/v1/kv/x/y", "1"),
        ("/v1/kv/x/?recurse", "/v1/kv/x/z", "1"),
        ("/v1/kv/?keys", "/v1/kv/other", "1"),
        ("/v1/session/list", "/v1/session/create", ""),
        ("/v1/session/node/registry-1", "/v1/session/create", ""),
    ];
    for (read, write, body) in cases {
        let before = r.get(read).await;
        let separator = if read.contains('?') { '&' } else { '?' };
        let query = format!("{read}{separator}wait=1m&index={}", before.index());
        let after = woken_by(&r, &query, r.put_ok(write, body)).await;
        assert!(after.index() > before.index(), "{read}");
        assert_ne!(after.body, before.body, "{read}");
    }
}

#[tokio::test]
async fn deleting_a_key_wakes_watchers_with_404() {
    let r = registry().await;
    r.put_ok("/v1/kv/x/y", "1").await;
    for read in ["/v1/kv/x/y?wait=1m", "/v1/kv/x?recurse&wait=1m"] {
        r.put_ok("/v1/kv/x/y", "1").await;
        let index = r.get(read).await.index();
        let delete = async {
            assert_eq!(r.call("DELETE", "/v1/kv/x/y", b"").await.text(), "true");
        };
        let after = woken_by(&r, &format!("{read}&index={index}"), delete).await;
        assert_eq!((after.status, after.text()), (404, ""), "{read}");
        assert!(after.index() > index);
    }
}

#[tokio::test]
async fn agent_service_blocks_on_content_hash() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    let hash = r.get("/v1/agent/service/web").await.header("X-Consul-ContentHash").unwrap().to_owned();
    let query = format!("/v1/agent/service/web?wait=1m&hash={hash}");
    let mut pending = std::pin::pin!(r.get(&query));
    r.put_ok("/v1/agent/check/warn/service:web", "").await;
    assert!(timeout(QUIET, &mut pending).await.is_err(), "a health change does not change the definition");
    r.register(r#"{"Name":"web","Port":81}"#).await;
    let after = timeout(HANG, pending).await.unwrap();
    assert_eq!(after.json()["Port"], 81);
}

#[tokio::test]
async fn identical_watchers_share_one_encoded_response() {
    let r = registry().await;
    r.register_web("web", "10m").await;
    let index = r.get("/v1/health/service/web").await.index();
    let query = format!("/v1/health/service/web?wait=1m&index={index}");
    let encoded_before = r.metric("answers_made_total");
    let watch = || async {
        let response = r.get(&query).await;
        assert_eq!(response.json()[0]["Checks"][1]["Status"], "warning");
    };
    let all = async { tokio::join!(watch(), watch(), watch(), watch(), watch(), watch(), watch(), watch()) };
    let change = async {
        eventually("all are waiting", async || r.metric("watchers") == 8).await;
        r.put_ok("/v1/agent/check/warn/service:web", "").await;
    };
    timeout(HANG, async { tokio::join!(all, change) }).await.expect("all woken");
    assert_eq!(r.metric("answers_made_total"), encoded_before + 1);
}

#[tokio::test]
async fn watcher_limit_is_separate_from_in_flight_limit() {
    let r = registry_with(Config { in_flight_max: 1, watchers_max: 2, ..Config::default() }).await;
    let query = "/v1/kv/a?index=1&wait=1m";
    let (mut one, mut two) = (std::pin::pin!(r.get(query)), std::pin::pin!(r.get(query)));
    tokio::select! {
        response = &mut one => panic!("{response:?}"),
        () = eventually("one query waits", async || r.metric("watchers") == 1) => {}
    }
    tokio::select! {
        response = &mut two => panic!("{response:?}"),
        () = eventually("both queries wait", async || r.metric("watchers") == 2) => {}
    }
    let third = r.get(query).await;
    assert_eq!(third.status, 503);
    assert!(third.text().starts_with("Too many clients are waiting"), "{}", third.text());
    assert_eq!(r.get("/v1/status/leader").await.status, 200, "the only in-flight permit is free");
    r.put_ok("/v1/kv/a", "1").await;
    let both = timeout(HANG, async { tokio::join!(one, two) }).await.unwrap();
    assert_eq!((both.0.status, both.1.status), (200, 200));
}

#[tokio::test]
async fn shutdown_ends_blocking_queries() {
    let r = registry().await;
    let query = b"GET /v1/kv/a?index=1&wait=5m HTTP/1.1\r\nHost: r\r\n\r\n";
    let mut stream = tokio::net::TcpStream::connect(r.addr).await.unwrap();
    stream.write_all(query).await.unwrap();
    eventually("the query is waiting", async || r.metric("watchers") == 1).await;
    r.stop().await;
    let mut received = Vec::new();
    timeout(HANG, stream.read_to_end(&mut received)).await.unwrap().unwrap();
    assert!(received.starts_with(b"HTTP/1.1 404"), "{}", String::from_utf8_lossy(&received));
}

#[tokio::test]
async fn disconnected_watcher_releases_its_permit() {
    let r = registry().await;
    let mut stream = tokio::net::TcpStream::connect(r.addr).await.unwrap();
    let query = b"GET /v1/kv/a?index=1&wait=5m HTTP/1.1\r\nHost: r\r\n\r\n";
    stream.write_all(query).await.unwrap();
    eventually("the watcher is counted", async || r.metric("watchers") == 1).await;
    drop(stream);
    eventually("the watcher is released", async || r.metric("watchers") == 0).await;
}
