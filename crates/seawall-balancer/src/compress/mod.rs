//! Decides which responses are compressed, and edits their heads. The engine passes the body through the encoder.
//!
//! A response that declares itself a stream is left alone. One that only behaves like a stream is compressed but not
//! delayed: the engine flushes the encoder whenever the backend pauses.

mod accept;
mod encoder;

use http::StatusCode;
use seawall_proxy::encoding::Encoder;
use seawall_proxy::{BodyLength, Fields, Response};

pub(crate) use self::accept::Accepted;
use crate::config::{Compress, Encoding};

/// Never compressed, whatever `types` says.
const STREAM_TYPES: [&str; 6] = [
    "text/event-stream",
    "application/grpc*",
    "application/connect+*",
    "application/x-ndjson",
    "application/stream+json",
    "multipart/x-mixed-replace",
];
/// Fields that describe the bytes of the uncompressed body.
const IDENTITY_FIELDS: [&str; 6] =
    ["accept-ranges", "content-length", "content-md5", "content-digest", "repr-digest", "digest"];

/// Returns the encoder for a backend's response, if it is to be compressed.
pub(crate) fn response(
    config: &Compress,
    accepted: Accepted,
    response: &mut Response,
) -> Option<Box<dyn Encoder>> {
    let fields = &mut response.fields;
    // A cache replaces the stored `Vary` with that of a 304, which has no type to decide by.
    if response.status == StatusCode::NOT_MODIFIED && fields.contains("vary") {
        add_vary(fields);
    }
    if matches!(response.status.as_u16(), 100..=199 | 204..=206 | 304) || !may_transform(fields) {
        return None;
    }

    let length = match response.body {
        BodyLength::Known(length) => Some(length),
        BodyLength::Unknown => None,
        BodyLength::None if accepted.is_head() => {
            fields.get_str("content-length").and_then(|text| text.parse().ok())
        }
        BodyLength::None => return None,
    };
    if !applies_to(config, fields.get_str("content-type")?, length) {
        return None;
    }

    add_vary(fields);
    begin(config, choose(config, accepted)?, length, fields)
}

fn may_transform(fields: &Fields) -> bool {
    !fields.contains("content-encoding")
        && !fields.contains("content-range")
        && !has_element(fields, "cache-control", "no-transform")
        && !has_element(fields, "x-accel-buffering", "no")
}

/// Whether such a body is compressed for the clients that accept it.
pub(crate) fn applies_to(config: &Compress, content_type: &str, length: Option<u64>) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    length.is_none_or(|length| length >= config.min_length.0.max(1))
        && config.types.iter().any(|pattern| matches_type(pattern, media_type))
        && !STREAM_TYPES.iter().any(|pattern| matches_type(pattern, media_type))
}

fn matches_type(pattern: &str, media_type: &str) -> bool {
    if let Some(prefix) = pattern.strip_suffix('*') {
        return media_type.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    }
    if let Some(suffix) = pattern.strip_prefix('*') {
        let end = media_type.get(media_type.len().saturating_sub(suffix.len())..);
        return end.is_some_and(|end| end.eq_ignore_ascii_case(suffix));
    }
    media_type.eq_ignore_ascii_case(pattern)
}

pub(crate) fn choose(config: &Compress, accepted: Accepted) -> Option<Encoding> {
    config.encodings.iter().copied().find(|encoding| accepted.contains(*encoding))
}

/// Labels a response as compressed and returns its encoder. Changes nothing if no encoder is free.
pub(crate) fn begin(
    config: &Compress,
    encoding: Encoding,
    length: Option<u64>,
    fields: &mut Fields,
) -> Option<Box<dyn Encoder>> {
    let level = if encoding == Encoding::Gzip { config.gzip_level } else { config.zstd_level };
    let encoder = encoder::acquire((encoding, level), length)?;

    fields.retain(|name| !IDENTITY_FIELDS.iter().any(|other| name.eq_ignore_ascii_case(other.as_bytes())));
    fields.push("content-encoding", encoding.name());
    weaken_etag(fields);
    Some(encoder)
}

/// A strong tag would let a client resume a compressed download with uncompressed bytes.
pub(crate) fn weaken_etag(fields: &mut Fields) {
    if let Some(strong) = fields.get("etag").filter(|tag| !tag.starts_with(b"W/")) {
        let weak = [b"W/".as_slice(), strong].concat();
        fields.set("etag", weak);
    }
}

pub(crate) fn add_vary(fields: &mut Fields) {
    if !has_element(fields, "vary", "accept-encoding") && !has_element(fields, "vary", "*") {
        fields.push("vary", "Accept-Encoding");
    }
}

fn has_element(fields: &Fields, name: &str, expected: &str) -> bool {
    fields.list(name).any(|element| element.eq_ignore_ascii_case(expected.as_bytes()))
}
