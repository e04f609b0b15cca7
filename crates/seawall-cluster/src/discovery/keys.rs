//! Watches the registry's keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use super::{Discovery, send_if_changed};
use crate::registry::{KeyPath, KeyValue};

/// Values by their keys' full names.
pub type Keys = BTreeMap<String, Vec<u8>>;

impl Discovery {
    /// Watches the keys that start with `prefix`, until the system stops or all receivers are
    /// dropped. The value is `None` until the first response, and unchanged while no registry responds.
    #[must_use]
    pub fn watch_keys(&self, prefix: &str) -> watch::Receiver<Option<Arc<Keys>>> {
        let (sender, receiver) = watch::channel(None);
        let (registries, tasks) = (self.registries().clone(), self.inner.host.tasks.clone());
        let path = KeyPath::new(prefix).get().recurse().path;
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
