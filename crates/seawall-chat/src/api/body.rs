//! Reads a request body, up to a size limit, as JSON or as a form.

use axum::body::{Body, Bytes};
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use seawall_net::body::{BodyError, read_limited};
use serde_json::{Map, Value};

use crate::error::ApiError;

/// Maximum JSON nesting. Accepted values are wrapped a few more times (command, event, dispatch), and
/// serde_json stops at 128 levels.
const DEPTH_MAX: usize = 32;

const PARTS_MAX: usize = 32;

/// Reads the body as JSON. An empty body is an empty object.
pub(super) async fn read(headers: &HeaderMap, body: Body, max: usize) -> Result<Value, ApiError> {
    let bytes = read_bytes(headers, body, max).await?;
    match media_type(headers).as_str() {
        _ if bytes.is_empty() => Ok(Value::Object(Map::new())),
        "" | "application/json" => parse(&bytes),
        "multipart/form-data" => multipart(content_type(headers), bytes).await,
        _ => Err(ApiError::field(
            "",
            "CONTENT_TYPE_INVALID",
            "Expected \"Content-Type\" header to be one of {'application/json'}.",
        )),
    }
}

/// Like [`read`], and also takes a URL-encoded form. Any site can make a browser post one, so this is only for routes
/// that always need a token.
pub(super) async fn read_message(headers: &HeaderMap, body: Body, max: usize) -> Result<Value, ApiError> {
    if media_type(headers) != "application/x-www-form-urlencoded" {
        return read(headers, body, max).await;
    }

    let bytes = read_bytes(headers, body, max).await?;
    // `curl -d` gives JSON this type too.
    if bytes.trim_ascii_start().starts_with(b"{") {
        return parse(&bytes);
    }

    let pairs = url::form_urlencoded::parse(&bytes).into_owned().take(PARTS_MAX + 1);
    let fields = Vec::from_iter(pairs.map(|(name, value)| (name, Bytes::from(value))));
    if fields.len() > PARTS_MAX || percent_encoding::percent_decode(&bytes).decode_utf8().is_err() {
        let message = format!("A form must be UTF-8, and have {PARTS_MAX} or fewer fields.");
        return Err(ApiError::field("", "CONTENT_TYPE_INVALID", message));
    }
    from_fields(fields)
}

/// Like [`read_message`], and also takes JSON labelled as plain text, which is the default of `fetch`.
pub(super) async fn read_foreign(headers: &HeaderMap, body: Body, max: usize) -> Result<Value, ApiError> {
    if media_type(headers) == "text/plain" {
        return parse(&read_bytes(headers, body, max).await?);
    }
    read_message(headers, body, max).await
}

async fn read_bytes(headers: &HeaderMap, body: Body, max: usize) -> Result<Bytes, ApiError> {
    match read_limited(headers, body, max).await {
        Ok(bytes) => Ok(bytes.freeze()),
        Err(BodyError::TooLarge) => Err(ApiError::TooLarge),
        Err(BodyError::Broken) => Err(ApiError::BadJson),
    }
}

fn content_type(headers: &HeaderMap) -> &str {
    headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default()
}

fn media_type(headers: &HeaderMap) -> String {
    content_type(headers).split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Parses JSON nested at most [`DEPTH_MAX`] deep. Rejects NaN, numbers that overflow a float, raw control
/// characters and unpaired surrogates.
fn parse(bytes: &[u8]) -> Result<Value, ApiError> {
    let value = serde_json::from_slice::<Value>(bytes).map_err(|_| ApiError::BadJson)?;
    if exceeds_depth(&value, DEPTH_MAX) { Err(ApiError::BadJson) } else { Ok(value) }
}

/// The recursion is bounded, because serde_json already stops at 128 levels.
fn exceeds_depth(value: &Value, levels: usize) -> bool {
    let Some(remaining) = levels.checked_sub(1) else { return value.is_array() || value.is_object() };
    match value {
        Value::Array(list) => list.iter().any(|v| exceeds_depth(v, remaining)),
        Value::Object(fields) => fields.values().any(|v| exceeds_depth(v, remaining)),
        _ => false,
    }
}

/// Parses the multipart form of a route that takes no files. They are rejected rather than dropped.
async fn multipart(kind: &str, bytes: Bytes) -> Result<Value, ApiError> {
    let boundary = multer::parse_boundary(kind).ok().filter(|b| (1..=70).contains(&b.len()));
    let stream = futures_util::stream::iter([Ok::<_, std::convert::Infallible>(bytes)]);
    let mut form = multer::Multipart::new(stream, boundary.ok_or_else(malformed)?);
    let mut fields = Vec::new();
    while let Some(field) = form.next_field().await.map_err(|_| malformed())? {
        let name = field.name().filter(|_| field.index() < PARTS_MAX).ok_or_else(malformed)?.to_owned();
        if field.file_name().is_some() {
            return Err(ApiError::field("attachments", "FILES_NOT_SUPPORTED", "This route takes no files."));
        }
        fields.push((name, field.bytes().await.map_err(|_| malformed())?));
    }
    from_fields(fields)
}

/// The JSON of a form: the part `payload_json` (`payload` for Slack and GitHub), or else one field for each part.
pub(super) fn from_fields(parts: Vec<(String, Bytes)>) -> Result<Value, ApiError> {
    let (mut payload, mut fields) = (None, Map::new());
    for (name, content) in parts {
        match name.as_str() {
            "payload_json" | "payload" => payload = Some(parse(&content)?),
            _ if name.starts_with("file") => {
                return Err(ApiError::field(
                    "attachments",
                    "FILES_NOT_SUPPORTED",
                    "A file's part needs a filename.",
                ));
            }
            "content" | "nonce" | "text" | "username" => {
                let text = std::str::from_utf8(&content).map_err(|_| malformed())?;
                fields.insert(name, Value::String(text.to_owned()));
            }
            // Left as text if it is not JSON, so that validation names the field.
            _ => {
                let text = || String::from_utf8_lossy(&content).into();
                fields.insert(name, parse(&content).unwrap_or_else(|_| text()));
            }
        }
    }
    Ok(payload.unwrap_or(Value::Object(fields)))
}

pub(super) fn malformed() -> ApiError {
    ApiError::field("", "CONTENT_TYPE_INVALID", "The multipart body does not match its boundary")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_json_is_rejected() {
        for invalid in [
            &b"{"[..],
            b"nonsense",
            b"{\"a\":NaN}",
            b"{\"a\":1e999}",
            b"{\"a\":\"\\ud800\"}",
            b"{\"a\":\"\x01\"}",
            b"{\"a\":\"\xff\"}",
            b"{} {}",
            &[b'['; 100_000],
        ] {
            assert_eq!(parse(invalid), Err(ApiError::BadJson), "{:?}", &invalid[..invalid.len().min(20)]);
        }
        assert_eq!(parse(b"{\"a\":\"\\ud83d\\udd25\"}"), Ok(json!({ "a": "🔥" })));
    }

    #[test]
    fn nesting_depth_is_limited() {
        let nested = |n: usize| format!("{}{}", "[".repeat(n), "]".repeat(n));
        assert!(parse(nested(DEPTH_MAX).as_bytes()).is_ok());
        assert_eq!(parse(nested(DEPTH_MAX + 1).as_bytes()), Err(ApiError::BadJson));
    }

    fn form(parts: &[(&str, &str)]) -> Result<Value, ApiError> {
        let mut body = String::new();
        for (disposition, content) in parts {
            body += &format!("--xyz\r\nContent-Disposition: form-data; {disposition}\r\n\r\n{content}\r\n");
        }
        body += "--xyz--\r\n";
        multipart("multipart/form-data; boundary=\"xyz\"", body.into()).now_or_never().unwrap()
    }

    #[test]
    fn multipart_accepts_json_and_rejects_files() {
        let payload = ("name=\"payload_json\"", r#"{"content":"--hi\r\n--xy"}"#);
        assert_eq!(form(&[payload]), Ok(json!({ "content": "--hi\r\n--xy" })));
        assert_eq!(
            form(&[("name=content", "hi"), ("name=tts", "true")]),
            Ok(json!({ "content": "hi", "tts": true }))
        );
        assert_eq!(form(&[]), Ok(json!({})));
        for file in ["name=\"files[0]\"; filename=\"a.png\"", "name=\"files[0]\"", "name=x; filename=a"] {
            let Err(ApiError::Form(errors)) = form(&[payload, (file, "bytes")]) else { panic!("{file}") };
            assert_eq!(errors[0].1, "FILES_NOT_SUPPORTED");
        }
        assert_eq!(form(&[("name=payload_json", "{")]), Err(ApiError::BadJson));
        assert!(form(&vec![("name=a", ""); PARTS_MAX + 1]).is_err());
        for (content_type, body) in [
            ("multipart/form-data", "--xyz--"),
            ("multipart/form-data; boundary=xyz", ""),
            ("multipart/form-data; boundary=xyz", "--xyz\r\n"),
            (
                "multipart/form-data; boundary=xyz",
                "--xyz\r\nContent-Disposition: form-data\r\n\r\n\r\n--xyz--",
            ),
            ("multipart/form-data; boundary=xyz", "--abc\r\n\r\n--abc--"),
        ] {
            assert!(
                multipart(content_type, body.into()).now_or_never().unwrap().is_err(),
                "{content_type} {body:?}"
            );
        }
    }

    #[tokio::test]
    async fn body_size_limit_is_exact() {
        let read_len = async |n: usize| {
            let body = format!("\"{}\"", "x".repeat(n - 2));
            read(&HeaderMap::new(), Body::from(body), 100).await.map(drop)
        };
        assert_eq!(read_len(100).await, Ok(()));
        assert_eq!(read_len(101).await, Err(ApiError::TooLarge));
        assert_eq!(read_len(10 << 20).await, Err(ApiError::TooLarge));
    }
}
