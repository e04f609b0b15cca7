//! Renders errors as the HTTP responses, headers included, that Discord client libraries expect.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER, VIA};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde_json::{Map, Value, json};

use crate::error::ApiError;

const SCOPE: HeaderName = HeaderName::from_static("x-ratelimit-scope");
const GLOBAL: HeaderName = HeaderName::from_static("x-ratelimit-global");

/// `retry_after` while the search index is being built.
const INDEX_RETRY_SECONDS: u32 = 2;

/// Which rate limit a request exceeded, as reported in `X-RateLimit-Scope`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Scope {
    /// The token's per-route limit.
    User,
    /// The token's limit across all routes.
    Global,
}

/// Builds a JSON response. The content type has no charset, because one client library compares the whole
/// header and treats any other value as text.
pub(super) fn json_bytes(status: StatusCode, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

pub(super) fn response(error: &ApiError) -> Response {
    let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut body = json!({ "message": error.to_string(), "code": error.code() });
    match error {
        ApiError::Form(field_errors) => body["errors"] = nest_errors(field_errors),
        ApiError::SlowMode { retry_after } => {
            body["retry_after"] = json!(retry_after);
            body["global"] = json!(false);
        }
        ApiError::NotIndexed => {
            body["documents_indexed"] = json!(0);
            body["retry_after"] = json!(INDEX_RETRY_SECONDS);
        }
        _ => {}
    }
    let mut response = json_bytes(status, body.to_string());
    if let ApiError::SlowMode { retry_after } = error {
        set_retry_headers(response.headers_mut(), *retry_after, Scope::User);
    }
    response
}

/// Builds the 429 response to a rate-limited request.
pub(super) fn rate_limited(retry_after: f64, scope: Scope) -> Response {
    let body = json!({
        "message": "You are being rate limited.",
        "retry_after": retry_after,
        "global": scope == Scope::Global,
    });
    let mut response = json_bytes(StatusCode::TOO_MANY_REQUESTS, body.to_string());
    set_retry_headers(response.headers_mut(), retry_after, scope);
    response
}

/// Sets the headers of a 429. Without `Via`, one library takes the response for a proxy's ban and gives up.
fn set_retry_headers(headers: &mut HeaderMap, seconds: f64, scope: Scope) {
    // `Retry-After` takes whole seconds; the body has the exact value.
    let whole_seconds = seconds.ceil().clamp(1.0, 1e9) as u64;
    headers.insert(RETRY_AFTER, HeaderValue::from(whole_seconds));
    headers.insert(VIA, HeaderValue::from_static("1.1 seawall"));
    let scope_name = match scope {
        Scope::User => "user",
        Scope::Global => "global",
    };
    headers.insert(SCOPE, HeaderValue::from_static(scope_name));
    if scope == Scope::Global {
        headers.insert(GLOBAL, HeaderValue::from_static("true"));
    }
}

/// Builds Discord's nested `errors` object from paths such as `content` and `embeds.0.title`. Each leaf is a
/// list under `_errors`. An empty path means the body itself.
fn nest_errors(field_errors: &[(String, String, String)]) -> Value {
    let mut errors = Map::new();
    for (path, code, message) in field_errors {
        let segments = path.split('.').filter(|segment| !segment.is_empty()).collect::<Vec<_>>();
        insert_error(&mut errors, segments.into_iter(), json!({ "code": code, "message": message }));
    }
    Value::Object(errors)
}

fn insert_error(node: &mut Map<String, Value>, mut segments: std::vec::IntoIter<&str>, leaf: Value) {
    let (segment, empty) = match segments.next() {
        Some(segment) => (segment, Value::Object(Map::new())),
        None => ("_errors", Value::Array(Vec::new())),
    };
    match node.entry(segment).or_insert(empty) {
        Value::Object(child) => insert_error(child, segments, leaf),
        Value::Array(list) => list.push(leaf),
        // Unreachable: only objects and arrays are inserted.
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_errors_nest_by_path() {
        let error = |path: &str, code: &str| (path.to_owned(), code.to_owned(), "m".to_owned());
        let errors = nest_errors(&[
            error("content", "A"),
            error("embeds.0.title", "B"),
            error("embeds.0.title", "C"),
            error("embeds", "D"),
            error("", "E"),
        ]);
        let leaf = |codes: &[&str]| -> Vec<Value> {
            codes.iter().map(|code| json!({ "code": code, "message": "m" })).collect()
        };
        let expected = json!({
            "content": { "_errors": leaf(&["A"]) },
            "embeds": { "0": { "title": { "_errors": leaf(&["B", "C"]) } }, "_errors": leaf(&["D"]) },
            "_errors": leaf(&["E"]),
        });
        assert_eq!(errors, expected);
    }

    #[test]
    fn rate_limited_response_has_all_retry_headers() {
        let response = rate_limited(0.25, Scope::Global);
        let header = |name: &str| response.headers().get(name).and_then(|v| v.to_str().ok());
        assert_eq!(response.status(), 429);
        assert_eq!(
            header("retry-after"),
            Some("1"),
            "must not be 0: a library that reads only this header would spin"
        );
        assert_eq!(header("via"), Some("1.1 seawall"));
        assert_eq!(header("x-ratelimit-scope"), Some("global"));
        assert_eq!(header("x-ratelimit-global"), Some("true"));
        assert_eq!(header("content-type"), Some("application/json"));
    }
}
