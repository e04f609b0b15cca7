//! The operator's durable records: JSON values in the registry's KV store, below [`PREFIX`].
//!
//! Reads are consistent, so a new lease holder sees all that its predecessor wrote.

use http::StatusCode;
use seawall_cluster::registry::{KeyPath, KeyValue, Operation, RegistryApi, Request};
use serde_json::Value;

pub use crate::lease::PREFIX;
use crate::lease::{self, Lease};
use crate::peers::{self, Peers};

/// Of one encoded value; an eighth of the registry's default limit.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
const KEY_BYTES_MAX: usize = 256;
/// Of one list.
pub const RECORDS_MAX: usize = 4_096;

/// Cheap to clone.
#[derive(Clone)]
pub struct Records {
    peers: Peers,
    lease: Lease,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// Without [`PREFIX`].
    pub key: String,
    /// `null` if the key holds something other than JSON.
    pub value: Value,
    /// Changes with each write, and is never 0.
    pub version: u64,
}

/// What must hold, in the same transaction, for a write to be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Condition {
    /// This operator holds the lease.
    pub is_fenced: bool,
    /// The record has this version; 0 means that it does not exist.
    pub version: Option<u64>,
}

impl Condition {
    /// For the lease holder's own records.
    pub const FENCED: Condition = Condition { is_fenced: true, version: None };

    /// Compare-and-set, which any operator may use.
    pub const fn version(version: u64) -> Condition {
        Condition { is_fenced: false, version: Some(version) }
    }

    pub const fn fenced_version(version: u64) -> Condition {
        Condition { is_fenced: true, version: Some(version) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("this operator does not hold the lease")]
    NotHolder,
    #[error("the record has changed since it was read")]
    Conflict,
    #[error("{0}")]
    Invalid(String),
    /// A write may or may not have been applied.
    #[error("registry request failed: {0}")]
    Registry(String),
}

impl Records {
    pub fn new(peers: Peers, lease: Lease) -> Records {
        Records { peers, lease }
    }

    pub async fn get(&self, key: &str) -> Result<Option<Record>, RecordError> {
        let request = KeyPath::new(&full_key(key)?).get().consistent();
        let mut entries = self.peers.read::<KeyValue>(request).await.map_err(RecordError::Registry)?;
        Ok(entries.pop().and_then(record))
    }

    /// The records whose keys start with `prefix`, sorted by key. More than [`RECORDS_MAX`] are an error.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Record>, RecordError> {
        let request = KeyPath::new(&format!("{PREFIX}{prefix}")).get().consistent().recurse();
        let entries = self.peers.read::<KeyValue>(request).await.map_err(RecordError::Registry)?;
        if entries.len() > RECORDS_MAX {
            let message = format!("more than {RECORDS_MAX} keys start with {PREFIX}{prefix}; delete some");
            return Err(RecordError::Invalid(message));
        }
        Ok(entries.into_iter().filter_map(record).collect())
    }

    /// Returns the record's new version.
    pub async fn put(&self, key: &str, value: &Value, condition: Condition) -> Result<u64, RecordError> {
        let text = value.to_string();
        if text.len() > VALUE_BYTES_MAX {
            let message =
                format!("the record {key} has {} bytes; the limit is {VALUE_BYTES_MAX}", text.len());
            return Err(RecordError::Invalid(message));
        }

        let operation = Operation::put(&full_key(key)?, text, condition.version);
        let results = self.write(operation, condition).await?;
        let version = results.as_array().and_then(|results| results.last()?["KV"]["ModifyIndex"].as_u64());
        version.ok_or_else(|| RecordError::Registry("the response names no version".into()))
    }

    /// Succeeds also if the record does not exist.
    pub async fn delete(&self, key: &str, condition: Condition) -> Result<(), RecordError> {
        let operation = Operation::delete(&full_key(key)?, condition.version);
        self.write(operation, condition).await.map(drop)
    }

    /// Runs `operation` in a transaction, whose results it returns.
    async fn write(&self, operation: Operation, condition: Condition) -> Result<Value, RecordError> {
        let mut operations = Vec::new();
        if condition.is_fenced {
            operations.push(self.lease.fence().ok_or(RecordError::NotHolder)?);
        }
        operations.push(operation);

        let request = Request::transaction(operations);
        let response = self.peers.execute(request).await.map_err(RecordError::Registry)?;
        if response.status() == StatusCode::CONFLICT {
            let result: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            let is_fenced_off = condition.is_fenced && result["Errors"][0]["OpIndex"] == 0;
            return Err(if is_fenced_off { RecordError::NotHolder } else { RecordError::Conflict });
        }
        Ok(peers::json(response).map_err(RecordError::Registry)?["Results"].take())
    }
}

fn full_key(key: &str) -> Result<String, RecordError> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX || key == lease::KEY {
        let message = format!("a record's key has 1 to {KEY_BYTES_MAX} bytes and is not `{}`", lease::KEY);
        return Err(RecordError::Invalid(message));
    }
    Ok(format!("{PREFIX}{key}"))
}

/// `None` for the lease's key.
fn record(entry: KeyValue) -> Option<Record> {
    let key = entry.key.strip_prefix(PREFIX).filter(|key| *key != lease::KEY)?;
    Some(Record {
        key: key.to_owned(),
        value: serde_json::from_slice(&entry.value).unwrap_or_default(),
        version: entry.modify_index,
    })
}
