use std::io::Write;
use std::time::Duration;

use proptest::prelude::*;
use seawall_net::host::End;
use seawall_net::server::Limits;
use seawall_testkit::wait::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::{HANG, TestServer};

fn start_server() -> TestServer {
    TestServer::start(64, Limits::default())
}

#[tokio::test]
async fn fast_path_and_router_both_respond() {
    let server = start_server();
    assert!(server.get("/fast").await.starts_with("HTTP/1.1 302"));
    assert!(server.get("/slow").await.ends_with("slow"));
    assert!(server.get("/fast").await.contains("server: seawall"));
}

#[tokio::test]
async fn fast_path_shares_admission_with_the_router() {
    let server = TestServer::start(1, Limits::default());
    let (fast, ready) =
        server.while_holding(1, async { (server.get("/fast").await, server.get("/-/ready").await) }).await;
    assert!(fast.starts_with("HTTP/1.1 503") && fast.contains("retry-after: 1"), "{fast}");
    assert!(fast.contains(r#""code":"overloaded""#), "{fast}");
    assert!(ready.starts_with("HTTP/1.1 200"), "operational endpoints stay available: {ready}");
    assert!(server.get("/fast").await.starts_with("HTTP/1.1 302"), "the permit was released");
}

#[tokio::test]
async fn too_many_headers_get_a_json_431() {
    let mut request = b"GET /fast HTTP/1.1\r\nHost: test\r\n".to_vec();
    for i in 0..10_000 {
        request.extend_from_slice(format!("X-{i}: y\r\n").as_bytes());
    }
    request.extend_from_slice(b"\r\n");
    let response = start_server().send_raw(&request).await;
    assert!(response.starts_with("HTTP/1.1 431") && response.contains("head_too_large"), "{response}");
}

#[tokio::test]
async fn oversized_head_gets_a_json_431() {
    let mut request = b"GET /fast HTTP/1.1\r\nHost: test\r\nX: ".to_vec();
    request.resize(4 << 20, b'y');
    let response = start_server().send_raw(&request).await;
    assert!(response.starts_with("HTTP/1.1 431") && response.contains("head_too_large"), "{response}");
}

#[tokio::test]
async fn half_closed_client_still_gets_its_response() {
    // `send_raw` shuts down the sending side before the slow response is ready.
    assert!(start_server().get("/slow").await.ends_with("slow"));
}

#[tokio::test]
async fn write_on_a_connection_that_was_reset_is_not_started() {
    let server = start_server();
    let mut used = TcpStream::connect(server.addr).await.unwrap();
    used.write_all(b"GET /slow HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"slow") {
        response.push(timeout(HANG, used.read_u8()).await.unwrap().unwrap());
    }

    // The server shares this thread, so it is frozen until the next `await`.
    let connect = || std::net::TcpStream::connect(server.addr).unwrap();
    let reset = Some(Duration::ZERO);
    for (mut client, linger) in [(used.into_std().unwrap(), reset), (connect(), reset), (connect(), None)] {
        client.write_all(b"POST /release HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        socket2::SockRef::from(&client).set_linger(linger).unwrap();
    }

    eventually("the last write is applied", async || server.release.available_permits() > 0).await;
    assert!(server.get("/slow").await.ends_with("slow"));
    assert_eq!(server.release.available_permits(), 1);
}

#[tokio::test]
async fn invalid_targets_and_headers_are_rejected() {
    let server = start_server();
    for (request, code) in [
        ("CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\n\r\n", "method_not_allowed"),
        ("GET /fast HTTP/1.1\r\n\r\n", "bad_host"),
        ("GET /fast HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", "bad_host"),
        ("GET /fast HTTP/1.1\r\nHost: a\r\nx-seawall-deadline-ms: soon\r\n\r\n", "bad_deadline"),
        ("GET /fast HTTP/1.1\r\nHost: a\r\ngrpc-timeout: 5 s\r\n\r\n", "bad_deadline"),
        ("GET /fast HTTP/1.1\r\nHost: a\r\nx-seawall-priority: urgent\r\n\r\n", "bad_priority"),
    ] {
        let response = server.send_raw(request.as_bytes()).await;
        assert!(response.contains(code), "{request:?} → {response:?}");
    }
    let authority = server.send_raw(b"GET ! HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(authority.starts_with("HTTP/1.1 400") && authority.contains(r#""code":""#), "{authority:?}");
    let long = server.get(&format!("/{}", "x".repeat(17 * 1024))).await;
    assert!(long.starts_with("HTTP/1.1 414"), "{long:?}");
}

#[tokio::test]
async fn handler_panic_closes_only_its_connection() {
    let server = start_server();
    assert_eq!(server.get("/panic").await, "");
    assert!(server.get("/fast").await.starts_with("HTTP/1.1 302"));
    assert_eq!(server.host.tasks.connection_panics(), 1);
    assert!(server.get("/-/ready").await.contains(r#""connection_panics":1"#));
}

#[tokio::test]
async fn in_flight_request_completes_after_stop() {
    let server = start_server();
    let stop = async {
        server.host.tasks.stop(HANG);
        server.get("/-/ready").await
    };
    let ready = server.while_holding(1, stop).await;
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("draining"), "{ready}");
    let end = timeout(HANG, server.host.tasks.ended()).await.unwrap();
    assert!(matches!(end, End::Stopped(d) if d.left == 0), "{end:?}");
}

#[tokio::test]
async fn drain_reports_unfinished_connections() {
    let server = start_server();
    let mut stuck = TcpStream::connect(server.addr).await.unwrap();
    stuck.write_all(b"POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\nhalf").await.unwrap();
    eventually("the request is admitted", async || server.admission.in_flight() == 1).await;
    server.host.tasks.stop(Duration::from_millis(400));
    let end = timeout(HANG, server.host.tasks.ended()).await.unwrap();
    assert!(matches!(end, End::Stopped(d) if d.left == 1), "{end:?}");
}

#[tokio::test]
async fn idle_client_is_disconnected() {
    let server =
        TestServer::start(64, Limits { head_timeout: Duration::from_millis(200), ..Limits::default() });
    let mut silent = TcpStream::connect(server.addr).await.unwrap();
    silent.write_all(b"GET /fast HT").await.unwrap();
    let mut received = Vec::new();
    drop(timeout(HANG, silent.read_to_end(&mut received)).await.expect("the idle connection was not closed"));
}

#[tokio::test]
async fn connections_over_the_limit_are_queued() {
    let server = TestServer::start(64, Limits { connections_max: 1, ..Limits::default() });
    let (a, b) = tokio::join!(server.get("/slow"), server.get("/slow"));
    assert!(a.ends_with("slow") && b.ends_with("slow"));
}

#[tokio::test]
async fn operational_endpoints_are_served() {
    let server = start_server();
    assert!(server.get("/-/healthy").await.ends_with("ok\n"));
    let ready = server.get("/-/ready").await;
    assert!(ready.contains(r#""system":"test","ready":true,"state":"ready","restarts":0"#), "{ready}");
    assert!(server.get("/metrics").await.contains(r#"seawall_test_requests_refused_total{reason="full"} 0"#));
    assert!(server.send_raw(b"POST /metrics HTTP/1.1\r\nHost: a\r\n\r\n").await.starts_with("HTTP/1.1 405"));
}

#[tokio::test]
async fn operational_endpoints_are_neither_counted_nor_timed() {
    let server = start_server();
    for path in ["/fast", "/fast", "/slow", "/-/ready"] {
        server.get(path).await;
    }
    server.send_raw(b"GET /fast HTTP/1.1\r\n\r\n").await;
    let metrics = server.get("/metrics").await;
    for line in [
        r#"seawall_test_http_requests_total{class="2xx"} 1"#,
        r#"seawall_test_http_requests_total{class="3xx"} 2"#,
        r#"seawall_test_http_requests_total{class="4xx"} 1"#,
        r#"seawall_test_http_requests_total{class="5xx"} 0"#,
        "seawall_test_http_request_seconds_count 4",
    ] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
}

proptest! {
    #[test]
    fn fuzz_server_survives_arbitrary_bytes(noise in proptest::collection::vec(any::<u8>(), 0..600), has_valid_prefix: bool) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let server = start_server();
            let mut bytes = if has_valid_prefix { b"GET /fast HTTP/1.1\r\nHost: a\r\n".to_vec() } else { Vec::new() };
            bytes.extend_from_slice(&noise);
            server.send_raw(&bytes).await;
            prop_assert!(server.get("/fast").await.starts_with("HTTP/1.1 302"));
            prop_assert_eq!(server.host.tasks.connection_panics(), 0);
            Ok(())
        })?;
    }
}
