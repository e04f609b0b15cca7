//! Table-driven tests of routing and retry decisions, without sockets or a clock.

use http::Method;
use seawall_net::telemetry::Scope;
use seawall_policy::breaker::Trip;
use seawall_policy::retry::{Class, Jitter};
use seawall_proxy::handler::{End, Error, Failure, FailureKind, Target};
use seawall_proxy::{Response, Session};

use super::session::Attempt;
use super::*;
use crate::config::Config;
use crate::fixture::{self, NOW, client, port, request};

const NO_RETRY: &str = "x-seawall-no-retry";

fn after(ms: u64) -> Mono {
    NOW + Duration::from_millis(ms)
}

/// A router for `one.test`, whose backends 1 to `n` are all up, with a try timeout of 3 s and a deadline of 10 s.
fn balancer_with(n: u16, configure: impl FnOnce(&mut Config)) -> (Router, Scope) {
    let backends: String = (1..=n).map(|port| format!("'127.0.0.1:{port}',")).collect();
    let mut config = Arc::unwrap_or_clone(fixture::config(&format!(
        "try_timeout = '3s'\ndeadline = '10s'\n\
         route = [{{ host = 'one.test', backends = [{backends}] }}, {{ host = 'empty.test', service = 'none' }}]"
    )));
    configure(&mut config);
    let (balancer, scope) = fixture::balancer(&toml::to_string(&config).unwrap());
    (Router::new(balancer, 7), scope)
}

fn balancer(n: u16) -> (Router, Scope) {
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
    /// The idle timeout passed.
    Silent,
}

/// What the client receives: a backend's status, or the balancer's own error code.
#[derive(Debug, PartialEq)]
enum Received {
    Status(u16),
    Problem(u16, &'static str),
}

impl From<Reply> for Received {
    fn from(reply: Reply) -> Received {
        let body: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
        Received::Problem(reply.status.as_u16(), body["error"]["code"].as_str().unwrap().to_owned().leak())
    }
}

struct TestRequest {
    method: Method,
    host: &'static str,
    path: &'static str,
    header: &'static str,
    replayable: bool,
}

/// A forwarded request, with its current attempt.
struct Forwarded(RequestSession, Attempt);

impl Forwarded {
    fn target(&self) -> Target {
        self.1.as_ref().clone()
    }

    fn end(self, end: End) {
        self.0.on_end(Some(self.1), end, NOW);
    }
}

enum Step {
    Retry,
    Relay(Response),
    GiveUp(Failure),
}

impl TestRequest {
    fn new(method: Method) -> TestRequest {
        TestRequest { method, host: "one.test", path: "/x", header: "", replayable: true }
    }

    fn get() -> TestRequest {
        TestRequest::new(Method::GET)
    }

    fn keyed(method: Method) -> TestRequest {
        TestRequest { header: "idempotency-key: k", ..TestRequest::new(method) }
    }

    /// A request that is already the caller's second attempt.
    fn retry() -> TestRequest {
        TestRequest { header: "x-seawall-attempt: 2", ..TestRequest::get() }
    }

    fn begin(&self, b: &Router) -> Result<Forwarded, Reply> {
        let mut request = request(&format!("{} {}{}\n{}", self.method, self.host, self.path, self.header));
        match b.on_request(&mut request, &client("127.0.0.1"), false, NOW) {
            Decision::Forward(session, attempt) => Ok(Forwarded(session, attempt)),
            Decision::Reply(reply) => Err(reply),
            _ => panic!("neither forwarded nor refused"),
        }
    }

    fn forward(&self, b: &Router) -> Forwarded {
        self.begin(b).unwrap()
    }

    /// Fails the current attempt, and returns the retry's target.
    fn expect_retry(&self, state: &mut Forwarded, failure: Scripted) -> Target {
        assert!(matches!(self.step(state, failure, NOW), Step::Retry));
        state.target()
    }

    /// Runs the request against the scripted results. Returns the response and the ports tried, in order.
    fn run(&self, b: &Router, script: &[Scripted]) -> (Received, Vec<u16>) {
        let mut script = script.iter();
        self.run_with(b, |_| *script.next().expect("more attempts than scripted"))
    }

    fn run_with(&self, b: &Router, mut respond: impl FnMut(u16) -> Scripted) -> (Received, Vec<u16>) {
        let mut state = match self.begin(b) {
            Ok(state) => state,
            Err(reply) => return (reply.into(), Vec::new()),
        };
        let mut tried = Vec::new();
        loop {
            tried.push(port(&state.target().endpoint.address));
            match self.step(&mut state, respond(tried[tried.len() - 1]), NOW) {
                Step::Retry => {}
                Step::Relay(mut response) => {
                    state.0.on_relay(&state.1, &mut response, NOW);
                    state.end(End::Complete);
                    return (Received::Status(response.status.as_u16()), tried);
                }
                Step::GiveUp(failure) => {
                    return (state.0.give_up(&Error::Upstream(failure), NOW).into(), tried);
                }
            }
        }
    }

    fn step(&self, Forwarded(session, attempt): &mut Forwarded, scripted: Scripted, now: Mono) -> Step {
        let failed = |kind, reached| Step::GiveUp(Failure::new(kind, reached, "scripted"));
        let responded = |status, header: Option<&str>| {
            let mut response =
                Response { status: StatusCode::from_u16(status).unwrap(), ..Response::default() };
            header.into_iter().for_each(|name| response.fields.push(name, "1"));
            Step::Relay(response)
        };
        let step = match scripted {
            Scripted::Status(status) => responded(status, None),
            Scripted::WithHeader(status, header) => responded(status, Some(header)),
            Scripted::Refused => failed(FailureKind::Connect, false),
            Scripted::ConnectTimeout => failed(FailureKind::Timeout, false),
            Scripted::Broken => failed(FailureKind::Broken, true),
            Scripted::TimedOut => failed(FailureKind::Timeout, true),
            Scripted::Silent => failed(FailureKind::Silent, true),
        };
        let retry = match &step {
            Step::Relay(response) => session.on_response(attempt, response, self.replayable, now),
            Step::GiveUp(failure) => session.on_failure(attempt, failure, self.replayable, now),
            Step::Retry => None,
        };
        retry.map_or(step, |retry| {
            *attempt = retry;
            Step::Retry
        })
    }
}

fn backends(b: &Router) -> Vec<Arc<crate::backend::Backend>> {
    b.view().table.pools[0].members.iter().map(|member| member.backend.clone()).collect()
}

fn in_flight(b: &Router) -> usize {
    backends(b).iter().map(|backend| backend.in_flight()).sum()
}

#[test]
fn write_to_the_registry_is_repeated_only_if_it_had_no_effect() {
    use Scripted::{Broken, Refused, Status};
    const CONFIG: &str = "route = [{ pool = 'registry' }]\n[pool.registry]\nprobe = { path = '/-/ready' }\n\
                          backends = ['127.0.0.1:1', '127.0.0.1:2', '127.0.0.1:3']";

    for (method, host, script, attempts) in [
        (Method::PUT, "one.test/v1/kv", [Broken, Status(200)], 1),
        (Method::DELETE, "one.test/v1/kv", [Status(504), Status(200)], 1),
        (Method::PUT, "one.test/v1/kv", [Refused, Status(200)], 2),
        (Method::PUT, "one.test/v1/kv", [Status(503), Broken], 2),
        (Method::GET, "one.test/v1/kv", [Broken, Status(200)], 2),
        (Method::PUT, "one.test/v1/session/create", [Broken, Status(200)], 1),
    ] {
        let router = Router::new(fixture::balancer(CONFIG).0, 7);
        let (_, tried) = TestRequest { host, ..TestRequest::new(method) }.run(&router, &script);
        assert_eq!(tried.len(), attempts, "{host} {script:?}");
    }
}

#[test]
fn keyed_write_is_repeated_only_where_the_backend_applies_it_once() {
    use Scripted::{Broken, Refused, Status};

    for (pool, method, path, first, attempts) in [
        ("shop", Method::POST, "/api/v1/keys", Broken, 2),
        ("shop", Method::POST, "/without-key", Broken, 1),
        ("chat", Method::POST, "/api/v10/channels/1/messages", Broken, 1),
        ("chat", Method::POST, "/api/v10/channels/1/messages", Refused, 2),
        ("chat", Method::PUT, "/api/v10/channels/1/pins/2", Broken, 2),
        ("links", Method::POST, "/api/v1/links", Broken, 2),
        ("links", Method::PATCH, "/api/v1/links/a?domain=b", Broken, 2),
        ("links", Method::POST, "/rest/v3/short-urls", Broken, 2),
        ("links", Method::POST, "/api/v1/keys", Broken, 1),
        ("links", Method::POST, "/stripped/api/v1/links", Broken, 2),
        ("links", Method::POST, "/stripped/api/v1/keys", Broken, 1),
        ("links-edge", Method::POST, "/code", Broken, 1),
        ("feed", Method::POST, "/api/v1/posts", Broken, 2),
        ("feed", Method::POST, "/api/v1/users", Broken, 2),
        ("feed", Method::POST, "/api/v1/users/me/token", Broken, 1),
        ("feed", Method::POST, "/api/v1/pictures", Status(503), 1),
        ("graph", Method::POST, "/v1/objects", Broken, 2),
        ("graph", Method::PATCH, "/v1/objects/1", Broken, 2),
        ("graph", Method::POST, "/v1/transactions", Broken, 2),
        ("operator", Method::POST, "/v1/alerts/silences", Broken, 1),
    ] {
        let config = format!(
            "[[route]]\npath_prefix = '/stripped'\nstrip_prefix = true\npool = '{pool}'\n\
             [[route]]\npath = '/without-key'\nrequest_headers.remove = ['idempotency-key']\npool = '{pool}'\n\
             [[route]]\npool = '{pool}'\n\
             [pool.{pool}]\nprobe.path = '/-/ready'\nbackends = ['127.0.0.1:1', '127.0.0.1:2']"
        );
        let router = Router::new(fixture::balancer(&config).0, 7);
        let request = TestRequest { path, ..TestRequest::keyed(method.clone()) };
        let (_, tried) = request.run(&router, &[first, Status(200)]);
        assert_eq!(tried.len(), attempts, "{method} {path} to {pool}");
    }
}

#[test]
fn get_that_writes_is_not_hedged_and_is_retried_only_if_unsent() {
    use Scripted::{Broken, Refused, Status, TimedOut};
    const KEY: &str = "idempotency-key: k";
    const SHORTEN: &str = "/rest/v3/short-urls/shorten?longUrl=https://example.org/";

    for (pool, method, path, header, is_repeated) in [
        ("links", Method::GET, SHORTEN, "", false),
        ("links", Method::HEAD, SHORTEN, "", false),
        ("links", Method::GET, SHORTEN, KEY, true),
        ("shop", Method::GET, SHORTEN, "", true),
        ("links", Method::GET, "/rewritten/shorten", "", false),
        ("links", Method::GET, "/rest/v3/short-urls/spring", "", true),
        ("links", Method::GET, "/yourls-api.php?format=json&action=shorturl", "", false),
        ("links", Method::GET, "/yourls-api.php?%61ction=+short%75rl", "", false),
        ("links", Method::GET, "/yourls-api.php?action=shorturl", KEY, true),
        ("links", Method::GET, "/yourls-api.php?action=expand&shorturl=spring", "", true),
        ("links", Method::GET, "/spring", "", true),
        ("links", Method::GET, "/admin/login/sso?state=s&code=c", "", false),
        ("links", Method::GET, "/admin/login/sso?state=s&code=c", KEY, false),
        ("links", Method::GET, "/admin/login/sso?next=/admin", "", true),
        ("chat", Method::GET, "/login/sso?state=s&code=c", "", false),
        ("feed", Method::GET, "/login/sso?state=s&code=c", "", false),
        ("operator", Method::GET, "/console/login/sso?state=s&code=c", "", false),
        ("shop", Method::GET, "/login/sso?state=s&code=c", "", true),
    ] {
        let config = format!(
            "[[route]]\npath_prefix = '/rewritten'\nreplace_prefix = '/rest/v3/short-urls'\npool = '{pool}'\n\
             [[route]]\npool = '{pool}'\n\
             [pool.{pool}]\nprobe.path = '/-/ready'\nhedge.after = '250ms'\n\
             backends = ['127.0.0.1:1', '127.0.0.1:2']"
        );
        let router = || Router::new(fixture::balancer(&config).0, 7);
        let case = format!("{method} {path} to {pool} with {header:?}");
        let request = TestRequest { path, header, ..TestRequest::new(method) };

        let hedge_at = request.forward(&router()).0.hedge_at();
        assert_eq!(hedge_at, is_repeated.then_some(after(250)), "{case}");

        let if_sent = if is_repeated { 2 } else { 1 };
        for (first, attempts) in
            [(Refused, 2), (Broken, if_sent), (TimedOut, if_sent), (Status(503), if_sent)]
        {
            let (_, tried) = request.run(&router(), &[first, Status(200)]);
            assert_eq!(tried.len(), attempts, "{case} after {first:?}");
        }
    }
}

#[test]
fn each_request_to_links_gets_a_new_visit_id_in_place_of_the_clients() {
    const SENT: &str = "0123456789abcdef0123456789abcdef";
    let forwarded_ids = |pool: &str| -> Vec<String> {
        let config = format!(
            "[[route]]\npool = '{pool}'\n[pool.{pool}]\nprobe.path = '/-/ready'\nbackends = ['127.0.0.1:1']"
        );
        let router = Router::new(fixture::balancer(&config).0, 7);
        let mut request =
            request(&format!("GET one.test/once\nx-seawall-visit-id: {SENT}\nX-Seawall-Visit-Id: {SENT}"));

        let decision = router.on_request(&mut request, &client("127.0.0.1"), false, NOW);
        assert!(matches!(decision, Decision::Forward(..)));
        request.fields.get_all("x-seawall-visit-id").map(|id| id.escape_ascii().to_string()).collect()
    };

    let ids = [forwarded_ids("links"), forwarded_ids("links")].concat();
    assert_eq!(ids.len(), 2, "{ids:?}");
    assert_ne!(ids[0], ids[1]);
    for id in ids {
        assert_ne!(id, SENT);
        assert!(id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");
    }
    assert_eq!(forwarded_ids("shop"), [SENT, SENT]);
}

#[test]
fn response_and_attempt_count_by_failure_sequence() {
    use Received::{Problem, Status};
    use Scripted::{Broken, ConnectTimeout, Refused, TimedOut, WithHeader};
    let get = TestRequest::get;
    let extension_method = TestRequest::new(Method::from_bytes(b"BREW").unwrap());
    const BAD_GATEWAY: Received = Problem(502, "bad_gateway");
    const TIMEOUT: Received = Problem(504, "upstream_timeout");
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
        // Without a try timeout, a slow request runs once.
        (3, get(), &[Scripted::Silent], TIMEOUT, 1),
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
        (TestRequest { host: "two.test", ..TestRequest::get() }, Received::Problem(404, "no_route")),
        (TestRequest { host: "", ..TestRequest::get() }, Received::Problem(404, "no_route")),
        (TestRequest { host: "empty.test", ..TestRequest::get() }, Received::Problem(503, "no_backends")),
        (TestRequest::new(Method::TRACE), Received::Problem(405, "method_not_allowed")),
    ] {
        assert_eq!(request.run(&b, &[]), (expected, Vec::new()));
    }
    assert_eq!(Refusal::new(RequestOutcome::NoBackends).reply.fields.get_str("retry-after"), Some("1"));
    let text = scope.encode();
    assert!(text.contains("seawall_balancer_requests_total{outcome=\"NoRoute\"} 2"), "{text}");
}

#[test]
fn host_matching_is_case_insensitive() {
    let (b, _) = balancer(1);
    assert_eq!(
        TestRequest { host: "ONE.Test", ..TestRequest::get() }.run(&b, &[Scripted::Status(200)]).0,
        Received::Status(200)
    );
}

#[test]
fn backoff_applies_only_when_retrying_same_backend() {
    let (b, _) = balancer_with(2, |c| c.retry.jitter = Jitter::None);
    let request = TestRequest::get();
    let mut state = request.forward(&b);
    let first = state.target();
    assert_eq!((first.connect_timeout.as_secs(), first.try_timeout.unwrap().as_secs()), (1, 3));
    let second = request.expect_retry(&mut state, Scripted::Refused);
    assert!(second.endpoint.address != first.endpoint.address && second.delay.is_zero());
    let third = request.expect_retry(&mut state, Scripted::Refused);
    assert_eq!(third.delay, Duration::from_millis(200), "second backoff step: 100 ms doubled");
    assert_eq!([first, second, third].map(|target| target.number.number()), [1, 2, 3]);
}

#[test]
fn silent_backends_are_tried_quickly_before_one_long_wait_unless_the_timeout_is_set() {
    for (configured, expected) in [(1, &[1, 1, 1, 60][..]), (2, &[2, 2, 2])] {
        let (b, _) = balancer_with(2, |c| c.connect_timeout = Duration::from_secs(configured));
        let request = TestRequest::new(Method::POST);
        let mut state = request.forward(&b);
        let mut timeouts = vec![state.target().connect_timeout.as_secs()];
        while matches!(request.step(&mut state, Scripted::ConnectTimeout, NOW), Step::Retry) {
            timeouts.push(state.target().connect_timeout.as_secs());
        }
        assert_eq!(timeouts, expected);
    }
}

#[test]
fn burst_waits_for_a_busy_backend_and_leaves_one_that_has_gone_silent() {
    let (b, _) = balancer_with(2, |c| c.route[0].backends[1].backup = true);
    let request = TestRequest::new(Method::POST);
    request.run(&b, &[Scripted::Status(200)]);
    for _ in 0..300 {
        let target = request.expect_retry(&mut request.forward(&b), Scripted::ConnectTimeout);
        assert_eq!((port(&target.endpoint.address), target.connect_timeout.as_secs()), (1, 60));
    }

    let mut state = request.forward(&b);
    request.step(&mut state, Scripted::ConnectTimeout, after(1_000));
    assert_eq!(port(&state.target().endpoint.address), 2);
}

#[test]
fn timeout_grows_by_half_after_a_timeout() {
    let (b, _) = balancer(3);
    let request = TestRequest::get();
    let mut state = request.forward(&b);
    let first = state.target();
    let [refused, second] =
        [Scripted::Refused, Scripted::TimedOut].map(|failure| request.expect_retry(&mut state, failure));
    assert_eq!(
        [first, refused, second].map(|target| target.try_timeout.unwrap().as_millis()),
        [3_000, 3_000, 4_500]
    );
}

#[test]
fn no_attempt_starts_after_the_deadline() {
    let (b, _) = balancer(3);
    let request = TestRequest::get();
    for (now, expect_retry) in [(after(9_000), true), (after(10_000), false)] {
        let step = request.step(&mut request.forward(&b), Scripted::TimedOut, now);
        assert_eq!(matches!(step, Step::Retry), expect_retry);
    }
}

#[test]
fn no_retry_header_holds_when_response_is_cut_off() {
    let (b, _) = balancer(2);
    let request = TestRequest::get();
    let mut state = request.forward(&b);
    assert!(matches!(request.step(&mut state, Scripted::WithHeader(503, NO_RETRY), NOW), Step::Relay(_)));
    assert!(matches!(request.step(&mut state, Scripted::Broken, NOW), Step::GiveUp(_)));
}

#[test]
fn response_is_held_back_only_if_it_could_be_retried() {
    let is_held = |b: &Router, request: TestRequest| request.forward(b).0.limits().hold_response;
    assert!(is_held(&balancer(2).0, TestRequest::keyed(Method::POST)));
    assert!(!is_held(&balancer(2).0, TestRequest::new(Method::POST)));
    assert!(!is_held(&balancer(1).0, TestRequest::get()));
    let (b, _) = balancer_with(2, |c| c.retry.attempts = 1);
    assert!(!is_held(&b, TestRequest::get()));
    assert_eq!(TestRequest::get().run(&b, &[Scripted::Broken]).0, Received::Problem(502, "bad_gateway"));
}

#[test]
fn broken_body_after_good_head_is_retried() {
    let (b, _) = balancer(2);
    let request = TestRequest::get();
    let mut state = request.forward(&b);
    let first = state.target();
    assert!(matches!(request.step(&mut state, Scripted::Status(200), NOW), Step::Relay(_)));
    assert_ne!(first.endpoint.address, request.expect_retry(&mut state, Scripted::Broken).endpoint.address);
    assert_eq!(in_flight(&b), 1);
    request.step(&mut state, Scripted::Status(200), NOW);
    state.end(End::Complete);
    let failures: u64 = backends(&b).iter().map(|backend| backend.failures()).sum();
    assert_eq!((in_flight(&b), failures), (0, 1));
}

#[test]
fn silent_stream_is_no_failure_but_a_broken_one_is() {
    for (end, expected) in [(End::TimedOut, "closed"), (End::Broken, "open")] {
        let (b, _) = balancer(1);
        for _ in 0..50 {
            let mut state = TestRequest::get().forward(&b);
            TestRequest::get().step(&mut state, Scripted::Status(200), NOW);
            state.0.on_stream(Some(&mut state.1), NOW);
            assert_eq!(b.view().balancer.admission.in_flight(), 0, "a stream holds no permit");
            state.end(end);
        }
        assert_eq!(backends(&b)[0].breaker_state(NOW).as_str(), expected);
    }
}

#[test]
fn client_disconnect_releases_in_flight_count_and_probe() {
    let (b, scope) = balancer(1);
    for _ in 0..100 {
        let state = TestRequest::get().forward(&b);
        assert_eq!(in_flight(&b), 1);
        state.end(End::Abandoned);
    }
    assert_eq!(in_flight(&b), 0);
    assert_eq!(backends(&b)[0].breaker_state(NOW).as_str(), "closed");
    assert!(scope.encode().contains("requests_total{outcome=\"Abandoned\"} 100"));
}

#[test]
fn errors_on_one_path_do_not_move_the_site_to_its_backup() {
    for status in [500, 501, 502, 503, 504] {
        let (b, scope) = balancer_with(3, |c| c.route[0].backends[2].backup = true);
        for _ in 0..50 {
            TestRequest::get().run_with(&b, |port| Scripted::Status(if port == 3 { 200 } else { status }));
        }
        assert_ne!(TestRequest::get().run(&b, &[Scripted::Status(200)]).1, [3], "{status}");
        assert!(scope.encode().contains("breaker_trips_total 0"), "{status}");
    }
}

#[test]
fn breaker_opens_for_a_backend_whose_failed_requests_another_serves() {
    let (b, _) = balancer(2);
    let respond = |port| Scripted::Status(if port == 1 { 502 } else { 200 });
    for _ in 0..1_000 {
        assert_eq!(TestRequest::get().run_with(&b, respond).0, Received::Status(200));
    }
    assert_eq!(backends(&b)[0].requests(), 20);
}

fn balancer_counting_statuses(n: u16) -> (Router, Scope) {
    balancer_with(n, |c| c.breaker.count.push(Class::Failed))
}

#[test]
fn breaker_stops_traffic_to_failing_backend() {
    let (b, scope) = balancer_counting_statuses(2);
    // Backend 1 returns 500, which is never retried; the other is healthy.
    let respond = |port| if port == 1 { Scripted::Status(500) } else { Scripted::Status(200) };
    let tried: Vec<u16> = (0..200).flat_map(|_| TestRequest::get().run_with(&b, respond).1).collect();
    let sent_to_failing = tried.iter().filter(|port| **port == 1).count();
    assert_eq!(sent_to_failing, 20, "the breaker's minimum request volume");
    assert!(scope.encode().contains("breaker_trips_total 1"));
}

#[test]
fn requests_are_forwarded_when_every_breaker_is_open() {
    let (b, _) = balancer_counting_statuses(2);
    for _ in 0..100 {
        TestRequest::get().run_with(&b, |_| Scripted::Status(500));
    }
    let states: Vec<&str> = backends(&b).iter().map(|m| m.breaker_state(NOW).as_str()).collect();
    assert_eq!(states, ["open", "open"]);
    assert_eq!(TestRequest::get().run(&b, &[Scripted::Status(200)]).0, Received::Status(200));
}

#[test]
fn refusing_backend_is_ejected_after_one_request() {
    let (b, scope) = balancer(2);
    let respond = |port| if port == 1 { Scripted::Refused } else { Scripted::Status(200) };
    let runs: Vec<(Received, Vec<u16>)> =
        (0..100).map(|_| TestRequest::get().run_with(&b, respond)).collect();
    assert!(runs.iter().all(|(reply, _)| *reply == Received::Status(200)));
    assert_eq!(runs.iter().flat_map(|(_, tried)| tried).filter(|port| **port == 1).count(), 1);
    let text = scope.encode();
    assert!(
        text.contains("ejections_total 1") && text.contains("retries_total{reason=\"Connect\"} 1"),
        "{text}"
    );
}

/// Three backends whose breakers never trip, so only the budget limits retries.
fn balancer_without_breakers() -> (Router, Scope) {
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
    let (b, _) = balancer_counting_statuses(3);
    let attempts: usize =
        (0..10_000).map(|_| TestRequest::get().run_with(&b, |_| Scripted::Status(502)).1.len()).sum();
    assert!(attempts <= 10_000 + 3 * 20, "{attempts}: retries stop once all three breakers are open");
}

#[test]
fn request_keeps_the_table_it_started_with() {
    let (b, _) = balancer(2);
    let request = TestRequest::get();
    let mut state = request.forward(&b);
    b.view().balancer.replace_table(fixture::table("route = []"));
    assert_eq!(request.run(&b, &[]).0, Received::Problem(404, "no_route"));
    request.expect_retry(&mut state, Scripted::Broken);
}

#[test]
fn concurrent_requests_spread_evenly() {
    let (b, _) = balancer(4);
    let states: Vec<Forwarded> = (0..64).map(|_| TestRequest::get().forward(&b)).collect();
    let loads: Vec<usize> = backends(&b).iter().map(|m| m.in_flight()).collect();
    assert!(loads.iter().all(|n| (14..=18).contains(n)), "{loads:?}");
    states.into_iter().for_each(|state| state.end(End::Abandoned));
}
