//! Compressed listings and registrations.

use std::borrow::Cow;
use std::io::Read;

use flate2::Compression;
use flate2::bufread::{GzDecoder, GzEncoder};
use http::StatusCode;

use crate::api::error::ApiError;

/// The largest registration after decompression; many times what a gossip entry holds.
const BODY_BYTES_MAX: usize = 512 << 10;

/// Whether an `Accept-Encoding` header, in lower case, allows gzip.
pub(crate) fn is_accepted(header: &str) -> bool {
    header.split(',').any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, ""));
        coding.trim() == "gzip" && weight.trim().strip_prefix("q=").is_none_or(|q| q.parse() != Ok(0.0))
    })
}

pub(crate) fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    // Reading from memory cannot fail.
    drop(GzEncoder::new(bytes, Compression::fast()).read_to_end(&mut out));
    out
}

/// Undoes the `Content-Encoding` of a request, which is in lower case.
pub(super) fn decode<'a>(encoding: &str, body: &'a [u8]) -> Result<Cow<'a, [u8]>, ApiError> {
    match encoding {
        "" | "identity" => return Ok(body.into()),
        "gzip" | "x-gzip" => {}
        _ => {
            return Err(ApiError::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "Unsupported Content-Encoding; use gzip",
            ));
        }
    }
    let mut out = Vec::new();
    match GzDecoder::new(body).take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut out) {
        Ok(0..=BODY_BYTES_MAX) => Ok(out.into()),
        Ok(_) => Err(crate::api::limits::too_large(BODY_BYTES_MAX)),
        Err(error) => Err(ApiError::bad_request(format!("Invalid gzip body: {error}"))),
    }
}
