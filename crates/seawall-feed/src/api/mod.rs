//! The HTTP API: parses a request, calls the service and encodes the response. `routes` lists every
//! endpoint, with the description that is served at `/openapi.json`. The JSON types are in
//! [`model`](crate::model).
//!
//! | header | meaning |
//! |---|---|
//! | `Authorization: Bearer TOKEN` | identifies the caller |
//! | `Idempotency-Key` | a write repeated with the same key within 24 h is applied once |
//! | `ETag`, `If-None-Match` | an unchanged feed returns 304 without a body |

mod accounts;
mod deletions;
pub(crate) mod events;
mod followers;
pub(crate) mod home;
pub(crate) mod media;
mod moderation;
mod operator;
mod own_data;
mod people;
mod pictures;
mod posts;
pub(crate) mod problems;
mod routes;
mod users;
mod warming;

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use seawall_accounts::Accounts;
use seawall_net::input_error::describe_query;
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Gauge;
use seawall_net::{body, degradation, idempotency};
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use utoipa::IntoParams;

use self::problems::{bad_request, problem};
use crate::cluster::lanes::Lanes;
use crate::error::FeedError;
use crate::home::encoded::etag;
use crate::id::Id;
use crate::service::{ListCursor, PAGE_SIZE, PAGE_SIZE_MAX, Service};

pub use accounts::AccountLink;
pub use operator::{ModelInfo, NewModel, UseModel};
pub use posts::{NewComment, NewPost, ReactRequest};
pub(crate) use routes::router;
pub use users::{NewUser, ProfileUpdate, SignUpResponse, Token, TokenOptions};

/// The start of the paths that the server admits only operators to.
pub(crate) const OPERATOR_PATHS: &str = "/api/v1/operator/";
/// Deadline for a request that has none, as in tests of the bare router.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(3600);
/// `Retry-After` for requests that arrive before the graph is discovered.
const GRAPH_RETRY_AFTER: Duration = Duration::from_secs(1);

/// State shared by all handlers.
pub(crate) struct Api {
    pub(crate) service: Arc<Service>,
    pub(crate) accounts: Arc<Accounts>,
    /// Whether anyone may sign up without an invite.
    pub(crate) is_sign_up_open: bool,
    /// Whether only users may read.
    pub(crate) is_private: bool,
    pub(crate) exports: crate::export::Slots,
    /// Whether the graph has been usable since this process started.
    pub(crate) has_found_graph: watch::Receiver<bool>,
    /// Maximum request body size.
    pub(crate) body_max: usize,
    /// Signals shutdown to event streams, which never end otherwise.
    pub(crate) tasks: Tasks,
    /// Requests in flight.
    pub(crate) depth: Gauge,
    /// Fetches pages from their owners.
    pub(crate) page_lanes: Arc<Lanes>,
}

/// Counts a request as in flight until it is dropped.
pub(crate) struct InFlight<'a>(&'a Gauge);

impl InFlight<'_> {
    pub(crate) fn new(depth: &Gauge) -> InFlight<'_> {
        depth.inc();
        InFlight(depth)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Load-shedding priority: reads and operator requests first, then writes (which can be retried), then
/// explanations.
#[must_use]
pub(crate) fn priority(method: &Method, path: &str) -> Priority {
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    match path {
        degradation::PATH => Priority::P0,
        _ if path.starts_with(crate::cluster::PEER_PATHS) => Priority::P0,
        _ if path.ends_with("/why") => Priority::P2,
        _ if path.starts_with(OPERATOR_PATHS) => Priority::P0,
        _ if is_read => Priority::P0,
        _ => Priority::P1,
    }
}

/// Fallback for unknown paths.
pub(crate) async fn not_found() -> Problem {
    Problem::not_found("there is no such page; /openapi.json lists the endpoints")
}

/// Fallback for unsupported methods.
pub(crate) async fn method_not_allowed() -> Problem {
    Problem::method_not_allowed("this path does not support the request method")
}

/// A request, with the accessors that all handlers share.
pub(crate) struct ApiCall {
    pub(crate) api: Arc<Api>,
    parts: Parts,
    /// Never locked. The mutex makes `ApiCall` `Sync`, which async methods on `&self` need and `Body` is not.
    body: Mutex<Option<Body>>,
    pub(crate) deadline: Deadline,
}

impl FromRequest<Arc<Api>> for ApiCall {
    type Rejection = Problem;

    /// Splits the request, or rejects it if this process is not ready.
    async fn from_request(request: Request, api: &Arc<Api>) -> Result<Self, Problem> {
        if !*api.has_found_graph.borrow() {
            return Err(problem(FeedError::Unavailable { retry_after: GRAPH_RETRY_AFTER }));
        }
        let (parts, body) = request.into_parts();
        // The server normally inserts the deadline.
        let fallback = || Deadline::after(api.service.deps().clock.now(), FALLBACK_TIMEOUT);
        let deadline = parts.extensions.get::<Deadline>().copied().unwrap_or_else(fallback);
        Ok(ApiCall { api: api.clone(), parts, body: Mutex::new(Some(body)), deadline })
    }
}

impl ApiCall {
    pub(crate) fn service(&self) -> &Service {
        &self.api.service
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        &self.parts.headers
    }

    pub(crate) fn head(&self) -> &Parts {
        &self.parts
    }

    pub(crate) fn require_open_sign_up(&self) -> Result<(), Problem> {
        let message =
            "signing up needs an invite link; the operator can use `seawall feed user create --operator`";
        let closed = || Problem::new(StatusCode::FORBIDDEN, "invite_required", message);
        self.api.is_sign_up_open.then_some(()).ok_or_else(closed)
    }

    /// Returns the caller, or `None` without a token. An invalid token is an error, because the client meant
    /// to authenticate. In a private installation, so is a missing one.
    pub(crate) async fn caller(&self) -> Result<Option<Id>, Problem> {
        if !self.parts.headers.contains_key(AUTHORIZATION) && !self.api.is_private {
            return Ok(None);
        }
        Ok(Some(self.service().authenticate(self.token()).await?))
    }

    /// The bearer token, unverified; empty if there is none.
    fn token(&self) -> &str {
        seawall_net::auth::bearer(&self.parts.headers).unwrap_or_default()
    }

    /// Returns the caller, requiring a token.
    async fn require_user(&self) -> Result<Id, Problem> {
        self.caller().await?.ok_or_else(|| problem(FeedError::Unauthenticated))
    }

    pub(crate) fn idempotency_key(&self) -> Result<Option<&[u8]>, Problem> {
        Ok(idempotency::key(&self.parts.headers)?.map(str::as_bytes))
    }

    async fn query<Q: DeserializeOwned>(&mut self) -> Result<Q, Problem> {
        let result = Query::<Q>::from_request_parts(&mut self.parts, &()).await;
        result.map(|Query(query)| query).map_err(|e| bad_request("bad_query", describe_query(&e)))
    }

    pub(crate) fn take_body(&mut self) -> Body {
        self.body.get_mut().take().unwrap_or_default()
    }

    pub(crate) async fn bytes(&mut self) -> Result<Vec<u8>, Problem> {
        let body = self.take_body();
        Ok(body::read(&self.parts.headers, body, self.api.body_max).await?.to_vec())
    }

    async fn json<T: DeserializeOwned>(&mut self) -> Result<T, Problem> {
        body::parse(&self.bytes().await?)
    }
}

fn parse_segment<T: FromStr<Err: Display>>(text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error| bad_request("bad_id", format!("{text:?}: {error}")))
}

/// The query parameters of a paged list.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PageParams {
    /// The maximum number of items.
    #[param(minimum = 1, maximum = 100, default = 20)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<String>,
}

impl PageParams {
    /// The cursor of a list that is ordered by id.
    fn after_id(&self) -> Result<Option<Id>, Problem> {
        let after = self.after.as_deref().map(str::parse::<Id>).transpose();
        after.map_err(|error| bad_request("bad_id", format!("after: {error}")))
    }

    fn after(&self) -> Result<ListCursor, Problem> {
        self.after.as_deref().map_or(Ok(ListCursor::FIRST), ListCursor::parse).map_err(problem)
    }
}

/// Validates the page size.
fn limit(requested: Option<usize>) -> Result<usize, Problem> {
    match requested.unwrap_or(PAGE_SIZE) {
        limit @ 1..=PAGE_SIZE_MAX => Ok(limit),
        other => Err(bad_request("bad_query", format!("limit: use 1 to {PAGE_SIZE_MAX}, not {other}"))),
    }
}

/// Builds a response with an `ETag`, or a 304 if `If-None-Match` matches.
///
/// Browsers must revalidate every time (`no-cache`), because users expect to see what they just posted.
pub(crate) fn with_etag(headers: &HeaderMap, content_type: &'static str, body: Vec<u8>) -> Response {
    let tag = etag(&body);
    tagged(headers, content_type, body.into(), tag)
}

/// Like [`with_etag`], for a body whose tag is known.
fn tagged(headers: &HeaderMap, content_type: &'static str, body: Bytes, tag: HeaderValue) -> Response {
    let is_match = headers.get(IF_NONE_MATCH).and_then(|header| header.to_str().ok()).is_some_and(|header| {
        header
            .split(',')
            .any(|candidate| candidate.trim().trim_start_matches("W/").as_bytes() == tag.as_bytes())
    });
    let mut response = if is_match {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        ([(CONTENT_TYPE, HeaderValue::from_static(content_type))], Body::from(body)).into_response()
    };
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
    headers.insert(ETAG, tag);
    response
}

fn json_with_etag<T: Serialize>(headers: &HeaderMap, value: &T) -> Result<Response, Problem> {
    let body = serde_json::to_vec(value).map_err(|e| problem(FeedError::Internal(e.to_string())))?;
    Ok(with_etag(headers, "application/json", body))
}

fn ok<T: Serialize>(value: T) -> Response {
    Json(value).into_response()
}

fn created<T: Serialize>(value: T) -> Response {
    (StatusCode::CREATED, Json(value)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_have_highest_priority_and_explanations_lowest() {
        for (method, path, priority) in [
            (Method::GET, "/api/v1/home", Priority::P0),
            (Method::GET, "/", Priority::P0),
            (Method::POST, "/api/v1/posts", Priority::P1),
            (Method::PUT, "/api/v1/operator/ladder", Priority::P0),
            (Method::PUT, "/-/degradation", Priority::P0),
            (Method::GET, "/api/v1/posts/5/why", Priority::P2),
        ] {
            assert_eq!(super::priority(&method, path), priority, "{method} {path}");
        }
    }

    #[test]
    fn matching_etag_returns_not_modified() {
        let first = with_etag(&HeaderMap::new(), "text/plain", b"hello".to_vec());
        let tag = first.headers()[ETAG].clone();
        let header = format!("\"x\", W/{}", tag.to_str().unwrap());
        let headers = HeaderMap::from_iter([(IF_NONE_MATCH, HeaderValue::from_str(&header).unwrap())]);
        let status = |body: &[u8]| with_etag(&headers, "text/plain", body.to_vec()).status();
        assert_eq!(status(b"hello"), StatusCode::NOT_MODIFIED);
        assert_eq!(status(b"hallo"), StatusCode::OK);
    }
}
