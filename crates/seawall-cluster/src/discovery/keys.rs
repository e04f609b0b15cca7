//! Reads and watches the registry's keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::sync::watch;

use super::{Discovery, send_if_changed};

const ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// Values by their keys' full names.
pub type Keys = BTreeMap<String, Vec<u8>>;

/// A key and its value.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyValue {
    /// The full name.
    pub key: String,
    /// The stored bytes.
    pub value: Vec<u8>,
    /// The index of the last change, for compare-and-set.
    pub modify_index: u64,
}

impl KeyValue {
    /// The API path of a key or a prefix.
    #[must_use]
    pub fn path(key: &str) -> String {
        format!("/v1/kv/{}", utf8_percent_encode(key, ESCAPES))
    }

    /// Parses the response to a `GET` of [`KeyValue::path`]. Status 404 means that there are no keys.
    ///
    /// # Errors
    /// The body is malformed.
    pub fn parse(response: &Response<Bytes>) -> Result<Vec<KeyValue>, String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Entry {
            #[serde(default)]
            key: String,
            value: Option<String>,
            modify_index: u64,
        }
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(Vec::new());
        }
        let invalid = |error: &dyn std::error::Error| format!("invalid response from the registry: {error}");
        let entries: Vec<Entry> = serde_json::from_slice(response.body()).map_err(|e| invalid(&e))?;
        let decode = |Entry { key, value, modify_index }| {
            let value = STANDARD.decode(value.unwrap_or_default()).map_err(|e| invalid(&e))?;
            Ok(KeyValue { key, value, modify_index })
        };
        entries.into_iter().map(decode).collect()
    }
}

impl Discovery {
    /// Watches the keys that start with `prefix`, until the system stops or all receivers are
    /// dropped. The value is `None` until the first response, and unchanged while no registry responds.
    #[must_use]
    pub fn watch_keys(&self, prefix: &str) -> watch::Receiver<Option<Arc<Keys>>> {
        let (sender, receiver) = watch::channel(None);
        let (registries, tasks) = (self.registries().clone(), self.inner.host.tasks.clone());
        let path = format!("{}?recurse", KeyValue::path(prefix));
        self.inner.host.tasks.critical("discovery-keys", async move {
            let publish = |result: Result<Vec<KeyValue>, String>| {
                if let Ok(entries) = result {
                    let keys = entries.into_iter().map(|entry| (entry.key, entry.value)).collect();
                    send_if_changed(&sender, Some(Arc::new(keys)));
                }
            };
            tokio::select! {
                never = registries.follow(&path, KeyValue::parse, publish) => match never {},
                () = sender.closed() => {}
                _ = tasks.stopping() => {}
            }
        });
        receiver
    }
}
