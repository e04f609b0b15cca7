//! Refuses JSON that the registry could store but not read back.
//!
//! A check's `Definition` goes into Raft's log as it came, and a committed entry that cannot be decoded stops every
//! server, also at its next start.

use serde_json::Value;

use super::error::ApiError;

/// serde_json takes an object that starts with this key for its own wrapper of raw text, in any format. A body may have
/// it in second place, and is then stored with its keys sorted.
const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// Responses wrap a stored value in a few more levels, and serde_json stops at 128.
const DEPTH_MAX: usize = 64;

/// Checks a whole request body.
pub(crate) fn check(body: &Value) -> Result<(), ApiError> {
    check_at(body, 0)
}

pub(crate) fn check_key(key: &str) -> Result<(), ApiError> {
    if key == RESERVED_KEY {
        return Err(ApiError::bad_request(format!("The key {key:?} is reserved")));
    }
    Ok(())
}

fn check_at(value: &Value, depth: usize) -> Result<(), ApiError> {
    match value {
        Value::Array(_) | Value::Object(_) if depth == DEPTH_MAX => {
            Err(ApiError::bad_request(format!("The body has more than {DEPTH_MAX} levels of nesting")))
        }
        Value::Array(list) => list.iter().try_for_each(|element| check_at(element, depth + 1)),
        Value::Object(members) => members.iter().try_for_each(|(key, member)| {
            check_key(key)?;
            check_at(member, depth + 1)
        }),
        _ => Ok(()),
    }
}
