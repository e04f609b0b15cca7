//! Follows and writes the registry key that holds the configuration.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use seawall_cluster::discovery::Registries;
use seawall_cluster::registry::{KeyPath, KeyValue};
use seawall_net::host::Host;
use tokio::sync::watch;

/// The key's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// Its `ModifyIndex`.
    pub(super) index: u64,
    pub(super) value: Bytes,
}

/// `Ok(None)` if the key does not exist; an error if no registry responds.
pub(super) type Reading = Result<Option<Entry>, String>;

pub(super) struct Key {
    pub(super) name: String,
    registries: Registries,
}

impl Key {
    pub(super) fn new(name: String, registries: Registries) -> Key {
        Key { name, registries }
    }

    /// Publishes each new reading until the system stops.
    pub(super) async fn follow(self: Arc<Key>, host: Host, readings: watch::Sender<Option<Reading>>) {
        let publish = |result: Result<Vec<KeyValue>, String>| {
            let entry = |found: KeyValue| Entry { index: found.modify_index, value: found.value.into() };
            let next = Some(result.map(|mut found| found.pop().map(entry)));
            readings.send_if_modified(|last| std::mem::replace(last, next.clone()) != next);
        };
        let path = KeyValue::path(&self.name);
        tokio::select! {
            never = self.registries.follow(&path, KeyValue::parse, publish) => match never {},
            _ = host.tasks.stopping() => {}
        }
    }

    /// Writes the key if its index is still `expected` (0: it does not exist), and returns whether it was.
    pub(super) async fn write(&self, value: Bytes, expected: u64) -> Result<bool, String> {
        let request = KeyPath::new(&self.name).put(value).cas(expected);
        let response = self.registries.call(request.method, &request.path, request.body).await?;
        match response.status() {
            StatusCode::OK => Ok(response.body().trim_ascii() == b"true"),
            status => Err(format!("the registry returned {status}")),
        }
    }
}
