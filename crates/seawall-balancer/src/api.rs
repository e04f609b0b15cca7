//! Admin API: routes and response types.
//!
//! | request | response |
//! |---|---|
//! | `GET /backends` | every pool and the current state of its backends |
//! | `GET /routes` | every route, in matching order within each host |
//! | `GET /traffic?service=S` | the counts of that service's backends, including those that have just left |
//! | `GET /explain?host=H&path=P&method=M` | where such a request would be routed, and why |
//!
//! `/explain` also takes `header=Name: value` (repeatable), and `listener=NAME` or `scheme=http|https`. The
//! endpoints for operators are in [`crate::live::api`].

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use http::{Method, StatusCode};
use seawall_net::input_error::describe_query;
use seawall_net::problem::Problem;
use seawall_proxy::Request;
use seawall_proxy::fields::{is_token, is_value};
use serde::{Deserialize, Serialize};

use crate::service::Service;
use crate::traffic::live::Report;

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
    /// Origin of the backend list: `registry`, `kubernetes` or `config`.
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
    /// The pool; for a split `NAME=WEIGHT` for each pool; empty if the balancer responds itself.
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

pub(crate) fn router(service: Arc<Service>) -> Router {
    let wrong_method = || async { Problem::method_not_allowed("use GET") };
    Router::new()
        .route("/backends", get(backends))
        .route("/routes", get(routes))
        .route("/traffic", get(traffic))
        .route("/explain", get(explain))
        .method_not_allowed_fallback(wrong_method)
        .fallback(|| async {
            let message =
                "no such endpoint; use /backends, /routes, /explain, /config, /metrics, /-/healthy or /-/ready";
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

#[derive(Deserialize)]
struct TrafficQuery {
    service: String,
}

async fn traffic(
    State(service): State<Arc<Service>>,
    query: Result<Query<TrafficQuery>, QueryRejection>,
) -> Result<Json<Report>, Problem> {
    let usage = "name one service, as in /traffic?service=shop";
    let Query(query) = query.map_err(|_| Problem::new(StatusCode::BAD_REQUEST, "bad_query", usage))?;
    Ok(Json(service.traffic(&query.service)))
}

async fn explain(
    State(service): State<Arc<Service>>,
    query: Result<Query<Vec<(String, String)>>, QueryRejection>,
) -> Result<Json<Explanation>, Problem> {
    let usage = "example: /explain?host=links.localhost&path=/&method=GET";
    let bad_query =
        |reason: String| Problem::new(StatusCode::BAD_REQUEST, "bad_query", format!("{reason}; {usage}"));
    let Query(parameters) = query.map_err(|e| bad_query(describe_query(&e)))?;
    let (request, listener) = described_request(&service, parameters).map_err(bad_query)?;
    Ok(Json(service.explain(request, &listener)))
}

/// The request that the parameters of `/explain` describe, and its listener.
fn described_request(
    service: &Service,
    parameters: Vec<(String, String)>,
) -> Result<(Request, String), String> {
    let mut request = Request { method: Method::GET, target: "/".to_owned(), ..Request::default() };
    let (mut host, mut host_header, mut listener, mut is_https) = (None, None, None, None);
    for (name, value) in parameters {
        match name.as_str() {
            "host" => host = Some(value),
            "path" if value.starts_with('/') => request.target = value,
            "path" => return Err("path must start with /".to_owned()),
            "method" => {
                let method = value.to_ascii_uppercase().parse();
                request.method = method.map_err(|_| format!("invalid method {value:?}"))?;
            }
            "header" => {
                let is_valid = |(name, value): &(&str, &str)| {
                    is_token(name.as_bytes()) && is_value(value.trim().as_bytes())
                };
                let header = value.split_once(':').filter(is_valid);
                match header.ok_or_else(|| format!("invalid header {value:?}; use Name: value"))? {
                    (name, value) if name.eq_ignore_ascii_case("host") => {
                        host_header = Some(value.trim().to_owned())
                    }
                    (name, value) => request.fields.push(name, value.trim()),
                }
            }
            "listener" => listener = Some(value),
            "scheme" if value == "http" || value == "https" => is_https = Some(value == "https"),
            "scheme" => return Err("scheme must be http or https".to_owned()),
            _ => return Err(format!("unknown parameter {name:?}")),
        }
    }
    let host = host.ok_or("host is missing")?;
    let listener = service.listener(listener.as_deref(), is_https, &host)?;
    request.authority = host_header.unwrap_or(host);
    Ok((request, listener))
}
