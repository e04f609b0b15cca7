//! The operational endpoints of every system: `/-/healthy`, `/-/ready`, `/-/facts` and `/metrics`.

use std::sync::Arc;

use axum::body::Body;
use axum::response::IntoResponse;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use seawall_policy::Clock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::access::{TokenError, Tokens};
use crate::facts::{self, Facts};
use crate::host::{Host, Record, RestartHistory, State};
use crate::problem::Problem;
use crate::tasks::Tasks;
use crate::telemetry::Scope;
use crate::tls::NodeTls;

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The response body of `/-/ready`; read by `seawall status`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Ready {
    /// The system's name.
    pub system: String,
    /// Whether requests should be sent here.
    pub ready: bool,
    /// The state as human-readable text.
    pub state: String,
    /// The restart count, and why the last incarnation ended.
    #[serde(flatten)]
    pub life: Record,
    /// Connection tasks that panicked in this incarnation.
    pub connection_panics: u64,
    /// The version of this build.
    pub version: String,
}

/// A condition that `/-/ready` reports in place of the system's [`State`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// Healthy, and serving through another process, as described.
    Standby(String),
    /// Unable to serve, for this reason.
    NotReady(String),
}

type Check = Arc<dyn Fn() -> Option<Condition> + Send + Sync>;

/// Serves a system's operational endpoints.
#[derive(Clone)]
pub struct Ops {
    system: &'static str,
    state: watch::Receiver<State>,
    metrics: Scope,
    restarts: RestartHistory,
    tasks: Tasks,
    tls: Option<Arc<NodeTls>>,
    tokens: Arc<Tokens>,
    facts: Facts,
    clock: Arc<dyn Clock>,
    check: Option<Check>,
}

impl Ops {
    /// Creates the endpoints for `system`.
    #[must_use]
    pub fn new(system: &'static str, state: watch::Receiver<State>, host: &Host) -> Ops {
        let Host { metrics, life, tasks, .. } = host;
        Ops {
            system,
            state,
            metrics: metrics.clone(),
            restarts: life.clone(),
            tasks: tasks.clone(),
            tls: host.node().tls.clone(),
            tokens: host.node().tokens.clone(),
            facts: host.node().facts.clone(),
            clock: host.clock.clone(),
            check: None,
        }
    }

    /// Calls `check` on every request for `/-/ready`. Use it for conditions that depend on the time: a task that
    /// publishes the state may not have run yet when a stopped process continues.
    #[must_use]
    pub fn with_check(self, check: impl Fn() -> Option<Condition> + Send + Sync + 'static) -> Ops {
        Ops { check: Some(Arc::new(check)), ..self }
    }

    /// Handles the request, or returns `None` if `path` is not an operational endpoint.
    #[must_use]
    pub fn handle(&self, method: &Method, path: &str) -> Option<Response<Body>> {
        self.respond(method, path, || true)
    }

    /// Like [`Ops::handle`], but as Prometheus's own clients do, sends OpenMetrics only on request.
    #[must_use]
    pub fn handle_request(&self, method: &Method, path: &str, headers: &HeaderMap) -> Option<Response<Body>> {
        let accepts =
            |value: &HeaderValue| value.to_str().is_ok_and(|list| list.contains("openmetrics-text"));
        self.respond(method, path, || headers.get_all(ACCEPT).iter().any(accepts))
    }

    fn respond(
        &self,
        method: &Method,
        path: &str,
        wants_openmetrics: impl Fn() -> bool,
    ) -> Option<Response<Body>> {
        let response = match path {
            "/-/healthy" => text_response(StatusCode::OK, "text/plain; charset=utf-8", "ok\n".to_owned()),
            "/-/ready" => self.ready(),
            facts::PATH => {
                text_response(StatusCode::OK, "application/json", self.facts.encode(self.clock.wall()))
            }
            "/metrics" => self.metrics(wants_openmetrics()),
            _ => return None,
        };
        if method == Method::GET || method == Method::HEAD {
            return Some(response);
        }
        let problem = Problem::method_not_allowed("use GET");
        Some(problem.into_response())
    }

    fn metrics(&self, as_openmetrics: bool) -> Response<Body> {
        self.metrics.gauge("ready", "1 if /-/ready reports ready").set(self.readiness().0.into());
        if let Some(tls) = &self.tls {
            let name = "tls_certificate_expiry_timestamp_seconds";
            self.metrics.gauge(name, "When tls.cert_file expires").set(tls.not_after().0 / 1000);
        }
        if as_openmetrics {
            text_response(StatusCode::OK, OPENMETRICS, self.metrics.encode())
        } else {
            text_response(StatusCode::OK, PROMETHEUS_TEXT, self.metrics.encode_text())
        }
    }

    /// Whether requests should be sent here, and the state as text.
    fn readiness(&self) -> (bool, String) {
        let (is_ready, state) = self.system_readiness();
        match self.tokens.suspension() {
            // Its traffic needs none of these tokens, and may be a whole site's.
            Some(cause) if is_ready && self.system == "balancer" => {
                (true, format!("degraded: {}", TokenError::Suspended(cause)))
            }
            Some(cause) if is_ready => (false, format!("not ready: {}", TokenError::Suspended(cause))),
            _ => (is_ready, state),
        }
    }

    fn system_readiness(&self) -> (bool, String) {
        let state = if self.tasks.is_stopping() {
            State::Draining { left: self.tasks.connections() }
        } else {
            self.state.borrow().clone()
        };
        let check = self.check.as_ref().filter(|_| !self.tasks.is_stopping());
        match check.and_then(|check| check()) {
            Some(Condition::Standby(detail)) => (true, format!("standby: {detail}")),
            Some(Condition::NotReady(reason)) => (false, format!("not ready: {reason}")),
            None => (state.is_ready(), state.to_string()),
        }
    }

    fn ready(&self) -> Response<Body> {
        let (ready, state) = self.readiness();
        let ready = Ready {
            system: self.system.to_owned(),
            ready,
            state,
            life: self.restarts.record(),
            connection_panics: self.tasks.connection_panics(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let status = if ready.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        // Strings and numbers always serialise.
        text_response(status, "application/json", serde_json::to_string(&ready).unwrap_or_default())
    }
}

fn text_response(status: StatusCode, content_type: &'static str, body: String) -> Response<Body> {
    let mut response = (status, body).into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(http::header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
