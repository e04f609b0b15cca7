//! The HTTP API: handlers parse a request, call the service and encode the response. `routes` lists
//! every endpoint, with the description that is served at `/openapi.json`.
//!
//! | header | meaning |
//! |---|---|
//! | `Idempotency-Key` | a write repeated with the same key within 24 h is applied once |
//! | `Seawall-Ticket` | returned by a write; send it with later requests to read that write |
//! | `Seawall-Stale: true` | the shard was unavailable, so the response came from the cache and may be stale |
//!
//! Errors are in [`problems`], request and response bodies in [`wire`].

mod admin;
mod assocs;
mod export;
mod import;
mod objects;
pub mod problems;
pub mod queries;
mod routes;
mod transactions;
pub mod wire;

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRequestParts, Query, Request};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use seawall_net::access::{Level, Requirement};
use seawall_net::input_error::describe_query;
use seawall_net::problem::Problem;
use seawall_net::{degradation, idempotency};
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use self::problems::{bad_query, bad_request, invalid, problem};
use self::wire::{Fields, WireId};
use super::ids::IdFormat;
use crate::call::{Data, Idempotency, Write};
use crate::config::Config;
use crate::follower::{ReadOptions, ReadResult};
use crate::id::Id;
use crate::limits::MULTI_GET_MAX;
use crate::message::Changeset;
use crate::schema::{AssocKind, Field, FieldValue, ObjectKind, Schema, decode};
use crate::service::Service;
use crate::ticket::Ticket;

pub const TICKET: HeaderName = HeaderName::from_static("seawall-ticket");
/// The header that marks a response as possibly stale.
pub const STALE: HeaderName = HeaderName::from_static("seawall-stale");

/// State shared by all handlers.
pub(crate) struct Api {
    service: Arc<Service>,
    /// Maximum size of a body, and of one line of an import.
    body_max: usize,
}

/// A request's load-shedding priority. Reads come first because a user is waiting; writes can be retried;
/// bulk transfers and inspection can wait.
#[must_use]
pub fn priority(method: &Method, path: &str) -> Priority {
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    match path {
        "/v1/export" | "/v1/import" | "/v1/changes" | "/v1/schema/usage" => Priority::P3,
        "/v1/objects/get" | "/v1/objects/find" | "/v1/assocs/counts" | degradation::PATH => Priority::P0,
        _ if path.starts_with("/v1/versions/") => Priority::P3,
        _ if is_read => Priority::P0,
        _ => Priority::P1,
    }
}

/// What a route requires of its caller. Only the description of the API is public.
pub(crate) fn requirement(method: &Method, path: &str) -> Requirement {
    Requirement::Level(match path {
        "/openapi.json" if method.is_safe() => return Requirement::Public,
        _ if !path.starts_with("/v1/") => return Requirement::Unlisted,
        _ if method.is_safe() => Level::Read,
        "/v1/objects/get" | "/v1/objects/find" | "/v1/assocs/counts" if method == Method::POST => Level::Read,
        "/v1/objects" | "/v1/import" | "/v1/transactions" => Level::Write,
        _ if path.starts_with("/v1/objects/") || path.starts_with("/v1/assocs/") => Level::Write,
        // The schema and the shards' degradation levels.
        _ => Level::Admin,
    })
}

/// Builds the router. It has no timeout layer: the leader enforces the deadline and reports whether a write
/// was started.
pub(crate) fn router(service: Arc<Service>, config: &Config) -> Router {
    let body_max = usize::try_from(config.body_max).unwrap_or(usize::MAX);
    routes::routes()
        .router()
        .fallback(async || Problem::not_found("unknown path; /openapi.json lists the endpoints"))
        .method_not_allowed_fallback(async || {
            Problem::method_not_allowed("this path does not support this method")
        })
        .with_state(Arc::new(Api { service, body_max }))
}

/// A read's options, from the query string and headers.
struct ReadContext {
    ticket: Option<Ticket>,
    critical: bool,
    deadline: Deadline,
}

impl ReadContext {
    fn options(&self) -> ReadOptions<'_> {
        ReadOptions { ticket: self.ticket.as_ref(), critical: self.critical, deadline: self.deadline }
    }
}

/// A write's options, from the headers.
struct WriteContext {
    key: Option<Vec<u8>>,
    /// The client's earlier writes; this write is added to it.
    ticket: Ticket,
    deadline: Deadline,
    /// The schema when the request began. The write is rejected if an incompatible one replaces it.
    schema: Arc<Schema>,
}

impl WriteContext {
    fn from_request(parts: &Parts, api: &Api) -> Result<WriteContext, Problem> {
        Ok(WriteContext {
            key: idempotency_key(&parts.headers)?,
            ticket: ticket(&parts.headers)?.unwrap_or_default(),
            deadline: deadline(parts, api),
            schema: api.service.schema(),
        })
    }

    /// Hashes the client's idempotency key, if any, with this write.
    fn idempotency(&self, write: &Write) -> Result<Option<Idempotency>, Problem> {
        let key = self.key.as_deref();
        key.map(|key| Service::idempotency(key, write)).transpose().map_err(problem)
    }

    async fn write(mut self, api: &Api, write: Write) -> Result<(Changeset, WriteHeaders), Problem> {
        let key = self.idempotency(&write)?;
        self.write_with_key(api, write, key).await
    }

    async fn write_with_key(
        &mut self,
        api: &Api,
        write: Write,
        key: Option<Idempotency>,
    ) -> Result<(Changeset, WriteHeaders), Problem> {
        let future = api.service.write_encoded(&self.schema, write, key, &mut self.ticket, self.deadline);
        let changeset = future.await.map_err(problem)?;
        let headers = WriteHeaders { ticket: self.ticket.text(), replayed: changeset.replayed };
        Ok((changeset, headers))
    }
}

/// The headers of a write's response.
struct WriteHeaders {
    ticket: String,
    replayed: bool,
}

impl WriteHeaders {
    fn add_to(self, body: impl IntoResponse) -> Response {
        let mut response = body.into_response();
        let headers = response.headers_mut();
        // base64url is always a valid header value.
        if let Ok(ticket) = HeaderValue::try_from(self.ticket) {
            headers.insert(TICKET, ticket);
        }
        if self.replayed {
            headers.insert(idempotency::REPLAYED, HeaderValue::from_static("true"));
        }
        response
    }
}

/// Encodes a read's result, and marks the response if it may be stale.
fn read_response<T>(result: ReadResult<T>, encode: impl FnOnce(T) -> Response) -> Response {
    let mut response = encode(result.value);
    if result.is_stale {
        response.headers_mut().insert(STALE, HeaderValue::from_static("true"));
    }
    response
}

/// `critical` reads from the store, bypassing the caches.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(default = "default")]
enum Consistency {
    Default,
    Critical,
}

fn read_context(parts: &Parts, api: &Api, consistency: Option<&Consistency>) -> Result<ReadContext, Problem> {
    Ok(ReadContext {
        ticket: ticket(&parts.headers)?,
        critical: matches!(consistency, Some(Consistency::Critical)),
        deadline: deadline(parts, api),
    })
}

/// The deadline set by the server, or one hour if there is none, as in a test of the router alone.
fn deadline(parts: &Parts, api: &Api) -> Deadline {
    let hour = || {
        let longest = std::time::Duration::from_millis(seawall_policy::deadline::REMAINING_MS_MAX);
        Deadline::after(api.service.clock().now(), longest)
    };
    parts.extensions.get::<Deadline>().copied().unwrap_or_else(hour)
}

async fn parse_query<Q: DeserializeOwned>(parts: &mut Parts, api: &Arc<Api>) -> Result<Q, Problem> {
    let result: Result<Query<Q>, QueryRejection> = Query::from_request_parts(parts, api).await;
    result.map(|Query(query)| query).map_err(|e| bad_query(describe_query(&e)))
}

/// Discards the body.
fn request_parts(request: Request) -> Parts {
    request.into_parts().0
}

fn parse_segment<T: FromStr<Err: Display>>(text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error| bad_request("bad_id", format!("{text:?}: {error}")))
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<Vec<u8>>, Problem> {
    Ok(idempotency::key(headers)?.map(|key| key.as_bytes().to_vec()))
}

fn ticket(headers: &HeaderMap) -> Result<Option<Ticket>, Problem> {
    let Some(text) = headers.get(TICKET) else { return Ok(None) };
    let ticket = text.to_str().ok().and_then(|text| Ticket::parse(text).ok());
    ticket.map(Some).ok_or_else(|| {
        bad_request(
            "bad_ticket",
            "Seawall-Ticket: invalid ticket; send it unchanged from a response, or omit it",
        )
    })
}

fn object_type<'s>(schema: &'s Schema, name: &str) -> Result<&'s ObjectKind, Problem> {
    let known = || schema.objects().iter().map(|kind| &*kind.name).collect::<Vec<_>>().join(", ");
    schema.object(name).ok_or_else(|| {
        invalid(format!("there is no object type `{}`; known types: {}", truncate(name), known()))
    })
}

fn assoc_type<'s>(schema: &'s Schema, name: &str) -> Result<&'s AssocKind, Problem> {
    let known = || schema.assocs().iter().map(|kind| &*kind.name).collect::<Vec<_>>().join(", ");
    schema.assoc(name).ok_or_else(|| {
        invalid(format!("there is no association type `{}`; known types: {}", truncate(name), known()))
    })
}

/// Truncates client input before it is echoed in an error.
fn truncate(name: &str) -> String {
    name.chars().take(crate::schema::NAME_MAX).collect()
}

fn encode_fields(fields: &[Field], values: &Fields) -> Result<Data, Problem> {
    crate::schema::encode_json(fields, values).map_err(invalid)
}

fn fields_to_json(fields: &[Field], data: &[u8], ids: IdFormat) -> Fields {
    let json = |value: FieldValue<'_>| match value {
        FieldValue::Int(number) if ids == IdFormat::String => number.to_string().into(),
        value => value.to_json(),
    };
    decode(fields, data).map(|(field, value)| (field.name.to_string(), json(value))).collect()
}

/// Checks the number of ids in a multi-get body.
fn multi_get_ids(ids: Vec<WireId>) -> Result<Vec<Id>, Problem> {
    if ids.len() > MULTI_GET_MAX {
        return Err(invalid(format!("ids: use at most {MULTI_GET_MAX}, not {}", ids.len())));
    }
    Ok(ids.into_iter().map(|WireId(id)| id).collect())
}

/// Parses a comma-separated path segment.
fn parse_ids(text: &str) -> Result<Vec<Id>, Problem> {
    text.split(',').map(parse_segment).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_have_highest_priority_and_bulk_lowest() {
        for (method, path, priority) in [
            (Method::GET, "/v1/objects/5", Priority::P0),
            (Method::POST, "/v1/objects/get", Priority::P0),
            (Method::POST, "/v1/assocs/counts", Priority::P0),
            (Method::GET, "/v1/assocs/5/follows", Priority::P0),
            (Method::PUT, "/-/degradation", Priority::P0),
            (Method::POST, "/v1/objects", Priority::P1),
            (Method::PUT, "/v1/assocs/5/follows/6", Priority::P1),
            (Method::GET, "/v1/export", Priority::P3),
            (Method::POST, "/v1/import", Priority::P3),
            (Method::GET, "/v1/versions/objects/5", Priority::P3),
        ] {
            assert_eq!(super::priority(&method, path), priority, "{method} {path}");
        }
    }

    #[test]
    fn idempotency_key_header_is_validated() {
        let key = |values: &[&[u8]]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(idempotency::KEY, HeaderValue::from_bytes(value).unwrap());
            }
            idempotency_key(&headers).map_err(|p| p.code)
        };
        assert_eq!(key(&[]), Ok(None));
        assert_eq!(key(&[b"a b~"]), Ok(Some(b"a b~".to_vec())));
        for invalid in [&[&b""[..]][..], &[&[b'k'; 256]], &[b"a\tb"], &["ä".as_bytes()], &[b"a", b"a"]] {
            assert_eq!(key(invalid), Err("bad_idempotency_key"), "{invalid:?}");
        }
    }
}
