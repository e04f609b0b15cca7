//! Per-request proxy logic: routing, retries and the final response.
//!
//! ```text
//! head ── route? ── pool? ── pick ──▶ attempt ──▶ status below 500, or non-retryable 5xx ──▶ client
//!           404      503               ▲ │
//!                                      │ └─ no response, 502, 503, 504
//!                                      └─── idempotent? another backend? time? budget?   no: 502, 504
//! ```
//!
//! ## Retries
//!
//! A retry goes to a different backend, without backoff, since that backend has not failed. GET, HEAD,
//! OPTIONS, PUT and DELETE are idempotent; POST and PATCH are if they carry an `Idempotency-Key`. A request
//! whose connection was never established had no effect, so it is retried whatever its method. Once all
//! eligible backends have been tried, such a request gets one last attempt at any backend, after a backoff if
//! that backend was tried before.
//!
//! Each kind of failure has its own policy and counter. By default a connection failure is retried up to
//! three times, a timeout once with 1.5 times the timeout, and a 502, 503 or 504 twice. All kinds share the
//! pool's retry budget.
//!
//! A request that is itself a retry (`x-seawall-attempt` above 1) is not retried here, because the caller
//! already retries. A backend can forbid retries with the response header `x-seawall-no-retry`.
//!
//! ## What counts as a backend failure
//!
//! Every 5xx, failed or broken connection, and timeout. A 429 does not: it usually concerns one client and
//! must not open the breaker for all others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::header::RETRY_AFTER;
use http::{HeaderMap, Method, StatusCode};
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Target, Upstream};
use seawall_net::problem::Problem;
use seawall_policy::breaker::State;
use seawall_policy::priority::Priority;
use seawall_policy::retry::Attempt;
use seawall_policy::{Mono, Outcome, Rng, retry};

use crate::access_log::{AccessLog, Completion, RequestInfo};
use crate::admission::{RoutePermits, RouteRejection};
use crate::backend::InFlightAttempt;
use crate::config::Config;
use crate::metrics::{Metrics, RequestOutcome, RetryReason};
use crate::pick::{AttemptKind, Choice, PoolHealth, pick};
use crate::table::{Pool, Table};

/// A response with this header is never retried.
const NO_RETRY: &str = "x-seawall-no-retry";
/// Makes a POST or PATCH retryable.
const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// `Retry-After` when no backend is available: one health check interval.
const RETRY_AFTER_SECONDS: u32 = 1;

/// Routes and retries the requests on the data port.
pub struct Balancer {
    table: ArcSwap<Table>,
    metrics: Metrics,
    log: Option<AccessLog>,
    seed: u64,
    rng_counter: AtomicU64,
}

/// The state of a request while it is being forwarded.
pub struct RequestState {
    config: Arc<Config>,
    pool: Arc<Pool>,
    /// Released when the request ends.
    _permits: Option<RoutePermits>,
    idempotent: bool,
    started: Mono,
    deadline: Mono,
    rng: Rng,
    /// Indices of the pool members already tried.
    tried: Vec<usize>,
    attempts: u32,
    failures: FailureCounts,
    /// The client's own attempt number for this request.
    client_attempt: Attempt,
    last_resort_used: bool,
    current: Option<InFlightAttempt>,
    /// The backend outcome implied by the response being forwarded.
    response_outcome: Outcome,
    /// The backend forbade retries; this holds even if its response is cut off.
    no_retry: bool,
    /// Set when the balancer generates the response itself.
    local_outcome: Option<RequestOutcome>,
    /// Outcome of the last finished attempt.
    last_outcome: Outcome,
    /// Status of the response being forwarded.
    status: Option<StatusCode>,
    /// `None` if the access log is disabled.
    log_info: Option<Box<RequestInfo>>,
}

struct Failure {
    outcome: Outcome,
    reason: RetryReason,
    reached: bool,
    replayable: bool,
}

impl Balancer {
    /// Creates a balancer that routes by `table` until it is replaced.
    #[must_use]
    pub fn new(table: Table, metrics: Metrics, seed: u64) -> Balancer {
        let table = ArcSwap::from_pointee(table);
        Balancer { table, metrics, log: None, seed, rng_counter: AtomicU64::new(0) }
    }

    /// Attaches the access log, which is written while the configuration enables it.
    #[must_use]
    pub fn with_access_log(self, log: AccessLog) -> Balancer {
        Balancer { log: Some(log), ..self }
    }

    #[must_use]
    pub fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    pub fn replace_table(&self, table: Table) {
        self.table.store(Arc::new(table));
    }

    /// Creates a per-request RNG: it needs no lock, and a run stays reproducible from its seed.
    fn rng(&self) -> Rng {
        let n = self.rng_counter.fetch_add(1, Ordering::Relaxed);
        Rng::new(Rng::new(self.seed ^ n).next_u64())
    }

    /// Returns the next backend and the backoff, if a retry is allowed and possible.
    fn plan_retry(
        &self,
        state: &mut RequestState,
        failure: &Failure,
        now: Mono,
    ) -> Option<(Choice, Duration)> {
        state.failures.count(failure);
        if !failure.replayable {
            return None;
        }
        let safe_to_retry = state.idempotent || !failure.reached;
        let (elapsed, remaining) = (now.since(state.started), state.deadline.since(now));
        let config = state.config.clone();
        let (policy, outcome, failure_count) = state.failures.retry_policy(failure, &config);
        if !policy.retries_below(state.client_attempt) {
            return None;
        }
        let next = policy.next(failure_count, outcome, safe_to_retry, elapsed, remaining, &mut state.rng);
        let (min_backoff, cost) = match next {
            retry::Next::Stop(_) => return None,
            retry::Next::Again { after, cost } | retry::Next::Elsewhere { after, cost } => (after, cost),
        };
        let members = &state.pool.members;
        let health = PoolHealth::of(members, state.config.panic_threshold, now);
        let mut draw = |kind| pick(members, &health, &state.tried, kind, &mut state.rng, now);
        let mut choice = draw(AttemptKind::Retry);
        if choice.is_none() && !failure.reached && !state.last_resort_used {
            state.last_resort_used = true;
            choice = draw(AttemptKind::LastResort);
        }
        let choice = choice?;
        // No backoff for a different backend; one that was already tried gets time to recover.
        let backoff = if state.tried.contains(&choice.index) {
            let rng = &mut state.rng;
            match config.retry.next(state.attempts, Outcome::Failed, true, elapsed, remaining, rng) {
                retry::Next::Again { after, .. } | retry::Next::Elsewhere { after, .. } => {
                    after.max(min_backoff)
                }
                retry::Next::Stop(_) => {
                    choice.release(now);
                    return None;
                }
            }
        } else {
            Duration::ZERO
        };

        if !state.pool.budget.withdraw(now, cost) {
            self.metrics.budget_exhausted.inc();
            choice.release(now);
            return None;
        }
        self.metrics.record_retry(failure.reason);
        Some((choice, backoff))
    }

    /// Ends the current attempt, and logs and counts the resulting state changes.
    fn finish_attempt(&self, state: &mut RequestState, outcome: Outcome, refused: bool, now: Mono) {
        let Some(current) = state.current.take() else { return };
        let backend = current.addr();
        state.last_outcome = outcome;
        self.metrics.record_attempt(outcome);
        let changes = current.end(outcome, refused, now);
        if let Some(duration) = changes.ejected {
            self.metrics.ejections.inc();
            tracing::warn!(%backend, ?duration, "backend refused a connection, ejected");
        }
        if let Some(change) = changes.breaker {
            if matches!(change.to, State::Open { .. }) {
                self.metrics.breaker_trips.inc();
            }
            let (from, to) = (change.from.as_str(), change.to.as_str());
            tracing::warn!(%backend, from, to, "breaker changed state");
        }
    }
}

/// A request's failure counts, one per retry policy.
#[derive(Debug, Clone, Copy, Default)]
struct FailureCounts {
    connect: u32,
    timeout: u32,
    other: u32,
}

impl FailureCounts {
    fn count(&mut self, failure: &Failure) {
        match failure {
            Failure { reached: false, .. } => self.connect += 1,
            Failure { outcome: Outcome::Timeout, .. } => self.timeout += 1,
            _ => self.other += 1,
        }
    }

    /// Returns the retry policy for this kind of failure, the outcome to pass to it, and the count so far.
    fn retry_policy<'c>(self, failure: &Failure, config: &'c Config) -> (&'c retry::Policy, Outcome, u32) {
        match failure {
            // Refused or timed out while connecting: either way nothing was sent.
            Failure { reached: false, .. } => (&config.retry_connect, Outcome::Unreachable, self.connect),
            Failure { outcome: Outcome::Timeout, .. } => {
                (&config.retry_timeout, Outcome::Timeout, self.timeout)
            }
            Failure { outcome, .. } => (&config.retry, *outcome, self.other),
        }
    }
}

impl RequestState {
    fn start_attempt(&mut self, choice: Choice, now: Mono) -> Target {
        self.attempts += 1;
        self.tried.push(choice.index);
        let backend = &self.pool.members[choice.index];
        self.current = Some(backend.begin(choice.permit, now));
        let config = &self.config;
        Target {
            addr: backend.addr(),
            connect: config.connect_timeout,
            respond: config.retry_timeout.timeout(1 + self.failures.timeout, config.try_timeout),
            // Also for non-idempotent requests, which can be retried after a connection failure.
            keep_body: [&config.retry, &config.retry_connect, &config.retry_timeout]
                .iter()
                .any(|policy| policy.attempts > 1 && policy.retries_below(self.client_attempt)),
        }
    }
}

impl Exchange for Balancer {
    type Held = RequestState;

    fn priority(&self, head: &Head<'_>) -> Priority {
        let table = self.table.load();
        table.route(head.host, head.path).map_or(Priority::P0, |route| route.admission.priority)
    }

    fn on_head(&self, head: &Head<'_>, now: Mono, _: &mut InlineResponse) -> Next<RequestState> {
        let table = self.table.load();
        if head.method == Method::TRACE {
            return self.reject(RequestOutcome::Refused, AccessLog::capture(&table.config, head, None));
        }
        let Some(route) = table.route(head.host, head.path) else {
            return self.reject(RequestOutcome::NoRoute, AccessLog::capture(&table.config, head, None));
        };
        let log_info = AccessLog::capture(&table.config, head, Some(route));
        let permits = match route.admission.admit(head, now) {
            Ok(permits) => permits,
            Err(rejection) => return self.reject_by_limit(rejection, log_info, now),
        };
        let pool = &route.pool;
        let mut rng = self.rng();
        let health = PoolHealth::of(&pool.members, table.config.panic_threshold, now);
        let choice = pick(&pool.members, &health, &[], AttemptKind::First, &mut rng, now);
        let Some(choice) = choice else { return self.reject(RequestOutcome::NoBackends, log_info) };
        pool.budget.deposit(now);
        let mut state = RequestState {
            config: table.config.clone(),
            pool: pool.clone(),
            _permits: permits,
            idempotent: is_idempotent(head.method, head.headers),
            started: now,
            deadline: head.deadline,
            rng,
            tried: Vec::with_capacity(1),
            attempts: 0,
            failures: FailureCounts::default(),
            client_attempt: head.attempt,
            last_resort_used: false,
            current: None,
            response_outcome: Outcome::Success,
            no_retry: false,
            local_outcome: None,
            last_outcome: Outcome::Abandoned,
            status: None,
            log_info,
        };
        let target = state.start_attempt(choice, now);
        Next::Forward(target, state)
    }

    fn on_upstream(&self, state: &mut RequestState, event: Upstream<'_>, now: Mono) -> Step {
        match event {
            Upstream::Head { status, headers, replayable } => {
                if let Some(current) = &state.current {
                    self.metrics.upstream_seconds.observe(now.since(current.started()).as_secs_f64());
                }
                state.response_outcome = classify_response(status, headers);
                state.no_retry = headers.contains_key(NO_RETRY);
                let replayable = replayable && !state.no_retry && matches!(status.as_u16(), 502..=504);
                let (outcome, reason) = (state.response_outcome, RetryReason::Status);
                let failure = Failure { outcome, reason, reached: true, replayable };
                match self.plan_retry(state, &failure, now) {
                    Some((choice, backoff)) => {
                        self.finish_attempt(state, outcome, false, now);
                        Step::Retry(state.start_attempt(choice, now), backoff)
                    }
                    // Prefer the backend's response to a generated error. The attempt ends with the last byte
                    // of the body.
                    None => {
                        state.status = Some(status);
                        Step::Go
                    }
                }
            }
            Upstream::Failed { outcome, reached, replayable } => {
                let reason = match (outcome, reached) {
                    (_, false) => RetryReason::Connect,
                    (Outcome::Timeout, true) => RetryReason::Timeout,
                    (_, true) => RetryReason::Broken,
                };
                state.status = None;
                let refused = !reached && outcome == Outcome::Unreachable;
                self.finish_attempt(state, outcome, refused, now);
                let replayable = replayable && !state.no_retry;
                let failure = Failure { outcome, reason, reached, replayable };
                match self.plan_retry(state, &failure, now) {
                    Some((choice, backoff)) => Step::Retry(state.start_attempt(choice, now), backoff),
                    None => {
                        let result = match outcome {
                            Outcome::Timeout => RequestOutcome::UpstreamTimeout,
                            _ => RequestOutcome::BadGateway,
                        };
                        state.local_outcome = Some(result);
                        Step::Give(problem(result))
                    }
                }
            }
        }
    }

    fn on_end(&self, mut state: RequestState, finish: Finish, now: Mono) {
        let (outcome, result) = match finish {
            Finish::Done(status) if status.is_server_error() => {
                (state.response_outcome, RequestOutcome::Failed)
            }
            Finish::Done(_) => (state.response_outcome, RequestOutcome::Passed),
            Finish::Broken => (Outcome::Unreachable, RequestOutcome::Broken),
            Finish::Abandoned => (Outcome::Abandoned, RequestOutcome::Abandoned),
        };
        self.finish_attempt(&mut state, outcome, false, now);
        self.metrics.record_request(state.local_outcome.unwrap_or(result));
        if let (Some(log), Some(log_info)) = (&self.log, state.log_info.take()) {
            let status = state.local_outcome.map(|result| problem(result).status).or(state.status);
            let (outcome, latency) = (Some(state.last_outcome), now.since(state.started));
            let backend = state.tried.last().map(|index| &*state.pool.members[*index]);
            let completion = Completion { status, outcome, attempts: state.attempts, latency };
            log.record(*log_info, &completion, backend);
        }
    }
}

impl Balancer {
    fn reject(&self, result: RequestOutcome, log_info: Option<Box<RequestInfo>>) -> Next<RequestState> {
        self.reject_with(result, problem(result), log_info)
    }

    fn reject_by_limit(
        &self,
        rejection: RouteRejection,
        log_info: Option<Box<RequestInfo>>,
        now: Mono,
    ) -> Next<RequestState> {
        match rejection {
            RouteRejection::RateLimited(retry_at) => {
                let result = RequestOutcome::RateLimited;
                self.reject_with(result, problem(result).retry_in(retry_at.since(now)), log_info)
            }
            RouteRejection::Full => {
                let result = RequestOutcome::RouteFull;
                self.reject_with(result, problem(result).retry_after(RETRY_AFTER_SECONDS), log_info)
            }
        }
    }

    fn reject_with(
        &self,
        result: RequestOutcome,
        problem: Problem,
        log_info: Option<Box<RequestInfo>>,
    ) -> Next<RequestState> {
        self.metrics.record_request(result);
        if let (Some(log), Some(log_info)) = (&self.log, log_info) {
            let status = Some(problem.status);
            let completion = Completion { status, outcome: None, attempts: 0, latency: Duration::ZERO };
            log.record(*log_info, &completion, None);
        }
        Next::Refuse(problem)
    }
}

fn classify_response(status: StatusCode, headers: &HeaderMap) -> Outcome {
    match status {
        StatusCode::SERVICE_UNAVAILABLE if headers.contains_key(RETRY_AFTER) => Outcome::Overloaded,
        _ if status.is_server_error() => Outcome::Failed,
        _ => Outcome::Success,
    }
}

/// Whether a request is safe to repeat.
pub(crate) fn is_idempotent(method: &Method, headers: &HeaderMap) -> bool {
    match *method {
        Method::GET | Method::HEAD | Method::OPTIONS | Method::PUT | Method::DELETE => true,
        Method::POST | Method::PATCH => headers.get(IDEMPOTENCY_KEY).is_some_and(|key| !key.is_empty()),
        _ => false,
    }
}

/// Builds the error response when there is no backend response to forward.
fn problem(result: RequestOutcome) -> Problem {
    let (status, code, message) = match result {
        RequestOutcome::NoRoute => (StatusCode::NOT_FOUND, "no_route", "no route for this host and path"),
        RequestOutcome::Refused => {
            (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", "TRACE is not forwarded")
        }
        RequestOutcome::NoBackends => {
            let message = "no backend is available; retry shortly";
            return Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_backends", message)
                .retry_after(RETRY_AFTER_SECONDS);
        }
        RequestOutcome::RateLimited => (
            StatusCode::TOO_MANY_REQUESTS,
            "rate_limited",
            "rate limit exceeded; retry after the time in Retry-After",
        ),
        RequestOutcome::RouteFull => (
            StatusCode::SERVICE_UNAVAILABLE,
            "route_full",
            "too many requests in flight on this route; retry shortly",
        ),
        RequestOutcome::UpstreamTimeout => {
            (StatusCode::GATEWAY_TIMEOUT, "upstream_timeout", "no backend responded in time")
        }
        RequestOutcome::BadGateway
        | RequestOutcome::Passed
        | RequestOutcome::Failed
        | RequestOutcome::Broken
        | RequestOutcome::Abandoned => {
            (StatusCode::BAD_GATEWAY, "bad_gateway", "no backend was reachable, or the connection broke")
        }
    };
    Problem::new(status, code, message)
}

#[cfg(test)]
mod tests;
