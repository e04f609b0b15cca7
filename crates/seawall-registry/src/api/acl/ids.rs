//! The UUIDs that name ACL records.

use crate::api::error::ApiError;
use crate::api::fields::Result;

pub(in crate::api) fn check_uuid(field: &str, text: &str) -> Result<()> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    if !is_hex || !text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
        return Err(ApiError::bad_request(format!("{field} is not a valid UUID")));
    }
    Ok(())
}

/// From the operating system's generator, because it may become a secret. Consul's clients expect this form.
pub(super) fn new_uuid() -> Result<String> {
    let bytes = seawall_net::random::bytes().map_err(|error| ApiError::internal(error.to_string()))?;
    Ok(format_uuid(u128::from_be_bytes(bytes)))
}

pub(super) fn format_uuid(bits: u128) -> String {
    let hex = format!("{bits:032x}");
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}
