//! Converts heads between the engine's types and those of the `h2` crate.

use std::io;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, COOKIE, EXPECT, HOST, TE, TRAILER};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use seawall_net::problem::Problem;

use crate::body::invalid;
use crate::fields::{Fields, Managed};
use crate::message::{self, BodyLength, REQUEST_FIELDS_MAX, Request, Response, bad, parse_authority};

/// Characters that clients send unescaped, but that [`Uri`] refuses.
pub(super) const NOT_IN_URI: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');

pub(crate) fn to_fields(map: &HeaderMap, mut keep: impl FnMut(&[u8]) -> bool) -> Fields {
    let bytes = map.iter().map(|(name, value)| name.as_str().len() + value.len() + 4).sum();
    let mut fields = Fields::with_capacity(map.len(), bytes);
    for (name, value) in map {
        let name = name.as_str().as_bytes();
        if keep(name) {
            fields.push(name, value.as_bytes().trim_ascii());
        }
    }
    fields
}

pub(crate) fn to_map(fields: &Fields) -> io::Result<HeaderMap> {
    let mut map = HeaderMap::with_capacity(fields.iter().len() + 2);
    // One allocation for all values.
    let (lines, mut start) = (Bytes::copy_from_slice(fields.as_bytes()), 0);
    for (name, value) in fields.iter() {
        let at = start + name.len() + 2;
        start = at + value.len() + 2;
        let value = HeaderValue::from_maybe_shared(lines.slice(at..at + value.len()))
            .or_else(|_| without_controls(value))?;
        map.append(HeaderName::from_bytes(name).map_err(io::Error::other)?, value);
    }
    Ok(map)
}

/// `h2` cannot carry the control characters that an HTTP/1.1 peer may send, so they become spaces.
#[cold]
fn without_controls(value: &[u8]) -> io::Result<HeaderValue> {
    let value: Vec<u8> =
        value.iter().map(|byte| if byte.is_ascii_control() { b' ' } else { *byte }).collect();
    HeaderValue::from_bytes(value.trim_ascii()).map_err(io::Error::other)
}

/// `Ok(None)` if there is no `Content-Length`.
fn declared_length(map: &HeaderMap) -> Result<Option<u64>, ()> {
    let mut lengths = map.get_all(CONTENT_LENGTH).iter().map(|value| message::parse_length(value.as_bytes()));
    let Some(first) = lengths.next() else { return Ok(None) };
    first.filter(|_| lengths.all(|other| other == first)).map(Some).ok_or(())
}

/// The length of a body that has not ended with its head. HTTP/1.1 can carry trailers only when chunked.
fn body_length(map: &HeaderMap, declared: Option<u64>) -> BodyLength {
    declared.filter(|_| !map.contains_key(TRAILER)).map_or(BodyLength::Unknown, BodyLength::Known)
}

/// Whether a request is malformed in a way that `h2` does not check (RFC 9113 §8.3.1). Whitespace around a
/// value is removed instead, since nginx and HAProxy accept it.
pub(crate) fn is_malformed(head: &http::request::Parts) -> bool {
    let mut hosts = hosts(head);
    let first = hosts.next().unwrap_or_default();
    hosts.any(|host| !host.eq_ignore_ascii_case(first))
        || (head.uri.path().is_empty() && head.method != Method::CONNECT)
}

/// `:authority`, then each `Host`.
fn hosts(head: &http::request::Parts) -> impl Iterator<Item = &[u8]> {
    let pseudo = head.uri.authority().map(|authority| authority.as_str().as_bytes());
    pseudo.into_iter().chain(head.headers.get_all(HOST).iter().map(HeaderValue::as_bytes))
}

/// Validates a client's request that is not [malformed](is_malformed).
pub(crate) fn decode_request(head: &http::request::Parts, is_end: bool) -> Result<Request, Problem> {
    let headers = &head.headers;
    let target = head.uri.path_and_query().map_or("", |target| target.as_str());
    message::check_target(&head.method, target)?;
    let authority = hosts(head).next().ok_or_else(|| bad("bad_host", "the request has no :authority"))?;
    let declared = declared_length(headers).ok().filter(|length| !is_end || matches!(length, None | Some(0)));
    let declared =
        declared.ok_or_else(|| bad("bad_framing", "Content-Length must be the length of the body"))?;
    let expects_body = || matches!(head.method, Method::POST | Method::PUT | Method::PATCH);
    let body = match is_end {
        // Some HTTP/1.1 servers refuse these methods without a length.
        true if declared.is_some() || expects_body() => BodyLength::Known(0),
        true => BodyLength::None,
        false => body_length(headers, declared),
    };

    // Few requests have managed fields, and each look-up costs a hash.
    let mut has_managed = false;
    let mut has_cookie = false;
    let mut fields = to_fields(headers, |name| {
        let is_managed = Managed::of(name).is_some();
        let is_cookie = name == b"cookie";
        has_managed |= is_managed;
        has_cookie |= is_cookie;
        !is_managed && !is_cookie
    });
    let expects_continue =
        has_managed && headers.get(EXPECT).is_some_and(|value| message::expects_continue(value.as_bytes()));
    if has_cookie {
        // HTTP/2 splits cookies for better compression; HTTP/1.1 needs one field.
        let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        fields.push("cookie", cookies.join(&b"; "[..]).trim_ascii());
    }
    if fields.iter().len() > REQUEST_FIELDS_MAX {
        return Err(message::head_too_large());
    }
    Ok(Request {
        method: head.method.clone(),
        target: target.to_owned(),
        authority: parse_authority(authority)?.to_owned(),
        version: Version::HTTP_2,
        fields,
        body,
        upgrade: None,
        is_buffered: false,
        pinned: Vec::new(),
        expects_continue: expects_continue && !is_end,
        accepts_trailers: has_managed && headers.contains_key(TE),
    })
}

pub(crate) fn encode_request(
    request: &Request,
    is_tls: bool,
    default_authority: &str,
) -> io::Result<http::Request<()>> {
    let authority = if request.authority.is_empty() { default_authority } else { &request.authority };
    let uri = Uri::builder()
        .scheme(if is_tls { "https" } else { "http" })
        .authority(authority)
        .path_and_query(utf8_percent_encode(&request.target, NOT_IN_URI).to_string());
    let mut head = http::Request::new(());
    (*head.method_mut(), *head.version_mut()) = (request.method.clone(), Version::HTTP_2);
    (*head.uri_mut(), *head.headers_mut()) =
        (uri.build().map_err(io::Error::other)?, to_map(&request.fields)?);
    if let BodyLength::Known(length) = request.body {
        head.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    if request.expects_continue {
        head.headers_mut().insert(EXPECT, HeaderValue::from_static("100-continue"));
    }
    if request.accepts_trailers {
        head.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
    }
    Ok(head)
}

pub(crate) fn decode_response(
    head: &http::response::Parts,
    request: &Request,
    is_end: bool,
) -> io::Result<Response> {
    let status = head.status;
    if status == StatusCode::SWITCHING_PROTOCOLS {
        return Err(invalid("HTTP/2 has no status 101"));
    }
    let declared =
        declared_length(&head.headers).map_err(|()| invalid("the response has an invalid Content-Length"))?;
    let mut fields = to_fields(&head.headers, |name| Managed::of(name).is_none());
    let body = if request.method == Method::HEAD || message::is_bodiless(status) {
        if let Some(length) = declared.filter(|_| !matches!(status.as_u16(), 100..=199 | 204)) {
            fields.push("content-length", itoa::Buffer::new().format(length));
        }
        BodyLength::None
    } else if is_end {
        BodyLength::None
    } else {
        body_length(&head.headers, declared)
    };
    Ok(Response { status, reason: None, fields, body })
}

pub(crate) fn encode_response(response: &Response) -> io::Result<http::Response<()>> {
    let mut head = http::Response::new(());
    (*head.status_mut(), *head.headers_mut()) = (response.status, to_map(&response.fields)?);
    if let BodyLength::Known(length) = response.body {
        head.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    Ok(head)
}
