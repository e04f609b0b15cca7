//! The balancer's metrics. Label values come from the enums below, never from a route or a client.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use seawall_net::server::RequestMetrics;
use seawall_net::telemetry::{Counter, Family, Gauge, Histogram, Scope};
use seawall_policy::Outcome;
use serde::Serialize;

/// How a request ended for the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum RequestOutcome {
    /// A backend response below 500.
    Passed,
    /// A backend's 5xx response.
    Failed,
    /// A backend response that was cut off.
    Broken,
    /// 404: no route.
    NoRoute,
    /// 400, 405, 408 or 508: the request was not fit to forward.
    Refused,
    /// A redirect or another response that the configuration asks for.
    Responded,
    /// An access rule or authentication refused the client.
    Denied,
    /// 5xx: the client could not be authenticated because of a failure or overload.
    AuthUnavailable,
    /// 429: the client exceeded the route's rate limit.
    RateLimited,
    /// 503: the route's bulkhead is full.
    RouteFull,
    /// 503: the pool is at its adaptive concurrency limit, or its queue is full or too slow.
    PoolFull,
    /// 503: no eligible backend.
    NoBackends,
    /// 502: no backend was reachable, or the connection broke.
    BadGateway,
    /// 504: no backend responded in time.
    UpstreamTimeout,
    /// A stored response, because no backend could answer.
    Stale,
    /// No response: the client disconnected.
    Abandoned,
}

/// How a layer 4 connection or a UDP session ended, or why a connection was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FlowOutcome {
    Closed,
    ClientReset,
    BackendReset,
    IdleTimeout,
    /// A UDP session made room for a new one.
    Evicted,
    /// No pool for the server name.
    NoRoute,
    NoBackends,
    /// No backend was reached, or a UDP session lost its backend.
    Unreachable,
    /// The listener's access rules refuse the client.
    Denied,
    /// The queue was full, or its timeout passed.
    PoolFull,
    /// Closed by `close_on_down`.
    BackendDown,
    UntrustedProxy,
    BadProxyHeader,
    BadClientHello,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FlowLabels {
    end: FlowOutcome,
}

/// Why a request was retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum RetryReason {
    Connect,
    /// The connection broke before a response.
    Broken,
    /// The response timed out.
    Timeout,
    /// 502, 503 or 504.
    Status,
}

/// How an attempt failed: the failure variants of [`Outcome`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum FailureKind {
    Failed,
    Timeout,
    Unreachable,
    Overloaded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    outcome: RequestOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RetryLabels {
    reason: RetryReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureLabels {
    outcome: FailureKind,
}

/// Metric handles, created once per start.
#[derive(Clone)]
pub struct Metrics {
    /// Responses by status class, and the time until their head.
    pub http: RequestMetrics,
    passed: Counter,
    requests: Family<RequestLabels, Counter>,
    retries: Family<RetryLabels, Counter>,
    failures: Family<FailureLabels, Counter>,
    flows: Family<FlowLabels, Counter>,
    pub flow_received_bytes: Counter,
    pub flow_sent_bytes: Counter,
    /// Retries skipped because the pool's retry budget was exhausted.
    pub budget_exhausted: Counter,
    pub hedges: Counter,
    /// Open client connections.
    pub connections: Gauge,
    /// When the first certificate expires, in Unix seconds; 0 without certificates.
    pub certificate_expiry: Gauge,
    pub files_rejected: Gauge,
    /// The request rate as a multiple of the usual one; 0 until that is known.
    pub spike_ratio: Gauge<f64, AtomicU64>,
    pub spike_active: Gauge,
    /// Ejections after a refused connection.
    pub ejections: Counter,
    pub breaker_trips: Counter,
    /// Pools in panic mode, where health is ignored.
    pub pools_in_panic: Gauge,
    /// Time from the start of an attempt to its response head.
    pub upstream_seconds: Histogram,
    /// Access log lines that were dropped.
    pub access_log_dropped: Counter,
}

impl Metrics {
    #[must_use]
    pub fn new(scope: &Scope) -> Metrics {
        let requests: Family<RequestLabels, Counter> =
            scope.counters("requests", "Requests, by outcome for the client");
        let passed = requests.get_or_create(&RequestLabels { outcome: RequestOutcome::Passed }).clone();
        Metrics {
            http: RequestMetrics::new(scope),
            passed,
            requests,
            retries: scope.counters("retries", "Retries, by the failure that caused them"),
            failures: scope.counters("backend_failures", "Failed attempts at a backend, by outcome"),
            flows: scope
                .counters("l4_connections", "Layer 4 connections and UDP sessions, by how they ended"),
            flow_received_bytes: scope.counter("l4_received_bytes", "Bytes relayed from layer 4 clients"),
            flow_sent_bytes: scope.counter("l4_sent_bytes", "Bytes relayed to layer 4 clients"),
            budget_exhausted: scope.counter(
                "retry_budget_exhausted",
                "Retries skipped because the pool's retry budget was exhausted",
            ),
            hedges: scope.counter("hedges", "Copies of slow requests sent to another backend"),
            connections: scope.gauge("connections", "Open client connections"),
            files_rejected: scope.gauge(
                "files_rejected",
                "1 while a changed file is invalid, and the loaded ones stay in use",
            ),
            certificate_expiry: scope.gauge(
                "certificate_expiry_timestamp_seconds",
                "When the first of the certificates expires; 0 if there are none",
            ),
            spike_ratio: scope.metric(
                "spike_ratio",
                "Request rate as a multiple of the usual rate; 0 until that is known",
                Gauge::default,
            ),
            spike_active: scope.gauge("spike_active", "1 during a traffic spike"),
            ejections: scope
                .counter("ejections", "Temporary backend ejections after refused or broken connections"),
            breaker_trips: scope.counter("breaker_trips", "Times a backend's circuit breaker opened"),
            pools_in_panic: scope
                .gauge("pools_in_panic", "Pools with too few healthy backends, where health is ignored"),
            upstream_seconds: scope.seconds(
                "upstream_seconds",
                "Time from the start of an attempt to the backend's response head",
            ),
            access_log_dropped: scope.counter(
                "access_log_dropped",
                "Access log lines dropped because the disk was too slow or a write failed",
            ),
        }
    }

    /// Counts a request. The common case is one atomic add without a label lookup.
    pub fn record_request(&self, outcome: RequestOutcome) {
        match outcome {
            RequestOutcome::Passed => self.passed.inc(),
            _ => self.requests.get_or_create(&RequestLabels { outcome }).inc(),
        };
    }

    pub fn record_flow(&self, end: FlowOutcome) {
        self.flows.get_or_create(&FlowLabels { end }).inc();
    }

    pub fn record_retry(&self, reason: RetryReason) {
        self.retries.get_or_create(&RetryLabels { reason }).inc();
    }

    /// Counts an attempt if it failed.
    pub fn record_attempt(&self, outcome: Outcome) {
        let outcome = match outcome {
            Outcome::Success | Outcome::Abandoned => return,
            Outcome::Failed => FailureKind::Failed,
            Outcome::Timeout => FailureKind::Timeout,
            Outcome::Unreachable => FailureKind::Unreachable,
            Outcome::Overloaded => FailureKind::Overloaded,
        };
        self.failures.get_or_create(&FailureLabels { outcome }).inc();
    }
}
