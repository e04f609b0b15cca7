//! The WebSocket opening handshake: RFC 6455, section 4.2.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose};
use http::header::{
    CONNECTION, HOST, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use sha1::{Digest, Sha1};

use crate::exchange::{Head, InlineResponse};
use crate::problem::Problem;

/// Appended to the client's key to compute `Sec-WebSocket-Accept`; section 1.3.
const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const KEY_BYTES: usize = 16;

/// Allows non-zero trailing bits, because the RFC's own example key has them.
const KEY_DECODER: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

/// Whether the request is a WebSocket upgrade.
#[must_use]
pub fn is_upgrade(head: &Head<'_>) -> bool {
    has_token(head.headers, &UPGRADE, "websocket") && has_token(head.headers, &CONNECTION, "upgrade")
}

/// Accepts a WebSocket handshake and sets the response headers. Return [`crate::exchange::Next::Upgrade`]
/// afterwards, which also checks for HTTP/1.1.
///
/// # Errors
/// The request violates section 4.2.1: 426 if the upgrade headers are missing or the version is wrong,
/// otherwise 400.
pub fn accept(head: &Head<'_>, out: &mut InlineResponse) -> Result<(), Problem> {
    if !is_upgrade(head) {
        let message = "this is a WebSocket endpoint: send `Connection: Upgrade` and `Upgrade: websocket`";
        return Err(Problem::new(StatusCode::UPGRADE_REQUIRED, "upgrade_required", message));
    }
    let bad_upgrade = |message| Problem::new(StatusCode::BAD_REQUEST, "bad_upgrade", message);
    if *head.method != Method::GET {
        return Err(bad_upgrade("a WebSocket handshake must use GET"));
    }
    if !head.headers.contains_key(HOST) {
        return Err(bad_upgrade("a WebSocket requires a Host header"));
    }
    if single_value(head.headers, &SEC_WEBSOCKET_VERSION) != Some(b"13") {
        let message = "only WebSocket version 13 is supported";
        return Err(Problem::new(StatusCode::UPGRADE_REQUIRED, "bad_websocket_version", message));
    }
    let key = single_value(head.headers, &SEC_WEBSOCKET_KEY)
        .filter(|key| is_valid_key(key))
        .ok_or_else(|| bad_upgrade("Sec-WebSocket-Key must be sent once, as 16 bytes in base64"))?;
    out.header(UPGRADE, HeaderValue::from_static("websocket"));
    out.header(CONNECTION, HeaderValue::from_static("Upgrade"));
    out.header(SEC_WEBSOCKET_ACCEPT, accept_value(key));
    Ok(())
}

/// Whether any value of `header` lists `token`, ignoring case.
fn has_token(headers: &HeaderMap, header: &HeaderName, token: &str) -> bool {
    headers
        .get_all(header)
        .iter()
        .flat_map(|line| line.as_bytes().split(|b| *b == b','))
        .any(|listed| listed.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
}

/// The value of a header, if it occurs exactly once.
fn single_value<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h [u8]> {
    let mut lines = headers.get_all(name).iter();
    let first = lines.next()?;
    lines.next().is_none().then(|| first.as_bytes().trim_ascii())
}

fn is_valid_key(key: &[u8]) -> bool {
    let mut bytes = [0; KEY_BYTES + 2];
    KEY_DECODER.decode_slice(key, &mut bytes).is_ok_and(|n| n == KEY_BYTES)
}

fn accept_value(key: &[u8]) -> HeaderValue {
    let hash = Sha1::new().chain_update(key).chain_update(GUID).finalize();
    let text = general_purpose::STANDARD.encode(hash);
    // Base64 is always a valid header value.
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests;
