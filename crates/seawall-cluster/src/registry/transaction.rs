//! Operations on keys that the registry applies together or not at all.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::request::Request;

/// One step of a [transaction](Request::transaction). A modify index of 0 means that the key does not exist.
#[must_use]
pub struct Operation(Value);

impl Operation {
    /// Reads a key, and fails if it does not exist.
    pub fn get(key: &str) -> Operation {
        Operation(json!({ "Verb": "get", "Key": key }))
    }

    /// Reads a key that need not exist.
    pub fn get_or_empty(key: &str) -> Operation {
        Operation(json!({ "Verb": "get-or-empty", "Key": key }))
    }

    /// Writes a key. With `cas`, it fails unless the key has that modify index.
    pub fn put(key: &str, value: impl AsRef<[u8]>, cas: Option<u64>) -> Operation {
        let verb = if cas.is_some() { "cas" } else { "set" };
        let value = STANDARD.encode(value);
        Operation(json!({ "Verb": verb, "Key": key, "Value": value, "Index": cas.unwrap_or(0) }))
    }

    /// Deletes a key. With `cas`, it fails if the key has another modify index.
    pub fn delete(key: &str, cas: Option<u64>) -> Operation {
        let verb = if cas.is_some() { "delete-cas" } else { "delete" };
        Operation(json!({ "Verb": verb, "Key": key, "Index": cas.unwrap_or(0) }))
    }

    /// Fails unless the key has this modify index.
    pub fn check_index(key: &str, index: u64) -> Operation {
        let verb = if index == 0 { "check-not-exists" } else { "check-index" };
        Operation(json!({ "Verb": verb, "Key": key, "Index": index }))
    }

    /// Fails unless `session` holds the key's lock.
    pub fn check_session(key: &str, session: &str) -> Operation {
        Operation(json!({ "Verb": "check-session", "Key": key, "Session": session }))
    }

    /// Stores `flags` with the value.
    pub fn flags(mut self, flags: u64) -> Operation {
        self.0["Flags"] = flags.into();
        self
    }
}

impl Request {
    /// Runs `operations` atomically. If one fails, the response has status 409.
    pub fn transaction(operations: impl IntoIterator<Item = Operation>) -> Request {
        let body: Value = operations.into_iter().map(|operation| json!({ "KV": operation.0 })).collect();
        Request::put("/v1/txn", body.to_string())
    }
}
