//! Admin API: routes and response types.
//!
//! | request | response |
//! |---|---|
//! | `GET /backends` | every pool and the current state of its backends |
//! | `GET /routes` | every route, in matching order within each host |
//! | `GET /explain?host=H&path=P&method=M` | where such a request would be routed, and why |

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use http::{Method, StatusCode};
use seawall_net::problem::Problem;
use seawall_proxy::Request;
use serde::{Deserialize, Serialize};

use crate::config::DEFAULT_LISTENER;
use crate::service::Service;

/// `GET /backends`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Backends {
    /// Pools in configuration order.
    pub pools: Vec<Pool>,
}

/// A set of interchangeable backends.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pool {
    /// The pool's name, its service's, or its static addresses.
    pub name: String,
    /// Origin of the backend list: `registry` or `config`.
    pub source: String,
    /// Freshness of the backend list: `fresh`, `cached`, `static`, `expired` or `unknown`.
    pub freshness: String,
    /// The routes that use this pool.
    pub routes: Vec<String>,
    /// `normal`, `panic` (too few backends are healthy, so health is ignored), `unchecked` (no health check
    /// has completed yet) or `empty`.
    pub mode: String,
    /// The current adaptive concurrency limit, if the pool has one.
    pub concurrency_limit: Option<usize>,
    pub backends: Vec<Backend>,
}

/// One backend. Counters start when this process first sees it. Outside named pools they cover all routes that
/// use it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    /// `IP:PORT` or `unix:PATH`.
    pub address: String,
    pub zone: Option<String>,
    /// As configured or registered, or as an operator has set it.
    pub weight: u32,
    /// After slow start and latency.
    pub effective_weight: f64,
    /// The typical time to its response head, if it has peers to be compared with.
    pub latency_ms: Option<f64>,
    pub drained: bool,
    /// Whether it may receive new requests.
    #[serde(rename = "asked")]
    pub eligible: bool,
    /// Why it is not eligible, in human-readable form.
    pub why_not: Option<String>,
    /// Health check state: `up`, `down` or `unchecked`.
    pub health: String,
    /// The error of the last health check, if it failed.
    pub last_fault: Option<String>,
    /// `closed`, `open` or `half-open`.
    pub breaker: String,
    /// End of the ejection that follows a refused connection, in Unix milliseconds.
    pub ejected_until_ms: Option<i64>,
    pub in_flight: usize,
    /// Attempts started.
    pub requests: u64,
    pub failures: u64,
}

/// `GET /routes`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Routes {
    /// Exact hosts, then wildcards, then the catch-all; within a host, in matching order.
    pub routes: Vec<Route>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// As configured, in lower case.
    pub host: String,
    /// Empty matches all paths.
    pub path_prefix: String,
    /// What else must match, such as `exact method=POST`.
    pub conditions: String,
    /// The pool; for a split `NAME=WEIGHT` for each pool; empty for a redirect.
    pub pool: String,
    pub redirect: Option<String>,
}

/// `GET /explain`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Explanation {
    /// The routing decision in one sentence.
    pub decision: String,
    /// The matching route, if any.
    pub route: Option<Route>,
    /// Backends eligible for the first attempt.
    pub candidates: Vec<String>,
    pub others: Vec<ExcludedBackend>,
}

/// A backend that is not eligible for the first attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ExcludedBackend {
    pub address: String,
    /// Why it is not eligible, in human-readable form.
    pub why_not: String,
}

impl Explanation {
    pub(crate) fn rejected(decision: String) -> Explanation {
        Explanation { decision, route: None, candidates: Vec::new(), others: Vec::new() }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExplainQuery {
    host: String,
    #[serde(default = "default_path")]
    path: String,
    #[serde(default = "default_method")]
    method: String,
}

fn default_path() -> String {
    "/".to_owned()
}

fn default_method() -> String {
    Method::GET.to_string()
}

pub(crate) fn router(service: Arc<Service>) -> Router {
    let wrong_method = || async { Problem::method_not_allowed("use GET") };
    Router::new()
        .route("/backends", get(backends))
        .route("/routes", get(routes))
        .route("/explain", get(explain))
        .method_not_allowed_fallback(wrong_method)
        .fallback(|| async {
            let message =
                "no such endpoint; use /backends, /routes, /explain, /metrics, /-/healthy or /-/ready";
            Problem::not_found(message)
        })
        .with_state(service)
}

async fn backends(State(service): State<Arc<Service>>) -> Json<Backends> {
    Json(service.backends())
}

async fn routes(State(service): State<Arc<Service>>) -> Json<Routes> {
    Json(service.routes())
}

async fn explain(
    State(service): State<Arc<Service>>,
    query: Result<Query<ExplainQuery>, QueryRejection>,
) -> Result<Json<Explanation>, Problem> {
    let usage = "example: /explain?host=links.localhost&path=/&method=GET";
    let bad_query =
        |reason: String| Problem::new(StatusCode::BAD_REQUEST, "bad_query", format!("{reason}; {usage}"));
    let Query(query) = query.map_err(|e| bad_query(e.body_text()))?;
    let method = query.method.to_ascii_uppercase();
    let method =
        method.parse::<Method>().map_err(|_| bad_query(format!("invalid method {:?}", query.method)))?;
    if !query.path.starts_with('/') {
        return Err(bad_query("path must start with /".to_owned()));
    }
    let request = Request { method, target: query.path, authority: query.host, ..Request::default() };
    Ok(Json(service.explain(request, DEFAULT_LISTENER)))
}
