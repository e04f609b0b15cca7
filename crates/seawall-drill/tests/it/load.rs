//! Open-loop load against servers that stall, fail or are slow.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use seawall_drill::load::{Plan, Report, Schedule, Spacing, Stop, Stopper, http::RepeatedRequest, run};
use seawall_policy::Clock;
use seawall_rig::{CallError, Client};
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::mock::{Server, mock_response};
use seawall_testkit::wait::{HANG, eventually};

const SECOND: Duration = Duration::from_secs(1);

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// A server that stalls for 500 ms from its first request on. The body says whether a request met the stall.
async fn stalling(clock: Arc<dyn Clock>) -> Server {
    let started = Arc::new(OnceLock::new());
    Server::start(move |_| {
        let now = clock.now();
        let elapsed = now.since(*started.get_or_init(|| now));
        async move {
            if elapsed < ms(500) {
                tokio::time::sleep(ms(500) - elapsed).await;
                return mock_response("200 OK", "stalled");
            }
            mock_response("200 OK", "")
        }
    })
    .await
}

async fn load(server: &Server, schedule: Schedule, in_flight_max: usize, timeout: Duration) -> Report {
    let url = format!("http://{}/", server.address);
    let request = RepeatedRequest::new(Method::GET, &url, Vec::new(), Bytes::new(), timeout).unwrap();
    let plan = Plan { schedule, target: server.address, in_flight_max, connect_timeout: HANG };
    run(&plan, Arc::new(request), TestClock::new(), Stop::never()).await
}

fn even(per_second: f64, duration: Duration) -> Schedule {
    Schedule::constant(per_second, duration, 1).unwrap().with_spacing(Spacing::Even)
}

fn get() -> Request<Full<Bytes>> {
    Request::get("/").header("host", "localhost").body(Full::default()).unwrap()
}

#[tokio::test]
async fn open_loop_latency_reflects_a_stall() {
    let server = stalling(TestClock::new()).await;
    let report = load(&server, even(200.0, ms(1_200)), 256, HANG).await;
    assert_eq!((report.unsent, report.errors.len()), (0, 0), "{}", report.table());
    // A 500 ms stall at 200 per second: about 100 of 240 requests wait, 50 of them for more than 250 ms.
    assert!(report.latency.p90_ms > 300.0 && report.latency.max_ms > 400.0, "{}", report.table());
}

#[tokio::test]
async fn closed_loop_client_hides_the_same_stall() {
    let server = stalling(TestClock::new()).await;
    let mut client = Client::new(server.address, HANG);
    let mut stalled = 0;
    for _ in 0..240 {
        stalled += usize::from(client.send(get(), HANG).await.unwrap().body() == "stalled");
    }
    assert_eq!(stalled, 1);
}

#[tokio::test]
async fn arrivals_over_the_in_flight_limit_count_as_unsent() {
    let server = Server::start(|_| async {
        tokio::time::sleep(ms(200)).await;
        mock_response("200 OK", "")
    })
    .await;
    let report = load(&server, even(100.0, ms(500)), 2, HANG).await;
    assert_eq!(report.planned, 50);
    assert_eq!(report.planned, report.sent + report.unsent);
    assert!(report.unsent > 30 && report.ok == report.sent, "{}", report.table());
    let by_second: u64 = report.seconds.iter().map(|s| s.ok + s.errors + s.unsent).sum();
    assert_eq!(by_second, report.planned);
    assert!(report.success_ratio() < 0.5);
}

#[tokio::test]
async fn failures_are_counted_by_kind() {
    let n = Arc::new(AtomicU64::new(0));
    let server = Server::start(move |_| {
        let n = n.fetch_add(1, Ordering::Relaxed);
        async move {
            match n % 4 {
                0 => mock_response("503 Service Unavailable", ""),
                1 => mock_response("404 Not Found", ""),
                _ => mock_response("200 OK", ""),
            }
        }
    })
    .await;
    let report = load(&server, even(100.0, ms(400)), 256, HANG).await;
    assert_eq!((report.errors["status 503"], report.errors["status 404"], report.ok), (10, 10, 20));

    // In a run of its own, so that no response has to beat the timeout.
    let silent = Server::start(|_| std::future::pending()).await;
    let report = load(&silent, even(100.0, ms(400)), 256, SECOND).await;
    assert_eq!((report.errors["timeout"], report.ok), (40, 0));
    assert!(report.latency.max_ms >= 1_000.0, "timed-out requests count toward latency");
    let json = serde_json::to_string(&report).unwrap();
    assert_eq!(serde_json::from_str::<Report>(&json).unwrap().errors, report.errors);
    assert!(report.table().contains("error: timeout: 40"));
}

#[tokio::test]
async fn stopper_ends_the_load_early() {
    let clock = TestClock::new();
    let requests = Arc::new(AtomicU64::new(0));
    let counter = requests.clone();
    let server = Server::start(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        async { mock_response("200 OK", "") }
    })
    .await;
    let url = format!("http://{}/", server.address);
    let request = RepeatedRequest::new(Method::GET, &url, Vec::new(), Bytes::new(), HANG).unwrap();
    let schedule = even(100.0, 3_600 * SECOND);
    let plan = Plan { schedule, target: server.address, in_flight_max: 8, connect_timeout: HANG };
    let (stopper, stop) = Stopper::new();
    let stopping = async {
        eventually("a request arrives", async || requests.load(Ordering::Relaxed) > 0).await;
        stopper.stop();
    };
    let running = tokio::time::timeout(HANG, run(&plan, Arc::new(request), clock, stop));
    let (report, ()) = tokio::join!(running, stopping);
    assert!(report.expect("the load ends").ok > 0);
}

#[tokio::test]
async fn refused_and_broken_connections_are_distinguished() {
    let unused = seawall_testkit::free_address().unwrap();
    let refused = Client::new(unused, HANG).send(get(), HANG).await;
    assert!(matches!(refused, Err(CallError::Connect { .. })), "{refused:?}");

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = Client::new(listener.local_addr().unwrap(), HANG);
    let (broken, _) = tokio::join!(client.send(get(), HANG), async { drop(listener.accept().await) });
    assert!(matches!(broken, Err(CallError::Broken(_))), "{broken:?}");
}

#[tokio::test]
async fn closed_idle_connection_is_replaced() {
    let server = Server::start(|_| async { mock_response("200 OK\r\nconnection: close", "x") }).await;
    let mut client = Client::new(server.address, HANG);
    for _ in 0..3 {
        assert_eq!(client.send(get(), HANG).await.unwrap().body(), "x");
    }
}
