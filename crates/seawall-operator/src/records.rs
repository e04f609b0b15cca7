//! The operator's durable records: JSON values in the registry's KV store, below [`PREFIX`].
//!
//! Reads are consistent, so a new lease holder sees all that its predecessor wrote.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::lease::{self, Lease};
use crate::peers::{self, Peers};

pub const PREFIX: &str = "seawall/operator/";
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
        check_key(key)?;
        Ok(self.fetch(key, "").await?.pop())
    }

    /// The records whose keys start with `prefix`, sorted by key. More than [`RECORDS_MAX`] are an error.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Record>, RecordError> {
        self.fetch(prefix, "&recurse").await
    }

    /// Returns the record's new version.
    pub async fn put(&self, key: &str, value: &Value, condition: Condition) -> Result<u64, RecordError> {
        let text = value.to_string();
        if text.len() > VALUE_BYTES_MAX {
            let message =
                format!("the record {key} has {} bytes; the limit is {VALUE_BYTES_MAX}", text.len());
            return Err(RecordError::Invalid(message));
        }
        let verb = if condition.version.is_some() { "cas" } else { "set" };
        let results =
            self.write(key, json!({ "Verb": verb, "Value": STANDARD.encode(text) }), condition).await?;
        let version = results.as_array().and_then(|results| results.last()?["KV"]["ModifyIndex"].as_u64());
        version.ok_or_else(|| RecordError::Registry("the response names no version".into()))
    }

    /// Succeeds also if the record does not exist.
    pub async fn delete(&self, key: &str, condition: Condition) -> Result<(), RecordError> {
        let verb = if condition.version.is_some() { "delete-cas" } else { "delete" };
        self.write(key, json!({ "Verb": verb }), condition).await.map(drop)
    }

    async fn fetch(&self, key: &str, options: &str) -> Result<Vec<Record>, RecordError> {
        let path =
            format!("/v1/kv/{PREFIX}{}?consistent{options}", utf8_percent_encode(key, NON_ALPHANUMERIC));
        let entries = read(&self.peers, &path).await.map_err(RecordError::Registry)?;
        let entries = entries.as_array().map_or(&[][..], Vec::as_slice);
        if entries.len() > RECORDS_MAX {
            let message = format!("more than {RECORDS_MAX} keys start with {PREFIX}{key}; delete some");
            return Err(RecordError::Invalid(message));
        }
        let record = |entry: &Value| {
            Some(Record {
                key: entry["Key"].as_str()?.strip_prefix(PREFIX).filter(|key| *key != lease::KEY)?.to_owned(),
                value: serde_json::from_slice(&value_of(entry)).unwrap_or_default(),
                version: entry["ModifyIndex"].as_u64()?,
            })
        };
        Ok(entries.iter().filter_map(record).collect())
    }

    /// Completes `operation` and runs it in a transaction, whose results it returns.
    async fn write(
        &self,
        key: &str,
        mut operation: Value,
        condition: Condition,
    ) -> Result<Value, RecordError> {
        check_key(key)?;
        operation["Key"] = format!("{PREFIX}{key}").into();
        operation["Index"] = condition.version.unwrap_or(0).into();
        let mut operations = vec![json!({ "KV": operation })];
        if condition.is_fenced {
            let session = self.lease.session().ok_or(RecordError::NotHolder)?;
            let lock = format!("{PREFIX}{}", lease::KEY);
            operations
                .insert(0, json!({ "KV": { "Verb": "check-session", "Key": lock, "Session": session } }));
        }
        let body = Value::from(operations).to_string().into();
        let response =
            self.peers.registry(Method::PUT, "/v1/txn", body).await.map_err(RecordError::Registry)?;
        if response.status() == StatusCode::CONFLICT {
            let result: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            let is_fenced_off = condition.is_fenced && result["Errors"][0]["OpIndex"] == 0;
            return Err(if is_fenced_off { RecordError::NotHolder } else { RecordError::Conflict });
        }
        Ok(peers::json(response).map_err(RecordError::Registry)?["Results"].take())
    }
}

fn check_key(key: &str) -> Result<(), RecordError> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX || key == lease::KEY {
        let message = format!("a record's key has 1 to {KEY_BYTES_MAX} bytes and is not `{}`", lease::KEY);
        return Err(RecordError::Invalid(message));
    }
    Ok(())
}

/// The entries of a KV read; `null` if there are none.
pub(crate) async fn read(peers: &Peers, path: &str) -> Result<Value, String> {
    let response = peers.registry(Method::GET, path, Bytes::new()).await?;
    if response.status() == StatusCode::NOT_FOUND { Ok(Value::Null) } else { peers::json(response) }
}

pub(crate) fn value_of(entry: &Value) -> Vec<u8> {
    entry["Value"].as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default()
}
