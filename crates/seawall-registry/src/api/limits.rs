//! Limits on the fields of requests.

use http::StatusCode;

use super::error::ApiError;
use super::fields::Result;

/// Maximum bytes of a name, id or address. Consul has no limit, and generated ids and check names exceed 255.
/// As many characters would not always fit in a URL, and such an instance could not be deregistered.
pub const NAME_MAX: usize = 2048;
/// A check's output is truncated to this many bytes (Consul's limit).
pub const OUTPUT_MAX: usize = 4096;
/// Maximum checks per service or session.
pub(super) const CHECKS_MAX: usize = 256;

/// Maximum key length in bytes. Bounded because a write looks up watchers under every prefix of the key.
pub const KEY_MAX: usize = 2048;

/// Returns `name` if it is within [`NAME_MAX`].
///
/// # Errors
/// 400, naming `field`.
pub fn limit_len(field: &str, name: String) -> Result<String> {
    if name.len() > NAME_MAX {
        let message = format!("{field} is {} bytes long; the maximum is {NAME_MAX}", name.len());
        return Err(ApiError::bad_request(message));
    }
    Ok(name)
}

/// Refuses text that cannot be a generated id or a datacenter's name. One that is merely unknown gets Consul's 500,
/// which clients expect.
pub(crate) fn check_identifier(field: &str, text: &str) -> Result<()> {
    const IDENTIFIER_MAX: usize = 255;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if text.len() > IDENTIFIER_MAX || !text.bytes().all(is_allowed) {
        let advice = format!("use at most {IDENTIFIER_MAX} letters, digits, '-', '_' and '.'");
        return Err(ApiError::bad_request(format!("Invalid {field}: {advice}")));
    }
    Ok(())
}

/// Truncates a check's output as Consul does, appending a note.
#[must_use]
pub fn truncate_output(output: String) -> String {
    if output.len() <= OUTPUT_MAX {
        return output;
    }
    let mut end = OUTPUT_MAX;
    while !output.is_char_boundary(end) {
        end -= 1;
    }
    format!("{} ... (captured {end} of {} bytes)", &output[..end], output.len())
}

#[must_use]
pub fn too_large(max: usize) -> ApiError {
    let message = format!("Request body too large, max size: {max} bytes");
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
}

pub(super) fn check_key_len(key: &str) -> Result<()> {
    if key.len() > KEY_MAX {
        let message = format!("The key is {} bytes long; the maximum is {KEY_MAX}", key.len());
        return Err(ApiError::bad_request(message));
    }
    Ok(())
}
