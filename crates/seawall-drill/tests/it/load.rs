//! Open-loop load against servers that stall, fail or are slow.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use seawall_drill::load::{Plan, Report, Schedule, Spacing, Stop, Stopper, http::RepeatedRequest, run};
use seawall_policy::Clock;
use seawall_rig::{CallError, Client};
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::mock::{Server, mock_response};

const SECOND: Duration = Duration::from_secs(1);

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// A server that stalls from 300 ms to 800 ms after its start and otherwise responds at once.
async fn stalling(clock: Arc<dyn Clock>) -> Server {
    let started = clock.now();
    Server::start(move |_| {
        let elapsed = clock.now().since(started);
        async move {
            if (ms(300)..ms(800)).contains(&elapsed) {
                tokio::time::sleep(ms(800) - elapsed).await;
            }
            mock_response("200 OK", "")
        }
    })
    .await
}

async fn load(server: &Server, schedule: Schedule, in_flight_max: usize, clock: Arc<dyn Clock>) -> Report {
    let url = format!("http://{}/", server.address);
    let request = RepeatedRequest::new(Method::GET, &url, Vec::new(), Bytes::new(), SECOND).unwrap();
    let plan = Plan { schedule, target: server.address, in_flight_max, connect_timeout: SECOND };
    run(&plan, Arc::new(request), clock, Stop::never()).await
}

fn even(per_second: f64, duration: Duration) -> Schedule {
    Schedule::constant(per_second, duration, 1).unwrap().with_spacing(Spacing::Even)
}

fn get() -> Request<Full<Bytes>> {
    Request::get("/").header("host", "localhost").body(Full::default()).unwrap()
}

#[tokio::test]
async fn open_loop_latency_reflects_a_stall() {
    let clock = TestClock::new();
    let server = stalling(clock.clone()).await;
    let report = load(&server, even(200.0, ms(1_200)), 256, clock).await;
    assert_eq!((report.unsent, report.errors.len()), (0, 0), "{}", report.table());
    // A 500 ms stall at 200 per second: about 100 of 240 requests wait, 50 of them for more than 250 ms.
    assert!(report.latency.p90_ms > 300.0 && report.latency.max_ms > 400.0, "{}", report.table());
}

#[tokio::test]
async fn closed_loop_client_hides_the_same_stall() {
    let clock = TestClock::new();
    let server = stalling(clock.clone()).await;
    let started = clock.now();
    let mut client = Client::new(server.address, SECOND);
    let mut latencies = Vec::new();
    while clock.now().since(started) < ms(1_200) {
        let start = clock.now();
        client.send(get(), SECOND).await.unwrap();
        latencies.push(clock.now().since(start));
        tokio::time::sleep(ms(5)).await;
    }
    let slow = latencies.iter().filter(|l| **l > ms(250)).count();
    // One, unless this machine stalled as well.
    assert!((1..=3).contains(&slow), "{slow} slow samples of {}", latencies.len());
}

#[tokio::test]
async fn arrivals_over_the_in_flight_limit_count_as_unsent() {
    let clock = TestClock::new();
    let server = Server::start(|_| async {
        tokio::time::sleep(ms(200)).await;
        mock_response("200 OK", "")
    })
    .await;
    let report = load(&server, even(100.0, ms(500)), 2, clock).await;
    assert_eq!(report.planned, 50);
    assert_eq!(report.planned, report.sent + report.unsent);
    assert!(report.unsent > 30 && report.ok == report.sent, "{}", report.table());
    let by_second: u64 = report.seconds.iter().map(|s| s.ok + s.errors + s.unsent).sum();
    assert_eq!(by_second, report.planned);
    assert!(report.success_ratio() < 0.5);
}

#[tokio::test]
async fn failures_are_counted_by_kind() {
    let clock = TestClock::new();
    let n = Arc::new(AtomicU64::new(0));
    let server = Server::start(move |_| {
        let n = n.fetch_add(1, Ordering::Relaxed);
        async move {
            match n % 4 {
                0 => mock_response("503 Service Unavailable", ""),
                1 => std::future::pending().await,
                _ => mock_response("200 OK", ""),
            }
        }
    })
    .await;
    let report = load(&server, even(100.0, ms(400)), 256, clock).await;
    assert_eq!((report.errors["status 503"], report.errors["timeout"], report.ok), (10, 10, 20));
    assert!(report.latency.max_ms >= 1_000.0, "timed-out requests count toward latency");
    let json = serde_json::to_string(&report).unwrap();
    assert_eq!(serde_json::from_str::<Report>(&json).unwrap().errors, report.errors);
    assert!(report.table().contains("error: timeout: 10"));
}

#[tokio::test]
async fn stopper_ends_the_load_early() {
    let clock = TestClock::new();
    let server = Server::start(|_| async { mock_response("200 OK", "") }).await;
    let url = format!("http://{}/", server.address);
    let request = RepeatedRequest::new(Method::GET, &url, Vec::new(), Bytes::new(), SECOND).unwrap();
    let schedule = even(100.0, 3_600 * SECOND);
    let plan = Plan { schedule, target: server.address, in_flight_max: 8, connect_timeout: SECOND };
    let (stopper, stop) = Stopper::new();
    let stopping = async {
        tokio::time::sleep(ms(200)).await;
        stopper.stop();
    };
    let (report, ()) = tokio::join!(run(&plan, Arc::new(request), clock, stop), stopping);
    assert!((1..200).contains(&report.ok), "{}", report.ok);
}

#[tokio::test]
async fn refused_and_broken_connections_are_distinguished() {
    let unused = seawall_testkit::free_address().unwrap();
    let refused = Client::new(unused, SECOND).send(get(), SECOND).await;
    assert!(matches!(refused, Err(CallError::Connect { .. })), "{refused:?}");

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = Client::new(listener.local_addr().unwrap(), SECOND);
    let (broken, _) = tokio::join!(client.send(get(), SECOND), async { drop(listener.accept().await) });
    assert!(matches!(broken, Err(CallError::Broken(_))), "{broken:?}");
}

#[tokio::test]
async fn closed_idle_connection_is_replaced() {
    let server = Server::start(|_| async { mock_response("200 OK\r\nconnection: close", "x") }).await;
    let mut client = Client::new(server.address, SECOND);
    for _ in 0..3 {
        assert_eq!(client.send(get(), SECOND).await.unwrap().body(), "x");
    }
}
