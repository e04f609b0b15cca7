//! Reads request bodies with a size limit and parses them as JSON.

use std::future::poll_fn;
use std::pin::Pin;

use axum::body::{Body, HttpBody};
use bytes::BytesMut;
use http::header::EXPECT;
use http::{HeaderMap, StatusCode};
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::input_error;
use crate::problem::Problem;

/// Maximum bytes of an oversized body to read and discard. Closing a connection with unread bytes resets it,
/// and the reset can overtake the response. Beyond this limit the client may miss the response.
const DISCARDED_MAX: usize = 8 << 20;

/// Why a request body could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body exceeds the size limit.
    #[error("the body is too large")]
    TooLarge,
    /// The connection failed, or the framing was invalid, before the end of the body.
    #[error("the body is incomplete")]
    Broken,
}

/// Reads the whole body, up to `max` bytes.
///
/// # Errors
/// The body is larger than `max`, or incomplete.
pub async fn read_limited(headers: &HeaderMap, mut body: Body, max: usize) -> Result<BytesMut, BodyError> {
    let declared_len = body.size_hint().lower();
    // A client that sent `Expect` sends no body once rejected. A body above the discard limit would be cut
    // off anyway.
    let reject_early = headers.contains_key(EXPECT) || declared_len > DISCARDED_MAX as u64;
    if declared_len > max as u64 && reject_early {
        return Err(BodyError::TooLarge);
    }
    let mut bytes = BytesMut::new();
    let mut discarded = 0;
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let frame = frame.map_err(|error| {
            tracing::debug!(%error, "failed to read a request body");
            BodyError::Broken
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if discarded == 0 && bytes.len() + data.len() <= max {
            bytes.extend_from_slice(&data);
        } else {
            discarded += bytes.len() + data.len();
            bytes = BytesMut::new();
        }
        if discarded > DISCARDED_MAX {
            break;
        }
    }
    if discarded > 0 { Err(BodyError::TooLarge) } else { Ok(bytes) }
}

/// Like [`read_limited`], but fails with an API error response.
///
/// # Errors
/// 413 `body_too_large` or 400 `incomplete_body`.
pub async fn read(headers: &HeaderMap, body: Body, max: usize) -> Result<BytesMut, Problem> {
    read_limited(headers, body, max).await.map_err(|error| match error {
        BodyError::TooLarge => {
            let message = format!("the body has more than {max} bytes");
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message)
        }
        BodyError::Broken => bad_request("incomplete_body", error.to_string()),
    })
}

/// Deserializes a JSON body.
///
/// # Errors
/// 400 `bad_json` if it is not valid JSON, 400 `bad_body` if it does not match `T`.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    let not_json = |e: serde_json::Error| bad_request("bad_json", format!("not JSON: {e}"));
    serde_json::from_slice(bytes).map_err(|e| match serde_json::from_slice::<IgnoredAny>(bytes) {
        Ok(_) if e.is_data() => bad_request("bad_body", input_error::describe_json::<T>(bytes, &e)),
        Ok(_) => not_json(e),
        // A syntax error takes precedence over an invalid field that comes before it.
        Err(e) => not_json(e),
    })
}

pub(crate) fn bad_request(code: &'static str, message: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, code, message.into())
}

#[doc(hidden)]
#[deprecated = "use `read_limited`"]
pub async fn whole(headers: &HeaderMap, body: Body, max: usize) -> Result<BytesMut, BodyError> {
    read_limited(headers, body, max).await
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use http_body::Frame;

    use super::*;

    async fn read_len(n: usize) -> Result<usize, BodyError> {
        read_limited(&HeaderMap::new(), Body::from(vec![b'x'; n]), 100).await.map(|b| b.len())
    }

    #[tokio::test]
    async fn body_is_accepted_up_to_the_limit() {
        assert_eq!(read_len(0).await, Ok(0));
        assert_eq!(read_len(100).await, Ok(100));
        for large in [101, DISCARDED_MAX, DISCARDED_MAX + 1] {
            assert_eq!(read_len(large).await, Err(BodyError::TooLarge), "{large}");
        }
    }

    #[tokio::test]
    async fn expect_continue_is_rejected_before_reading() {
        let headers = HeaderMap::from_iter([(EXPECT, http::HeaderValue::from_static("100-continue"))]);
        assert_eq!(read_limited(&headers, Body::new(UnreadableBody), 100).await, Err(BodyError::TooLarge));
    }

    #[tokio::test]
    async fn oversized_body_returns_body_too_large() {
        let read_body = |n: usize| async move {
            read(&HeaderMap::new(), Body::from(vec![b'x'; n]), 100).await.map(|b| b.len()).map_err(|p| p.code)
        };
        assert_eq!(read_body(100).await, Ok(100));
        assert_eq!(read_body(101).await, Err("body_too_large"));
        assert_eq!(read_body(10 << 20).await, Err("body_too_large"));
    }

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only deserialized")]
    struct Link {
        url: String,
        alias: Option<String>,
    }

    fn error(body: &[u8]) -> (&'static str, String) {
        let problem = parse::<Link>(body).unwrap_err();
        (problem.code, problem.message)
    }

    #[test]
    fn parse_distinguishes_bad_json_from_bad_body() {
        for invalid in [
            &b""[..],
            b"{",
            b"url=http://x/",
            b"{\"url\":\"\xff\"}",
            b"{} {}",
            b"{\"x\":1, y}",
            &[b'['; 100_000],
        ] {
            assert_eq!(error(invalid).0, "bad_json", "{:?}", &invalid[..invalid.len().min(20)]);
        }
        for (invalid, expected) in [
            (r#"{"url":"http://x/","alais":"x"}"#, "`alais`"),
            (r#"{"alias":"x"}"#, "`url`"),
            (r#"{"url":"http://x/","url":"http://y/"}"#, "`url`"),
            (r#"{"url":5}"#, "integer `5`"),
            ("[5]", "string"),
            ("null", "null"),
        ] {
            let (code, message) = error(invalid.as_bytes());
            assert!(code == "bad_body" && message.contains(expected), "{invalid}: {code} {message}");
        }
    }

    /// A body that declares 101 bytes and panics if it is read.
    struct UnreadableBody;

    impl HttpBody for UnreadableBody {
        type Data = bytes::Bytes;
        type Error = axum::Error;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
            panic!("a rejected body was read");
        }

        fn size_hint(&self) -> http_body::SizeHint {
            http_body::SizeHint::with_exact(101)
        }
    }
}
