//! Table-driven tests of routing and retry decisions, without sockets or a clock.

use std::net::SocketAddr;

use http::HeaderValue;
use seawall_net::telemetry::Scope;
use seawall_policy::breaker::Trip;
use seawall_policy::probe;
use seawall_policy::retry::Attempt;

use super::*;
use crate::config::Route;
use crate::table::TableBuilder;

const NOW: Mono = Mono(1_000_000_000);
const DEADLINE: Mono = Mono(11_000_000_000);

fn addr(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn after(ms: u64) -> Mono {
    NOW + Duration::from_millis(ms)
}

/// A balancer for `one.test`, whose backends 1 to `n` are all up.
fn balancer_with(n: u16, configure: impl FnOnce(&mut Config)) -> (Balancer, Scope) {
    let route = |host: &str, backends: Vec<SocketAddr>| Route {
        host: host.to_owned(),
        service: backends.is_empty().then(|| "nobody".to_owned()),
        backends,
        ..Route::default()
    };
    let routes = vec![route("one.test", (1..=n).map(addr).collect()), route("empty.test", Vec::new())];
    let mut config = Config { route: routes, ..Config::default() };
    configure(&mut config);
    assert_eq!(config.check(), [] as [&str; 0]);
    let table = TableBuilder::new().build(&Arc::new(config), NOW);
    for backend in &table.pools[0].members {
        backend.record_check(&probe::Policy::fast(), Ok(()));
    }
    let scope = Scope::new("balancer");
    (Balancer::new(table, Metrics::new(&scope), 7), scope)
}

fn balancer(n: u16) -> (Balancer, Scope) {
    balancer_with(n, |_| {})
}

/// The scripted result of one attempt.
#[derive(Debug, Clone, Copy)]
enum Scripted {
    Status(u16),
    WithHeader(u16, &'static str),
    Refused,
    ConnectTimeout,
    /// The connection broke before a response.
    Broken,
    TimedOut,
}

/// What the client receives: a backend's status, or the balancer's own error code.
#[derive(Debug, PartialEq)]
enum Reply {
    Status(u16),
    Problem(u16, &'static str),
}

struct TestRequest {
    method: Method,
    host: &'static str,
    headers: HeaderMap,
    replayable: bool,
    attempt: Attempt,
}

impl TestRequest {
    fn new(method: Method) -> TestRequest {
        let (host, headers) = ("one.test", HeaderMap::new());
        TestRequest { method, host, headers, replayable: true, attempt: Attempt::FIRST }
    }

    fn get() -> TestRequest {
        TestRequest::new(Method::GET)
    }

    fn keyed(method: Method) -> TestRequest {
        let mut request = TestRequest::new(method);
        request.headers.insert(IDEMPOTENCY_KEY, HeaderValue::from_static("k"));
        request
    }

    /// A request that is already the caller's second attempt.
    fn retry() -> TestRequest {
        TestRequest { attempt: Attempt::FIRST.next(), ..TestRequest::get() }
    }

    fn begin(&self, b: &Balancer, now: Mono) -> Next<RequestState> {
        let head = Head {
            method: &self.method,
            path: "/x",
            query: None,
            host: self.host,
            headers: &self.headers,
            peer: addr(9),
            attempt: self.attempt,
            deadline: DEADLINE,
        };
        b.on_head(&head, now, &mut InlineResponse::default())
    }

    fn forward(&self, b: &Balancer) -> (Target, RequestState) {
        let Next::Forward(target, state) = self.begin(b, NOW) else { panic!("refused") };
        (target, state)
    }

    /// Fails the current attempt, and returns the retry's target and backoff.
    fn expect_retry(&self, b: &Balancer, state: &mut RequestState, failure: Scripted) -> (Target, Duration) {
        let (Step::Retry(target, backoff), _) = self.step(b, state, failure) else { panic!("no retry") };
        (target, backoff)
    }

    /// Runs the request against the scripted results. Returns the response and the ports tried, in order.
    fn run(&self, b: &Balancer, script: &[Scripted]) -> (Reply, Vec<u16>) {
        let mut script = script.iter();
        self.run_with(b, |_| *script.next().expect("more attempts than scripted"))
    }

    fn run_with(&self, b: &Balancer, mut respond: impl FnMut(u16) -> Scripted) -> (Reply, Vec<u16>) {
        let (mut target, mut state) = match self.begin(b, NOW) {
            Next::Forward(target, state) => (target, state),
            Next::Refuse(p) => return (Reply::Problem(p.status.as_u16(), p.code), Vec::new()),
            Next::Replied | Next::General | Next::Upgrade(_) => panic!("neither forwarded nor rejected"),
        };
        let mut tried = Vec::new();
        loop {
            tried.push(target.addr.port());
            let scripted = respond(target.addr.port());
            let (step, status) = self.step(b, &mut state, scripted);
            match step {
                Step::Go => {
                    let status = status.expect("a response to forward");
                    b.on_end(state, Finish::Done(status), NOW);
                    return (Reply::Status(status.as_u16()), tried);
                }
                Step::Retry(next, _) => target = next,
                Step::Give(p) => {
                    b.on_end(state, Finish::Abandoned, NOW);
                    return (Reply::Problem(p.status.as_u16(), p.code), tried);
                }
            }
        }
    }

    fn step(&self, b: &Balancer, state: &mut RequestState, scripted: Scripted) -> (Step, Option<StatusCode>) {
        let mut headers = HeaderMap::new();
        let replayable = self.replayable;
        let failed = |outcome, reached| Upstream::Failed { outcome, reached, replayable };
        let mut response_status = None;
        let mut record_status = |status: u16| {
            let status = StatusCode::from_u16(status).unwrap();
            response_status = Some(status);
            status
        };
        let event = match scripted {
            Scripted::Status(status) => {
                Upstream::Head { status: record_status(status), headers: &headers, replayable }
            }
            Scripted::WithHeader(status, header) => {
                headers.insert(header, HeaderValue::from_static("1"));
                Upstream::Head { status: record_status(status), headers: &headers, replayable }
            }
            Scripted::Refused => failed(Outcome::Unreachable, false),
            Scripted::ConnectTimeout => failed(Outcome::Timeout, false),
            Scripted::Broken => failed(Outcome::Unreachable, true),
            Scripted::TimedOut => failed(Outcome::Timeout, true),
        };
        (b.on_upstream(state, event, NOW), response_status)
    }
}

fn in_flight(b: &Balancer) -> usize {
    b.table().pools[0].members.iter().map(|m| m.in_flight()).sum()
}

#[test]
fn response_and_attempt_count_by_failure_sequence() {
    use Reply::{Problem, Status};
    use Scripted::{Broken, ConnectTimeout, Refused, TimedOut, WithHeader};
    let get = TestRequest::get;
    let extension_method = TestRequest::new(Method::from_bytes(b"BREW").unwrap());
    const BAD_GATEWAY: Reply = Problem(502, "bad_gateway");
    const TIMEOUT: Reply = Problem(504, "upstream_timeout");
    let post = || TestRequest::new(Method::POST);
    let unreplayable = || TestRequest { replayable: false, ..get() };
    let ok = Scripted::Status(200);
    let s = Scripted::Status;
    for (n, request, script, expected, attempts) in [
        (3, get(), &[ok][..], Status(200), 1),
        // A 4xx or 500 is forwarded without a retry.
        (3, get(), &[s(404)], Status(404), 1),
        (3, get(), &[s(429)], Status(429), 1),
        (3, get(), &[s(500)], Status(500), 1),
        // Retried on another backend.
        (3, get(), &[s(502), ok], Status(200), 2),
        (3, get(), &[s(503), s(504), ok], Status(200), 3),
        (3, get(), &[WithHeader(503, "retry-after"), ok], Status(200), 2),
        (3, get(), &[Refused, ok], Status(200), 2),
        (3, get(), &[ConnectTimeout, ok], Status(200), 2),
        (3, get(), &[Broken, ok], Status(200), 2),
        (3, get(), &[TimedOut, ok], Status(200), 2),
        (3, TestRequest::new(Method::HEAD), &[Broken, ok], Status(200), 2),
        (3, TestRequest::new(Method::OPTIONS), &[Broken, ok], Status(200), 2),
        (3, TestRequest::new(Method::PUT), &[Broken, ok], Status(200), 2),
        (3, TestRequest::new(Method::DELETE), &[Broken, ok], Status(200), 2),
        (3, TestRequest::keyed(Method::POST), &[Broken, ok], Status(200), 2),
        (3, TestRequest::keyed(Method::PATCH), &[s(503), ok], Status(200), 2),
        // A POST without a key is retried only if no connection was established.
        (3, post(), &[Broken], BAD_GATEWAY, 1),
        (3, post(), &[TimedOut], TIMEOUT, 1),
        (3, post(), &[s(503)], Status(503), 1),
        (3, post(), &[Refused, ok], Status(200), 2),
        (3, post(), &[ConnectTimeout, Broken], BAD_GATEWAY, 2),
        (3, extension_method, &[Broken], BAD_GATEWAY, 1),
        // A body that was not buffered cannot be replayed.
        (3, unreplayable(), &[Broken], BAD_GATEWAY, 1),
        (3, unreplayable(), &[Refused], BAD_GATEWAY, 1),
        (3, unreplayable(), &[s(503)], Status(503), 1),
        // The backend forbids retries.
        (3, get(), &[WithHeader(503, NO_RETRY)], Status(503), 1),
        // Three retries for connection failures, two for bad responses, one for timeouts, each counted
        // separately.
        (9, get(), &[Refused, Refused, Refused, Refused], BAD_GATEWAY, 4),
        (9, get(), &[s(502), s(503), s(504)], Status(504), 3),
        (9, get(), &[TimedOut, TimedOut], TIMEOUT, 2),
        (9, get(), &[Refused, TimedOut, s(503), Refused, s(503), ok], Status(200), 6),
        // The last failure decides, and a backend's response is preferred to a generated error.
        (9, get(), &[Broken, TimedOut, s(503), s(503)], Status(503), 4),
        (9, get(), &[s(503), s(503), Broken], BAD_GATEWAY, 3),
        (9, get(), &[Refused, TimedOut, TimedOut], TIMEOUT, 3),
        (9, get(), &[Refused, Refused, Refused, ConnectTimeout], TIMEOUT, 4),
        // The caller already retries.
        (9, TestRequest::retry(), &[Broken], BAD_GATEWAY, 1),
        (9, TestRequest::retry(), &[Refused], BAD_GATEWAY, 1),
        (9, TestRequest::retry(), &[s(503)], Status(503), 1),
        // No backend is tried twice, except for one last attempt after connection failures.
        (1, get(), &[Broken], BAD_GATEWAY, 1),
        (1, get(), &[s(503)], Status(503), 1),
        (2, get(), &[Broken, Broken], BAD_GATEWAY, 2),
        (1, get(), &[Refused, ok], Status(200), 2),
        (1, get(), &[Refused, Refused], BAD_GATEWAY, 2),
        (2, get(), &[Refused, Refused, ok], Status(200), 3),
        (2, post(), &[Refused, Refused, ok], Status(200), 3),
    ] {
        let (b, _) = balancer(n);
        let case = format!("{} with {n} backends and script {script:?}", request.method);
        let (actual, backends) = request.run(&b, script);
        assert_eq!((actual, backends.len()), (expected, attempts), "{case}");
        assert_eq!(in_flight(&b), 0, "{case}");
        let mut distinct = backends.clone();
        distinct.sort_unstable();
        distinct.dedup();
        assert_eq!(distinct.len(), attempts.min(usize::from(n)), "{case}: {backends:?}");
    }
}

#[test]
fn unroutable_requests_are_rejected_without_an_attempt() {
    let (b, scope) = balancer(1);
    for (request, expected) in [
        (TestRequest { host: "two.test", ..TestRequest::get() }, Reply::Problem(404, "no_route")),
        (TestRequest { host: "", ..TestRequest::get() }, Reply::Problem(404, "no_route")),
        (TestRequest { host: "empty.test", ..TestRequest::get() }, Reply::Problem(503, "no_backends")),
        (TestRequest::new(Method::TRACE), Reply::Problem(405, "method_not_allowed")),
    ] {
        assert_eq!(request.run(&b, &[]), (expected, Vec::new()));
    }
    assert_eq!(problem(RequestOutcome::NoBackends).retry_after, Some(1));
    let text = scope.encode();
    assert!(text.contains("seawall_balancer_requests_total{outcome=\"NoRoute\"} 2"), "{text}");
}

#[test]
fn host_matching_is_case_insensitive() {
    let (b, _) = balancer(1);
    assert_eq!(
        TestRequest { host: "ONE.Test", ..TestRequest::get() }.run(&b, &[Scripted::Status(200)]).0,
        Reply::Status(200)
    );
}

#[test]
fn backoff_applies_only_when_retrying_same_backend() {
    let (b, _) = balancer_with(2, |c| c.retry.jitter = retry::Jitter::None);
    let request = TestRequest::get();
    let (first, mut state) = request.forward(&b);
    assert_eq!((first.connect.as_secs(), first.respond.as_secs(), first.keep_body), (1, 3, true));
    let (second, backoff) = request.expect_retry(&b, &mut state, Scripted::Refused);
    assert!(second.addr != first.addr && backoff.is_zero());
    let (_, backoff) = request.expect_retry(&b, &mut state, Scripted::Refused);
    assert_eq!(backoff, Duration::from_millis(200), "second backoff step: 100 ms doubled");
    b.on_end(state, Finish::Abandoned, NOW);
}

#[test]
fn timeout_grows_by_half_after_a_timeout() {
    let (b, _) = balancer(3);
    let request = TestRequest::get();
    let (first, mut state) = request.forward(&b);
    let (refused, _) = request.expect_retry(&b, &mut state, Scripted::Refused);
    let (second, _) = request.expect_retry(&b, &mut state, Scripted::TimedOut);
    assert_eq!([first, refused, second].map(|target| target.respond.as_millis()), [3_000, 3_000, 4_500]);
    b.on_end(state, Finish::Abandoned, NOW);
}

#[test]
fn no_attempt_starts_after_the_deadline() {
    let (b, _) = balancer(3);
    let request = TestRequest::get();
    for (now, expect_retry) in [(after(9_000), true), (after(10_000), false)] {
        let (_, mut state) = request.forward(&b);
        let timed_out = Upstream::Failed { outcome: Outcome::Timeout, reached: true, replayable: true };
        let step = b.on_upstream(&mut state, timed_out, now);
        assert_eq!(matches!(step, Step::Retry(..)), expect_retry, "{step:?}");
        b.on_end(state, Finish::Abandoned, now);
    }
}

#[test]
fn no_retry_header_holds_when_response_is_cut_off() {
    let (b, _) = balancer(2);
    let request = TestRequest::get();
    let (_, mut state) = request.forward(&b);
    assert!(matches!(request.step(&b, &mut state, Scripted::WithHeader(503, NO_RETRY)).0, Step::Go));
    assert!(matches!(request.step(&b, &mut state, Scripted::Broken).0, Step::Give(_)));
    b.on_end(state, Finish::Abandoned, NOW);
}

#[test]
fn body_is_not_buffered_without_retries() {
    let (b, _) = balancer_with(2, |c| {
        (c.retry.attempts, c.retry_connect.attempts, c.retry_timeout.attempts) = (1, 1, 1);
    });
    let (target, state) = TestRequest::keyed(Method::POST).forward(&b);
    assert!(!target.keep_body);
    b.on_end(state, Finish::Abandoned, NOW);
    assert_eq!(TestRequest::get().run(&b, &[Scripted::Broken]).0, Reply::Problem(502, "bad_gateway"));
}

#[test]
fn broken_body_after_good_head_is_retried() {
    let (b, _) = balancer(2);
    let request = TestRequest::get();
    let (first, mut state) = request.forward(&b);
    assert!(matches!(request.step(&b, &mut state, Scripted::Status(200)).0, Step::Go));
    let (second, _) = request.expect_retry(&b, &mut state, Scripted::Broken);
    assert_ne!(first.addr, second.addr);
    assert_eq!(in_flight(&b), 1);
    b.on_end(state, Finish::Done(StatusCode::OK), NOW);
    let failures: u64 = b.table().pools[0].members.iter().map(|m| m.failures()).sum();
    assert_eq!((in_flight(&b), failures), (0, 1));
}

#[test]
fn client_disconnect_releases_in_flight_count_and_probe() {
    let (b, scope) = balancer(1);
    for _ in 0..100 {
        let (_, state) = TestRequest::get().forward(&b);
        assert_eq!(in_flight(&b), 1);
        b.on_end(state, Finish::Abandoned, NOW);
    }
    assert_eq!(in_flight(&b), 0);
    assert_eq!(b.table().pools[0].members[0].breaker_state(NOW).as_str(), "closed");
    assert!(scope.encode().contains("requests_total{outcome=\"Abandoned\"} 100"));
}

#[test]
fn breaker_stops_traffic_to_failing_backend() {
    let (b, scope) = balancer(2);
    // Backend 1 returns 500, which is never retried; the other is healthy.
    let respond = |port| if port == 1 { Scripted::Status(500) } else { Scripted::Status(200) };
    let tried: Vec<u16> = (0..200).flat_map(|_| TestRequest::get().run_with(&b, respond).1).collect();
    let sent_to_failing = tried.iter().filter(|port| **port == 1).count();
    assert_eq!(sent_to_failing, 20, "the breaker's minimum request volume");
    assert!(scope.encode().contains("breaker_trips_total 1"));
}

#[test]
fn requests_are_forwarded_when_every_breaker_is_open() {
    let (b, _) = balancer(2);
    for _ in 0..100 {
        TestRequest::get().run_with(&b, |_| Scripted::Status(500));
    }
    let states: Vec<&str> =
        b.table().pools[0].members.iter().map(|m| m.breaker_state(NOW).as_str()).collect();
    assert_eq!(states, ["open", "open"]);
    assert_eq!(TestRequest::get().run(&b, &[Scripted::Status(200)]).0, Reply::Status(200));
}

#[test]
fn refusing_backend_is_ejected_after_one_request() {
    let (b, scope) = balancer(2);
    let respond = |port| if port == 1 { Scripted::Refused } else { Scripted::Status(200) };
    let runs: Vec<(Reply, Vec<u16>)> = (0..100).map(|_| TestRequest::get().run_with(&b, respond)).collect();
    assert!(runs.iter().all(|(reply, _)| *reply == Reply::Status(200)));
    assert_eq!(runs.iter().flat_map(|(_, tried)| tried).filter(|port| **port == 1).count(), 1);
    let text = scope.encode();
    assert!(
        text.contains("ejections_total 1") && text.contains("retries_total{reason=\"Connect\"} 1"),
        "{text}"
    );
}

/// Three backends whose breakers never trip, so only the budget limits retries.
fn balancer_without_breakers() -> (Balancer, Scope) {
    balancer_with(3, |c| c.breaker.trip = vec![Trip::External])
}

#[test]
fn budget_caps_retries_at_twenty_percent_plus_floor() {
    let (b, scope) = balancer_without_breakers();
    let attempts: usize =
        (0..10_000).map(|_| TestRequest::get().run_with(&b, |_| Scripted::Status(502)).1.len()).sum();
    // All in one 10 s budget window, whose floor is 100 + 3 retries.
    assert_eq!(attempts, 10_000 + 2_000 + 103);
    assert!(scope.encode().contains("retry_budget_exhausted_total"));
}

#[test]
fn retry_after_overload_costs_double_budget() {
    let (b, _) = balancer_without_breakers();
    let busy = |_| Scripted::WithHeader(503, "retry-after");
    let attempts: usize = (0..10_000).map(|_| TestRequest::get().run_with(&b, busy).1.len()).sum();
    assert_eq!(attempts, 10_000 + 1_000 + 51);
}

#[test]
fn open_breakers_stop_retries() {
    let (b, _) = balancer(3);
    let attempts: usize =
        (0..10_000).map(|_| TestRequest::get().run_with(&b, |_| Scripted::Status(502)).1.len()).sum();
    assert!(attempts <= 10_000 + 3 * 20, "{attempts}: retries stop once all three breakers are open");
}

#[test]
fn request_keeps_the_table_it_started_with() {
    let (b, _) = balancer(2);
    let request = TestRequest::get();
    let (_, mut state) = request.forward(&b);
    b.replace_table(
        TableBuilder::new().build(&Arc::new(Config { route: Vec::new(), ..Config::default() }), NOW),
    );
    assert_eq!(request.run(&b, &[]).0, Reply::Problem(404, "no_route"));
    assert!(matches!(request.step(&b, &mut state, Scripted::Broken).0, Step::Retry(..)));
    b.on_end(state, Finish::Done(StatusCode::OK), NOW);
}

#[test]
fn concurrent_requests_spread_evenly() {
    let (b, _) = balancer(4);
    let states: Vec<RequestState> = (0..64).map(|_| TestRequest::get().forward(&b).1).collect();
    let loads: Vec<usize> = b.table().pools[0].members.iter().map(|m| m.in_flight()).collect();
    assert!(loads.iter().all(|n| (14..=18).contains(n)), "{loads:?}");
    states.into_iter().for_each(|h| b.on_end(h, Finish::Abandoned, NOW));
}
