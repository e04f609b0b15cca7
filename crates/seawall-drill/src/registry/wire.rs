//! Keys and sessions in Consul's HTTP, and what an answer means for whoever writes a history.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use serde::Deserialize;

use crate::check::linearizable::Outcome;
use crate::check::linearizable::key::{Answer, Operation, Seen};
use crate::client::CallError;
use crate::load::Failure;

/// The header that says how new an answer is.
const INDEX: &str = "x-consul-index";

/// What a session is made with: the shortest life there is, so that some end by themselves, and no time in which a
/// free lock is refused.
const SESSION: &str = r#"{"TTL":"10s","LockDelay":"0s","Behavior":"release"}"#;

/// The element of a key's answer, as far as we look at it.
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
struct Created {
    #[serde(rename = "ID")]
    id: String,
}

pub(super) fn request(method: Method, path: String, body: String) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(Bytes::from(body)));
    *request.method_mut() = method;
    request.headers_mut().insert(header::HOST, header::HeaderValue::from_static("registry"));
    match path.parse() {
        Ok(uri) => *request.uri_mut() = uri,
        Err(_) => unreachable!("a drill's keys are its own and sessions are checked: {path:?}"),
    }
    request
}

/// The request for an operation on a key; `session` is the id behind the operation's session, if it has one.
pub(super) fn call(key: &str, operation: Operation, session: &str) -> Request<Full<Bytes>> {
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
        Operation::End { .. } => {
            request(Method::PUT, format!("/v1/session/destroy/{session}"), String::new())
        }
    }
}

/// A read that waits for a change after `index`.
pub(super) fn watch(key: &str, index: u64, wait: Duration) -> Request<Full<Bytes>> {
    let path = format!("/v1/kv/{key}?consistent&index={index}&wait={}ms", wait.as_millis());
    request(Method::GET, path, String::new())
}

/// Makes a session.
pub(super) fn create_session() -> Request<Full<Bytes>> {
    request(Method::PUT, "/v1/session/create".to_owned(), SESSION.to_owned())
}

/// The id of a new session.
pub(super) fn created(answer: &Response<Bytes>) -> Option<String> {
    let created: Created = serde_json::from_slice(answer.body()).ok()?;
    let is_id = created.id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    (answer.status() == StatusCode::OK && is_id).then_some(created.id)
}

/// The number by which a history knows a session: the first 64 bits of its UUID, which are random.
pub(super) fn session_number(id: &str) -> u64 {
    let digits = id.chars().filter_map(|digit| digit.to_digit(16)).take(16);
    digits.fold(0, |number, digit| number << 4 | u64::from(digit))
}

/// How new an answer is.
pub(super) fn index(answer: &Response<Bytes>) -> Option<u64> {
    answer.headers().get(INDEX)?.to_str().ok()?.parse().ok()
}

/// What became of a call, and under which name it is counted if it went wrong.
pub(super) fn outcome(
    operation: Operation,
    answer: &Result<Response<Bytes>, CallError>,
) -> (Outcome<Answer>, Option<String>) {
    let answer = match answer {
        Ok(answer) => answer,
        Err(error @ CallError::Connect { .. }) => {
            return (Outcome::Failed, Some(Failure::from(error).kind()));
        }
        Err(error) => return (Outcome::Unknown, Some(Failure::from(error).kind())),
    };
    let status = answer.status();
    let understood = match operation {
        Operation::Read => seen(answer).map(Answer::Seen),
        _ => match (status, answer.body().trim_ascii()) {
            (StatusCode::OK, b"true") => Some(Answer::Done),
            (StatusCode::OK, b"false") => Some(Answer::Refused),
            _ => None,
        },
    };
    let is_refused = status.is_client_error() || answer.body().starts_with(b"invalid session");
    let kind = || {
        let is_odd = status.is_success() || status == StatusCode::NOT_FOUND;
        if is_odd { "an answer of another shape".to_owned() } else { Failure::Status(status.as_u16()).kind() }
    };
    match understood {
        Some(answer) => (Outcome::Answered(answer), None),
        None if is_refused => (Outcome::Failed, Some(kind())),
        None => (Outcome::Unknown, Some(kind())),
    }
}

/// What a read found; none when the answer says nothing of the key.
pub(super) fn seen(answer: &Response<Bytes>) -> Option<Option<Seen>> {
    match answer.status() {
        // Without an index it comes from somebody who does not know the API, let alone the key.
        StatusCode::NOT_FOUND => index(answer).map(|_| None),
        StatusCode::OK => {
            let [entry]: [Entry; 1] = serde_json::from_slice(answer.body()).ok()?;
            let Entry { lock_index, value, session, modify_index } = entry;
            let value = STANDARD.decode(value.unwrap_or_default()).unwrap_or_default();
            Some(Some(Seen {
                // Bytes that no client wrote become a value that no client wrote.
                value: std::str::from_utf8(&value).ok().and_then(|text| text.parse().ok()).unwrap_or(0),
                index: modify_index,
                locks: lock_index,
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

    fn answered(status: u16, body: &'static str) -> Result<Response<Bytes>, CallError> {
        let answer =
            Response::builder().status(status).header(INDEX, "12").body(Bytes::from_static(body.as_bytes()));
        Ok(answer.unwrap())
    }

    fn meaning(operation: Operation, status: u16, body: &'static str) -> Outcome<Answer> {
        outcome(operation, &answered(status, body)).0
    }

    #[test]
    fn only_a_refusal_in_words_means_that_nothing_was_done() {
        assert_eq!(meaning(WRITE, 200, "true\n"), Outcome::Answered(Answer::Done));
        assert_eq!(meaning(WRITE, 200, "false"), Outcome::Answered(Answer::Refused));
        for (status, body) in [(429, ""), (400, "Invalid cas"), (500, "invalid session \"a\"")] {
            assert_eq!(meaning(WRITE, status, body), Outcome::Failed, "{status}");
        }
        for (status, body) in [(500, "No cluster leader"), (503, ""), (200, "maybe"), (307, "")] {
            assert_eq!(meaning(WRITE, status, body), Outcome::Unknown, "{status}");
        }
        let refused = CallError::Connect {
            to: "127.0.0.1:1".parse().unwrap(),
            source: std::io::ErrorKind::ConnectionRefused.into(),
        };
        assert_eq!(outcome(WRITE, &Err(refused)), (Outcome::Failed, Some("connect".to_owned())));
        assert_eq!(outcome(WRITE, &Err(CallError::Timeout)).0, Outcome::Unknown);
    }

    #[test]
    fn a_key_is_read_as_consul_writes_it() {
        let plain = r#"[{"LockIndex":0,"Key":"k","Flags":0,"Value":"Nw==","CreateIndex":3,"ModifyIndex":5}]"#;
        let seen = Seen { value: 7, index: 5, locks: 0, session: None };
        assert_eq!(meaning(READ, 200, plain), Outcome::Answered(Answer::Seen(Some(seen))));
        let held = r#"[{"LockIndex":2,"Key":"k","Flags":0,"Value":"Nw==","Session":"00000000-0000-00ff-0000-000000000000","CreateIndex":3,"ModifyIndex":6}]"#;
        let seen = Seen { index: 6, locks: 2, session: Some(0xff), ..seen };
        assert_eq!(meaning(READ, 200, held), Outcome::Answered(Answer::Seen(Some(seen))));
        assert_eq!(meaning(READ, 404, ""), Outcome::Answered(Answer::Seen(None)));
        for body in ["[]", "[{}]", "{", "null"] {
            assert_eq!(meaning(READ, 200, body), Outcome::Unknown, "{body}");
        }
    }

    #[test]
    fn foreign_bytes_are_no_clients_value() {
        let foreign =
            r#"[{"LockIndex":0,"Key":"k","Flags":0,"Value":"/w==","CreateIndex":3,"ModifyIndex":5}]"#;
        let seen = Seen { value: 0, index: 5, locks: 0, session: None };
        assert_eq!(meaning(READ, 200, foreign), Outcome::Answered(Answer::Seen(Some(seen))));
    }

    #[test]
    fn requests_are_those_of_the_documentation() {
        let path = |operation| call("a/1", operation, "ab-1").uri().to_string();
        assert_eq!(path(READ), "/v1/kv/a/1?consistent");
        assert_eq!(path(Operation::Cas { value: 1, index: 0 }), "/v1/kv/a/1?cas=0");
        assert_eq!(path(Operation::Acquire { value: 1, session: 2 }), "/v1/kv/a/1?acquire=ab-1");
        assert_eq!(path(Operation::End { session: 2 }), "/v1/session/destroy/ab-1");
        assert_eq!(watch("a", 5, Duration::from_secs(60)).uri(), "/v1/kv/a?consistent&index=5&wait=60000ms");
    }

    #[test]
    fn a_session_is_checked_before_it_becomes_part_of_a_path() {
        let created = |body| created(&answered(200, body).unwrap());
        assert_eq!(created(r#"{"ID":"ab-1"}"#).as_deref(), Some("ab-1"));
        assert_eq!(created(r#"{"ID":"../kv"}"#), None);
    }
}
