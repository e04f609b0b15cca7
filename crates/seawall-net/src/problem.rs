//! HTTP API errors: a status, a stable code, and a message that may change.
//!
//! The constructors below define the codes that all systems share. New routes use them; `docs/reference/errors.md` lists
//! them with the older spellings that released routes keep.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::header::{CONNECTION, CONTENT_TYPE, RETRY_AFTER, SEC_WEBSOCKET_VERSION, UPGRADE, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use utoipa::ToSchema;

/// An error response: `{"error":{"code":"…","message":"…"}}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The HTTP status.
    pub status: StatusCode,
    /// Machine-readable and stable, in snake_case.
    pub code: &'static str,
    /// Human-readable: what went wrong and how to fix it.
    pub message: String,
    /// Seconds to wait before retrying; sent as `Retry-After`.
    pub retry_after: Option<u32>,
}

/// The body of an error response.
#[derive(Serialize, ToSchema)]
pub(crate) struct ProblemBody<'a> {
    #[schema(inline)]
    error: Inner<'a>,
}

#[derive(Serialize, ToSchema)]
struct Inner<'a> {
    /// Machine-readable. Its meaning never changes.
    code: &'a str,
    /// Human-readable. It may change.
    message: &'a str,
}

impl Problem {
    /// The code of a 503 after which a write may have been applied, and its older spelling.
    pub const OUTCOME_UNKNOWN_CODES: [&'static str; 2] = ["outcome_unknown", "unknown_outcome"];

    /// Creates an error response.
    #[must_use]
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Problem {
        Problem { status, code, message: message.into(), retry_after: None }
    }

    /// 400 `bad_request`: the request is invalid.
    #[must_use]
    pub fn bad_request(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "bad_request", message)
    }

    /// 404 `not_found`: the path is unknown.
    #[must_use]
    pub fn not_found(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    /// 405 `method_not_allowed`: the path does not support the method.
    #[must_use]
    pub fn method_not_allowed(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message)
    }

    /// 503 `read_only`: writes are refused; reads still work. `Retry-After` is 1 s.
    #[must_use]
    pub fn read_only(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "read_only", message).retry_after(1)
    }

    /// 503 `unavailable`: a dependency cannot be reached. `Retry-After` is 1 s.
    #[must_use]
    pub fn unavailable(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message).retry_after(1)
    }

    /// 503 `overloaded`: the request was refused for lack of capacity. `Retry-After` is 1 s.
    #[must_use]
    pub fn overloaded(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message).retry_after(1)
    }

    /// 503 `outcome_unknown`: the write may have been applied. `Retry-After` is 1 s.
    #[must_use]
    pub fn outcome_unknown(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown", message).retry_after(1)
    }

    /// 504 `deadline_exceeded`: the deadline passed before the request completed.
    #[must_use]
    pub fn deadline_exceeded(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::GATEWAY_TIMEOUT, "deadline_exceeded", message)
    }

    /// 500 `internal`. Logs `reason`, which the client does not see.
    #[must_use]
    pub fn internal(reason: &str) -> Problem {
        tracing::error!(reason, "request failed with an internal error");
        Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "internal server error; see the server log",
        )
    }

    /// Replaces the code with a more specific one, or with the spelling that a released route must keep.
    #[must_use]
    pub fn with_code(self, code: &'static str) -> Problem {
        Problem { code, ..self }
    }

    /// Sets `Retry-After`, in seconds.
    #[must_use]
    pub fn retry_after(mut self, seconds: u32) -> Problem {
        self.retry_after = Some(seconds);
        self
    }

    /// Sets `Retry-After` from a duration. Rounds up to whole seconds, at least one, because a client that
    /// retries slightly early has to retry again.
    #[must_use]
    pub fn retry_in(self, delay: Duration) -> Problem {
        self.retry_after(u32::try_from(delay.as_millis().div_ceil(1000)).unwrap_or(u32::MAX).max(1))
    }

    /// The JSON body.
    #[must_use]
    pub fn body(&self) -> Vec<u8> {
        let body = ProblemBody { error: Inner { code: self.code, message: &self.message } };
        // Two strings always serialise.
        serde_json::to_vec(&body).unwrap_or_default()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = (self.status, self.body()).into_response();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if self.status == StatusCode::UNAUTHORIZED {
            // RFC 9110 §15.5.2: a 401 says how to authenticate.
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if self.status == StatusCode::UPGRADE_REQUIRED {
            // RFC 9110 §15.5.22: a 426 names the protocol. RFC 6455 §4.2.2 adds the version.
            headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        }
        if let Some(seconds) = self.retry_after {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        // Lets an outer layer render the error differently, for example as HTML.
        response.extensions_mut().insert(self);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_lists_every_shared_code() {
        let manual = include_str!("../../../docs/reference/errors.md");
        for problem in [
            Problem::bad_request(""),
            Problem::not_found(""),
            Problem::method_not_allowed(""),
            Problem::internal(""),
            Problem::read_only(""),
            Problem::unavailable(""),
            Problem::overloaded(""),
            Problem::outcome_unknown(""),
            Problem::deadline_exceeded(""),
        ] {
            let row = format!("| {} | `{}` |", problem.status.as_u16(), problem.code);
            assert!(manual.contains(&row), "{row}");
            assert_eq!(problem.retry_after.is_some(), problem.status == 503, "{row}");
        }
    }
}
