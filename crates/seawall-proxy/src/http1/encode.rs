//! Serialises request and response heads, and the chunked coding.

use std::io::{self, Write};

use http::StatusCode;

use crate::fields::Fields;
use crate::message::{BodyLength, Request, Response};

/// Appends the head of `request`, without the empty line that ends it. `default_authority` is for a request
/// that has none.
pub fn request(out: &mut Vec<u8>, request: &Request, default_authority: &str) {
    let authority = if request.authority.is_empty() { default_authority } else { &request.authority };
    for part in [request.method.as_str(), " ", &request.target, " HTTP/1.1\r\nHost: ", authority, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    out.extend_from_slice(request.fields.as_bytes());
    framing(out, request.body);
    if request.expects_continue {
        field(out, "Expect", "100-continue");
    }
    if let Some(protocols) = &request.upgrade {
        field(out, "Connection", "Upgrade");
        field(out, "Upgrade", protocols);
    } else if request.accepts_trailers {
        field(out, "Connection", "TE");
        field(out, "TE", "trailers");
    }
}

/// Appends the head of `response`, with the framing field for `body`, without the empty line that ends it.
pub fn response(out: &mut Vec<u8>, response: &Response, body: BodyLength) {
    if response.status == StatusCode::OK && response.reason.is_none() {
        out.extend_from_slice(b"HTTP/1.1 200 OK\r\n");
    } else {
        let reason = response.reason.as_deref().or(response.status.canonical_reason()).unwrap_or_default();
        for part in ["HTTP/1.1 ", response.status.as_str(), " ", reason, "\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
    }
    out.extend_from_slice(response.fields.as_bytes());
    framing(out, body);
}

/// Appends the line that precedes `len` bytes of data and their CRLF. `len` must not be 0.
///
/// # Errors
/// Those of writing to `out`.
pub fn chunk_size(out: &mut impl Write, len: usize) -> io::Result<()> {
    write!(out, "{len:x}\r\n")
}

/// Appends the end of a chunked body.
pub fn last_chunk(out: &mut Vec<u8>, trailers: Option<&Fields>) {
    let trailers = trailers.map_or(&[][..], Fields::as_bytes);
    for part in [b"0\r\n", trailers, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

fn framing(out: &mut Vec<u8>, body: BodyLength) {
    match body {
        BodyLength::None => {}
        BodyLength::Known(length) => field(out, "Content-Length", itoa::Buffer::new().format(length)),
        BodyLength::Unknown => field(out, "Transfer-Encoding", "chunked"),
    }
}

#[inline]
pub(crate) fn field(out: &mut Vec<u8>, name: &str, value: &str) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value.as_bytes());
    out.extend_from_slice(b"\r\n");
}
