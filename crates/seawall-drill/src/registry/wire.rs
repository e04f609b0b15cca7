//! Builds Consul HTTP requests for keys and sessions, and maps the responses to history outcomes.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use seawall_rig::client::CallError;
use serde::Deserialize;

use crate::check::linearizable::Outcome;
use crate::check::linearizable::key::{KeyResponse, KeyValue, Operation};
use crate::load::Failure;

const INDEX_HEADER: &str = "x-consul-index";

/// Session options: the minimum TTL, so that some sessions expire, and no lock delay.
const SESSION_OPTIONS: &str = r#"{"TTL":"10s","LockDelay":"0s","Behavior":"release"}"#;

/// The relevant fields of a KV response entry.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    lock_index: u64,
    value: Option<String>,
    session: Option<String>,
    modify_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SessionCreated {
    #[serde(rename = "ID")]
    id: String,
}

pub(super) fn request(method: Method, path: String, body: String) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(Bytes::from(body)));
    *request.method_mut() = method;
    request.headers_mut().insert(header::HOST, header::HeaderValue::from_static("registry"));
    match path.parse() {
        Ok(uri) => *request.uri_mut() = uri,
        Err(_) => unreachable!("drill keys and validated session ids form a valid URI: {path:?}"),
    }
    request
}

/// Builds the request for an operation. `session` is the id of the operation's session, if it has one.
pub(crate) fn kv_request(key: &str, operation: Operation, session: &str) -> Request<Full<Bytes>> {
    let put =
        |query: String, value: u64| request(Method::PUT, format!("/v1/kv/{key}{query}"), value.to_string());
    let delete = |query: String| request(Method::DELETE, format!("/v1/kv/{key}{query}"), String::new());
    match operation {
        Operation::Read => request(Method::GET, format!("/v1/kv/{key}?consistent"), String::new()),
        Operation::Write { value } => put(String::new(), value),
        Operation::Cas { value, index } => put(format!("?cas={index}"), value),
        Operation::Acquire { value, .. } => put(format!("?acquire={session}"), value),
        Operation::Release { value, .. } => put(format!("?release={session}"), value),
        Operation::Delete => delete(String::new()),
        Operation::DeleteCas { index } => delete(format!("?cas={index}")),
        Operation::EndSession { .. } => {
            request(Method::PUT, format!("/v1/session/destroy/{session}"), String::new())
        }
    }
}

/// A blocking query for a change after `index`.
pub(super) fn watch(key: &str, index: u64, wait: Duration) -> Request<Full<Bytes>> {
    let path = format!("/v1/kv/{key}?consistent&index={index}&wait={}ms", wait.as_millis());
    request(Method::GET, path, String::new())
}

pub(super) fn create_session() -> Request<Full<Bytes>> {
    request(Method::PUT, "/v1/session/create".to_owned(), SESSION_OPTIONS.to_owned())
}

/// Parses and validates the id of a new session.
pub(super) fn session_id(response: &Response<Bytes>) -> Option<String> {
    let created: SessionCreated = serde_json::from_slice(response.body()).ok()?;
    let is_id = created.id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    (response.status() == StatusCode::OK && is_id).then_some(created.id)
}

/// A session's number in the history: the first 64 bits of its UUID, which are random.
pub(super) fn session_number(id: &str) -> u64 {
    let digits = id.chars().filter_map(|digit| digit.to_digit(16)).take(16);
    digits.fold(0, |number, digit| number << 4 | u64::from(digit))
}

/// The response's `X-Consul-Index`.
pub(super) fn index(response: &Response<Bytes>) -> Option<u64> {
    response.headers().get(INDEX_HEADER)?.to_str().ok()?.parse().ok()
}

/// Classifies a call's result. For an error, also returns the kind to count it under.
pub(crate) fn outcome(
    operation: Operation,
    result: &Result<Response<Bytes>, CallError>,
) -> (Outcome<KeyResponse>, Option<String>) {
    let response = match result {
        Ok(response) => response,
        Err(error @ CallError::Connect { .. }) => {
            return (Outcome::Failed, Some(Failure::from(error).kind()));
        }
        Err(error) => return (Outcome::Unknown, Some(Failure::from(error).kind())),
    };
    let status = response.status();
    let parsed = match operation {
        Operation::Read => parse_read(response).map(KeyResponse::Value),
        _ => match (status, response.body().trim_ascii()) {
            (StatusCode::OK, b"true") => Some(KeyResponse::Done),
            (StatusCode::OK, b"false") => Some(KeyResponse::Rejected),
            _ => None,
        },
    };
    let is_rejected = status.is_client_error() || response.body().starts_with(b"invalid session");
    let kind = || {
        let is_malformed = status.is_success() || status == StatusCode::NOT_FOUND;
        if is_malformed {
            "an answer of another shape".to_owned()
        } else {
            Failure::Status(status.as_u16()).kind()
        }
    };
    match parsed {
        Some(response) => (Outcome::Completed(response), None),
        None if is_rejected => (Outcome::Failed, Some(kind())),
        None => (Outcome::Unknown, Some(kind())),
    }
}

/// Parses a read: `Some(None)` if the key does not exist, `None` if the response is inconclusive.
pub(super) fn parse_read(response: &Response<Bytes>) -> Option<Option<KeyValue>> {
    match response.status() {
        // A 404 without an index does not come from the KV API, so it says nothing about the key.
        StatusCode::NOT_FOUND => index(response).map(|_| None),
        StatusCode::OK => {
            let [entry]: [Entry; 1] = serde_json::from_slice(response.body()).ok()?;
            let Entry { lock_index, value, session, modify_index } = entry;
            let value = STANDARD.decode(value.unwrap_or_default()).unwrap_or_default();
            Some(Some(KeyValue {
                // Unparsable bytes become 0, which no client writes.
                value: std::str::from_utf8(&value).ok().and_then(|text| text.parse().ok()).unwrap_or(0),
                index: modify_index,
                lock_index,
                session: session.map(|id| session_number(&id)),
            }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Operation = Operation::Read;
    const WRITE: Operation = Operation::Write { value: 7 };

    fn response_with(status: u16, body: &'static str) -> Result<Response<Bytes>, CallError> {
        let response = Response::builder().status(status).header(INDEX_HEADER, "12");
        Ok(response.body(Bytes::from_static(body.as_bytes())).unwrap())
    }

    fn classify(operation: Operation, status: u16, body: &'static str) -> Outcome<KeyResponse> {
        outcome(operation, &response_with(status, body)).0
    }

    #[test]
    fn only_explicit_rejections_count_as_failed() {
        assert_eq!(classify(WRITE, 200, "true\n"), Outcome::Completed(KeyResponse::Done));
        assert_eq!(classify(WRITE, 200, "false"), Outcome::Completed(KeyResponse::Rejected));
        for (status, body) in [(429, ""), (400, "Invalid cas"), (500, "invalid session \"a\"")] {
            assert_eq!(classify(WRITE, status, body), Outcome::Failed, "{status}");
        }
        for (status, body) in [(500, "No cluster leader"), (503, ""), (200, "maybe"), (307, "")] {
            assert_eq!(classify(WRITE, status, body), Outcome::Unknown, "{status}");
        }
        let refused = CallError::Connect {
            addr: "127.0.0.1:1".parse().unwrap(),
            source: std::io::ErrorKind::ConnectionRefused.into(),
        };
        assert_eq!(outcome(WRITE, &Err(refused)), (Outcome::Failed, Some("connect".to_owned())));
        assert_eq!(outcome(WRITE, &Err(CallError::Timeout)).0, Outcome::Unknown);
    }

    #[test]
    fn parses_consul_kv_responses() {
        let plain = r#"[{"LockIndex":0,"Key":"k","Flags":0,"Value":"Nw==","CreateIndex":3,"ModifyIndex":5}]"#;
        let expected = KeyValue { value: 7, index: 5, lock_index: 0, session: None };
        assert_eq!(classify(READ, 200, plain), Outcome::Completed(KeyResponse::Value(Some(expected))));
        let held = r#"[{"LockIndex":2,"Key":"k","Flags":0,"Value":"Nw==","Session":"00000000-0000-00ff-0000-000000000000","CreateIndex":3,"ModifyIndex":6}]"#;
        let expected = KeyValue { index: 6, lock_index: 2, session: Some(0xff), ..expected };
        assert_eq!(classify(READ, 200, held), Outcome::Completed(KeyResponse::Value(Some(expected))));
        assert_eq!(classify(READ, 404, ""), Outcome::Completed(KeyResponse::Value(None)));
        for body in ["[]", "[{}]", "{", "null"] {
            assert_eq!(classify(READ, 200, body), Outcome::Unknown, "{body}");
        }
    }

    #[test]
    fn unparsable_value_becomes_zero() {
        let foreign =
            r#"[{"LockIndex":0,"Key":"k","Flags":0,"Value":"/w==","CreateIndex":3,"ModifyIndex":5}]"#;
        let expected = KeyValue { value: 0, index: 5, lock_index: 0, session: None };
        assert_eq!(classify(READ, 200, foreign), Outcome::Completed(KeyResponse::Value(Some(expected))));
    }

    #[test]
    fn requests_match_the_consul_api() {
        let path = |operation| kv_request("a/1", operation, "ab-1").uri().to_string();
        assert_eq!(path(READ), "/v1/kv/a/1?consistent");
        assert_eq!(path(Operation::Cas { value: 1, index: 0 }), "/v1/kv/a/1?cas=0");
        assert_eq!(path(Operation::Acquire { value: 1, session: 2 }), "/v1/kv/a/1?acquire=ab-1");
        assert_eq!(path(Operation::EndSession { session: 2 }), "/v1/session/destroy/ab-1");
        assert_eq!(watch("a", 5, Duration::from_secs(60)).uri(), "/v1/kv/a?consistent&index=5&wait=60000ms");
    }

    #[test]
    fn session_id_is_validated_before_use_in_paths() {
        let parse_id = |body| session_id(&response_with(200, body).unwrap());
        assert_eq!(parse_id(r#"{"ID":"ab-1"}"#).as_deref(), Some("ab-1"));
        assert_eq!(parse_id(r#"{"ID":"../kv"}"#), None);
    }
}
