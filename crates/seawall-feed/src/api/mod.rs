//! The API: parse, call the service, encode. What each call takes and gives is in `openapi.json`, which is served at
//! `/openapi.json` and compared with the routes below by a test. What goes over the wire are the types of
//! [`model`](crate::model).
//!
//! | header | meaning |
//! |---|---|
//! | `Authorization: Bearer TOKEN` | who calls |
//! | `Idempotency-Key` | a write sent again with the same key is done once (24 h) |
//! | `ETag`, `If-None-Match` | of a feed that has not changed only the head is sent |

pub(crate) mod events;
mod operator;
mod people;
mod posts;
pub(crate) mod problems;

use std::fmt::Display;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRequestParts, Query, Request};
use axum::handler::Handler;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use seawall_net::host::State;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use seawall_net::tasks::Tasks;
use seawall_net::{body, idempotency};
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use self::problems::{bad_request, problem};
use crate::id::Id;
use crate::lead::STANDBY;
use crate::refusal::Refusal;
use crate::service::{PAGE, PAGE_MAX, Service};

pub use operator::{ModelRow, NewModel, Pin, UseModel};
pub use people::{About, Login, NewUser, SignedUp, Token};
pub use posts::{NewComment, NewPost, React};

/// Describes every call for programs.
const OPENAPI: &str = include_str!("openapi.json");

/// Longest wait of a request that came without a deadline, as in a test of the router alone.
const HOUR: Duration = Duration::from_secs(3600);
/// When whoever came before the graph was found may come back.
const GRAPH_RETRY: Duration = Duration::from_secs(1);

/// What every handler needs.
pub(crate) struct Api {
    pub(crate) service: Arc<Service>,
    /// Whether this process serves.
    pub(crate) state: watch::Receiver<State>,
    /// Who shows one of these is an operator.
    pub(crate) operators: Arc<[String]>,
    /// Largest body.
    pub(crate) body_max: usize,
    /// Tells when to stop: streams of events would go on for ever.
    pub(crate) tasks: Tasks,
}

/// How much a call matters: what people wait for, before what they can do again, before what runs by itself.
#[must_use]
pub(crate) fn priority(method: &Method, path: &str) -> Priority {
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    match path {
        _ if path.ends_with("/why") => Priority::P2,
        _ if path.starts_with("/api/v1/operator/") => Priority::P0,
        _ if is_read => Priority::P0,
        _ => Priority::P1,
    }
}

/// `sign_up` with what is around it.
fn routes<T: 'static>(sign_up: impl Handler<T, Arc<Api>>) -> Routes<Arc<Api>> {
    Routes::default()
        .with("post", "/api/v1/users", sign_up)
        .with("post", "/api/v1/login", people::login)
        .with("get", "/api/v1/users/{who}", people::show)
        .with("patch", "/api/v1/users/{who}", people::describe)
        .with("post", "/api/v1/users/me/token", people::token)
        .with("get", "/api/v1/users/{who}/posts", posts::timeline)
        .with("get", "/api/v1/users/{who}/followers", people::followers)
        .with("get", "/api/v1/users/{who}/follows", people::follows)
        .with("put", "/api/v1/users/{who}/follow", people::follow)
        .with("delete", "/api/v1/users/{who}/follow", people::unfollow)
        .with("put", "/api/v1/users/{who}/block", people::block)
        .with("delete", "/api/v1/users/{who}/block", people::unblock)
        .with("get", "/api/v1/home", posts::home)
        .with("post", "/api/v1/posts", posts::post)
        .with("get", "/api/v1/posts/{id}", posts::show)
        .with("patch", "/api/v1/posts/{id}", posts::edit)
        .with("delete", "/api/v1/posts/{id}", posts::delete)
        .with("get", "/api/v1/posts/{id}/why", posts::why)
        .with("put", "/api/v1/posts/{id}/reaction", posts::react)
        .with("delete", "/api/v1/posts/{id}/reaction", posts::unreact)
        .with("put", "/api/v1/posts/{id}/share", posts::share)
        .with("delete", "/api/v1/posts/{id}/share", posts::unshare)
        .with("put", "/api/v1/posts/{id}/hide", posts::hide)
        .with("delete", "/api/v1/posts/{id}/hide", posts::unhide)
        .with("get", "/api/v1/posts/{id}/comments", posts::comments)
        .with("post", "/api/v1/posts/{id}/comments", posts::comment)
        .with("delete", "/api/v1/posts/{id}/comments/{comment}", posts::uncomment)
        .with("get", "/api/v1/notices", people::notices)
        .with("get", "/api/v1/events", events::events)
        .with("get", "/api/v1/operator/ladder", operator::ladder)
        .with("put", "/api/v1/operator/ladder", operator::pin)
        .with("delete", "/api/v1/operator/cache", operator::clear)
        .with("get", "/api/v1/operator/models", operator::models)
        .with("post", "/api/v1/operator/models", operator::add_model)
        .with("put", "/api/v1/operator/models/in-use", operator::use_model)
        .with("get", "/openapi.json", async || ([(CONTENT_TYPE, "application/json")], OPENAPI))
}

/// The calls, without what answers to anything else. Each address signs up so many people.
pub(crate) fn router(sign_ups: RateLimitLayer) -> Router<Arc<Api>> {
    routes(people::sign_up.layer(sign_ups)).router()
}

/// What answers where nothing else does.
pub(crate) async fn no_page() -> Problem {
    problems::no_page()
}

/// What answers to another method.
pub(crate) async fn wrong_method() -> Problem {
    problems::wrong_method()
}

/// One request, as far as all calls look at it.
pub(crate) struct Call<'a> {
    api: &'a Arc<Api>,
    parts: Parts,
    /// Never locked: a body alone cannot be looked at from two threads, and who asks for the caller holds all of this.
    body: Mutex<Option<Body>>,
    pub(crate) deadline: Deadline,
}

impl<'a> Call<'a> {
    /// Takes a request apart, if this process serves.
    pub(crate) fn new(api: &'a Arc<Api>, request: Request) -> Result<Call<'a>, Problem> {
        match &*api.state.borrow() {
            state if state.is_ready() => {}
            // Nobody else serves either: the graph has not been found yet.
            state @ State::Starting(_) if *state != STANDBY => {
                return Err(problem(Refusal::Unavailable { retry: GRAPH_RETRY }));
            }
            _ => return Err(problem(Refusal::Standby)),
        }
        let (parts, body) = request.into_parts();
        // The port has put it there.
        let own = || Deadline::after(api.service.parts().clock.now(), HOUR);
        let deadline = parts.extensions.get::<Deadline>().copied().unwrap_or_else(own);
        Ok(Call { api, parts, body: Mutex::new(Some(body)), deadline })
    }

    pub(crate) fn service(&self) -> &'a Service {
        &self.api.service
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        &self.parts.headers
    }

    /// Who calls; nobody where no token was shown. A bad one is an error: whoever has one wants to be known.
    pub(crate) async fn caller(&self) -> Result<Option<Id>, Problem> {
        if !self.parts.headers.contains_key(AUTHORIZATION) {
            return Ok(None);
        }
        let token = seawall_net::auth::bearer(&self.parts.headers);
        let user = self.service().user_of(token.ok_or_else(|| problem(Refusal::Nobody))?).await;
        user.map(Some).map_err(problem)
    }

    /// Who calls.
    async fn user(&self) -> Result<Id, Problem> {
        self.caller().await?.ok_or_else(|| problem(Refusal::Nobody))
    }

    fn key(&self) -> Result<Option<&[u8]>, Problem> {
        Ok(idempotency::key(&self.parts.headers)?.map(str::as_bytes))
    }

    async fn query<Q: DeserializeOwned>(&mut self) -> Result<Q, Problem> {
        let read: Result<Query<Q>, QueryRejection> = Query::from_request_parts(&mut self.parts, &()).await;
        read.map(|Query(query)| query).map_err(|e| bad_request("bad_query", e.body_text()))
    }

    pub(crate) async fn bytes(&mut self) -> Result<Vec<u8>, Problem> {
        let body = self.body.get_mut().unwrap_or_else(PoisonError::into_inner).take().unwrap_or_default();
        Ok(body::read(&self.parts.headers, body, self.api.body_max).await?.to_vec())
    }

    async fn json<T: DeserializeOwned>(&mut self) -> Result<T, Problem> {
        body::parse(&self.bytes().await?)
    }
}

/// One part of a path as what it should be.
fn named<T: FromStr<Err: Display>>(text: &str) -> Result<T, Problem> {
    text.parse().map_err(|why| bad_request("bad_id", format!("{text:?}: {why}")))
}

/// How many of something on a page.
fn limit(wanted: Option<usize>) -> Result<usize, Problem> {
    match wanted.unwrap_or(PAGE) {
        limit @ 1..=PAGE_MAX => Ok(limit),
        other => Err(bad_request("bad_query", format!("limit: use 1 to {PAGE_MAX}, not {other}"))),
    }
}

/// An answer that its reader may keep, and need not get again while it is the same.
///
/// A browser asks each time whether it is (S1, layer 1, would let it wait five minutes): whoever has just posted something
/// wants to see it.
pub(crate) fn kept(headers: &HeaderMap, kind: &'static str, body: Vec<u8>) -> Response {
    let tag = format!("\"{:016x}\"", xxh3_64(&body));
    let is_same = headers
        .get(IF_NONE_MATCH)
        .and_then(|known| known.to_str().ok())
        .is_some_and(|known| known.split(',').any(|one| one.trim().trim_start_matches("W/") == tag));
    let mut response = if is_same {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        ([(CONTENT_TYPE, kind)], body).into_response()
    };
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
    // Hexadecimal digits always fit.
    if let Ok(tag) = HeaderValue::try_from(tag) {
        headers.insert(ETAG, tag);
    }
    response
}

fn kept_json<T: Serialize>(headers: &HeaderMap, value: &T) -> Result<Response, Problem> {
    let body = serde_json::to_vec(value).map_err(|e| problem(Refusal::Broken(e.to_string())))?;
    Ok(kept(headers, "application/json", body))
}

fn created<T: Serialize>(value: T) -> Response {
    (StatusCode::CREATED, Json(value)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_described_and_every_description_has_a_route() {
        assert_eq!(routes(people::sign_up).misfits(OPENAPI), [] as [&str; 0]);
    }

    #[test]
    fn reading_matters_most_and_asking_why_least() {
        for (method, path, priority) in [
            (Method::GET, "/api/v1/home", Priority::P0),
            (Method::GET, "/", Priority::P0),
            (Method::POST, "/api/v1/posts", Priority::P1),
            (Method::PUT, "/api/v1/operator/ladder", Priority::P0),
            (Method::GET, "/api/v1/posts/5/why", Priority::P2),
        ] {
            assert_eq!(super::priority(&method, path), priority, "{method} {path}");
        }
    }

    #[test]
    fn what_has_not_changed_is_not_sent_again() {
        let first = kept(&HeaderMap::new(), "text/plain", b"hello".to_vec());
        let tag = first.headers()[ETAG].clone();
        let asks =
            |known: &str| HeaderMap::from_iter([(IF_NONE_MATCH, HeaderValue::from_str(known).unwrap())]);
        let known = format!("\"x\", W/{}", tag.to_str().unwrap());
        assert_eq!(kept(&asks(&known), "text/plain", b"hello".to_vec()).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(kept(&asks(&known), "text/plain", b"hallo".to_vec()).status(), StatusCode::OK);
    }
}
