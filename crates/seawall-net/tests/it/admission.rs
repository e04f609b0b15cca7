//! Admission control on a real port: which requests are shed or delayed, and the responses they get.

use std::time::{Duration, Instant};

use seawall_net::admission::Admission;
use seawall_net::load;
use seawall_net::server::Limits;
use seawall_policy::shed;
use seawall_testkit::wait::eventually;

use crate::TestServer;

/// A server with ten permits and the default shedding policy.
fn start_server() -> TestServer {
    TestServer::with_admission(Limits::default(), |host| {
        let admission = Admission::shedding(10, shed::Policy::priority_default(), &host.metrics);
        load::watch(&admission, host);
        admission
    })
}

async fn get_with_priority(server: &TestServer, path: &str, priority: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nx-seawall-priority: {priority}\r\n\r\n");
    server.send_raw(request.as_bytes()).await
}

/// Runs `action` while nine of the ten permits are taken.
async fn at_90_percent_load<T>(server: &TestServer, action: impl Future<Output = T>) -> T {
    server.while_holding(9, action).await
}

#[tokio::test]
async fn high_load_sheds_p3_and_serves_p0() {
    let server = start_server();
    let (low, high) =
        at_90_percent_load(&server, async { (server.get("/echo").await, server.get("/fast").await) }).await;
    assert!(low.starts_with("HTTP/1.1 503") && low.contains(r#""code":"shed""#), "{low}");
    assert!(low.to_ascii_lowercase().contains("retry-after: 1"), "{low}");
    assert!(high.starts_with("HTTP/1.1 302"), "{high}");
    let metrics = server.get("/metrics").await;
    assert!(metrics.contains(r#"seawall_test_requests_refused_total{reason="shed"} 1"#), "{metrics}");
    assert!(server.get("/echo").await.starts_with("HTTP/1.1 405"), "admitted again once the load is gone");
}

#[tokio::test]
async fn high_load_delays_p2_by_250_ms() {
    let server = start_server();
    #[expect(clippy::disallowed_methods, reason = "the test measures real time")]
    let (waited, response) = at_90_percent_load(&server, async {
        let start = Instant::now();
        let response = get_with_priority(&server, "/fast", "p2").await;
        (start.elapsed(), response)
    })
    .await;
    assert!(response.starts_with("HTTP/1.1 302"), "{response}");
    assert!(waited >= Duration::from_millis(250), "{waited:?}");
}

#[tokio::test]
async fn client_can_lower_but_not_raise_priority() {
    let server = start_server();
    let (lowered, raised) = at_90_percent_load(&server, async {
        (get_with_priority(&server, "/fast", "p4").await, get_with_priority(&server, "/echo", "p0").await)
    })
    .await;
    assert!(lowered.starts_with("HTTP/1.1 503"), "{lowered}");
    assert!(raised.starts_with("HTTP/1.1 503"), "{raised}");
}

#[tokio::test]
async fn expired_request_is_rejected_before_it_starts() {
    let server = start_server();
    for header in ["x-seawall-deadline-ms: 0", "grpc-timeout: 0m"] {
        let response =
            server.send_raw(format!("GET /fast HTTP/1.1\r\nHost: a\r\n{header}\r\n\r\n").as_bytes()).await;
        assert!(response.starts_with("HTTP/1.1 504") && response.contains("deadline_exceeded"), "{response}");
    }
}

#[tokio::test]
async fn load_ratio_is_exported() {
    let server = start_server();
    eventually("the load is exported", async || {
        server.get("/metrics").await.contains("seawall_test_load_ratio")
    })
    .await;
}
