//! The purges of deleted files. A message's body is the paths of a file, one per line.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_net::host::{Fault, Host};
use seawall_policy::Outcome;
use seawall_store::Op;
use seawall_store::outbox::{Attempt, Failure, Message, Outbox, Sender};
use serde_json::json;

use super::Destination;
use crate::{Config, File};

/// A download that began before the deletion may put the file back into the cache after the first purge.
const SECOND_PURGE_DELAY: Duration = Duration::from_secs(60);
/// The content and the thumbnail.
const URLS_PER_FILE: usize = 2;

/// Delivers the purges.
pub struct Purges {
    caches: BTreeMap<String, Destination>,
    public_url: String,
}

impl Purges {
    pub(crate) fn new(config: &Config, system: &str, host: &Host) -> Result<Purges, Fault> {
        let mut caches = BTreeMap::new();
        for (receiver, kind) in config.caches(system) {
            caches.insert(receiver.destination(), Destination::new(&receiver, kind, host)?);
        }
        Ok(Purges { caches, public_url: config.public_url.clone() })
    }

    /// Whether no cache is configured.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.caches.is_empty()
    }

    pub(crate) fn enqueue(&self, outbox: &Outbox, hk: i64, file: &File) -> Vec<Op> {
        let caches: Vec<&str> = self.caches.keys().map(String::as_str).collect();
        let paths: Vec<&str> =
            [&file.content].into_iter().chain(&file.thumbnail).map(|it| &*it.path).collect();
        let enqueue = |delay| outbox.enqueue(hk, &caches, paths.join("\n").as_bytes(), delay);
        [Duration::ZERO, SECOND_PURGE_DELAY].into_iter().flat_map(enqueue).collect()
    }
}

impl Sender for Purges {
    fn knows(&self, destination: &str) -> bool {
        self.caches.contains_key(destination)
    }

    fn send<'a>(&'a self, message: &'a Message) -> Attempt<'a> {
        self.send_batch(&message.destination, std::slice::from_ref(message))
    }

    fn batch_max(&self, destination: &str) -> usize {
        self.caches.get(destination).map_or(1, |cache| cache.batch_max(URLS_PER_FILE))
    }

    fn send_batch<'a>(&'a self, destination: &'a str, messages: &'a [Message]) -> Attempt<'a> {
        Box::pin(async move {
            let cache = self.caches.get(destination);
            let cache = cache.ok_or_else(|| Failure::new(Outcome::Failed, "not configured"))?;
            let Some(first) = messages.first() else { return Ok(()) };

            let mut urls = Vec::new();
            for message in messages {
                let paths = String::from_utf8_lossy(&message.body);
                urls.extend(paths.lines().map(|path| format!("{}{path}", self.public_url)));
            }
            cache.purge(first, &urls, json!({})).await
        })
    }
}
