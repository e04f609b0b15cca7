//! Tells other services about changes to links: webhooks, and purges of a CDN.
//!
//! Both go through [`seawall_store::outbox`]. The methods here return statements for the batch that makes the change.
//! `events` decides what a change sends, and `destinations` makes the requests.

pub mod admin;
mod config;
mod destinations;
mod events;
mod purge;

use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::{Fault, Host};
use seawall_policy::Clock;
use seawall_store::outbox::{Options, Outbox};
use seawall_store::{Op, ShardSet};
use serde_json::Value;

use self::destinations::Destinations;
use crate::api::Link;
use crate::config::Config;
use crate::domains::Domains;
use crate::link::StoredLink;
use crate::name::Name;

pub(crate) use config::check;
pub use config::{PurgeConfig, WebhookConfig, check_files};
pub use events::EventType;
pub use seawall_media::cdn::PurgeKind;
pub use seawall_store::outbox::SCHEMA;

/// After the first purge, the CDN may fetch the old redirect again from a process that has not received the
/// invalidation, or from a cache tier of its own. A write takes 5 s at most, and a process notices within 4 s that it
/// has lost the change stream.
const SECOND_PURGE_DELAY: Duration = Duration::from_secs(10);

/// Cheap to clone. The default sends nothing.
#[derive(Clone, Default)]
pub struct Notifications(Option<Arc<Started>>);

struct Started {
    outbox: Outbox,
    destinations: Arc<Destinations>,
    domains: Domains,
    clock: Arc<dyn Clock>,
}

impl Notifications {
    /// Starts to deliver the messages of the link store.
    ///
    /// # Errors
    /// A file with a secret or with CAs cannot be used.
    pub fn start(config: &Config, set: &ShardSet, host: &Host) -> Result<Notifications, Fault> {
        let destinations = Arc::new(Destinations::new(config, host)?);
        let outbox = Outbox::start(Options::default(), destinations.clone(), host)?;
        match destinations.names().next() {
            _ if config.redirect_only => {}
            Some(_) => outbox.deliver_from(set),
            None => outbox.clean_up(set),
        }
        let started =
            Started { outbox, destinations, domains: Domains::new(config), clock: host.clock.clone() };
        Ok(Notifications(Some(Arc::new(started))))
    }

    /// Also delivers the messages of another shard set, whose schema includes [`SCHEMA`]. Call it whenever that
    /// set has been opened.
    pub fn deliver_clicks_from(&self, set: &ShardSet) {
        let Some(this) = &self.0 else { return };
        if this.destinations.has_webhooks() {
            this.outbox.deliver_from(set)
        } else {
            this.outbox.clean_up(set)
        }
    }

    /// Statements to commit together with a change: its webhooks and, for an edit, its purges. `before` is `None` for
    /// a new link.
    #[must_use]
    pub fn on_change(&self, hk: i64, before: Option<&StoredLink>, after: &StoredLink) -> Vec<Op> {
        let Some(this) = &self.0 else { return Vec::new() };
        let link = || serde_json::json!(Link::at(after.clone(), this.clock.wall(), &this.domains));
        let mut ops: Vec<Op> =
            events::of(before, after).flat_map(|event| this.send(hk, event, &link)).collect();
        if before.is_some_and(|before| events::changes_response(before, after)) {
            ops.extend(self.purge(hk, &after.id.code));
        }
        ops
    }

    /// Statements that purge a code from the CDN, for a change that is not an edit.
    #[must_use]
    pub fn purge(&self, hk: i64, code: &Name) -> Vec<Op> {
        let Some(this) = &self.0 else { return Vec::new() };
        let caches: Vec<_> = this.destinations.caches().collect();
        let enqueue = |delay| this.outbox.enqueue(hk, &caches, code.as_str().as_bytes(), delay);
        [Duration::ZERO, SECOND_PURGE_DELAY].into_iter().flat_map(enqueue).collect()
    }

    /// Whether a CDN is purged. It must then cache only the exact short URLs, since a purge names no others.
    #[must_use]
    pub fn purges(&self) -> bool {
        self.0.as_ref().is_some_and(|this| this.destinations.caches().next().is_some())
    }

    /// Whether a webhook subscribes to `link.clicks`.
    #[must_use]
    pub fn wants_clicks(&self) -> bool {
        self.0.as_ref().is_some_and(|this| !this.destinations.subscribers(EventType::Clicks).is_empty())
    }

    /// Statements, at most 8, that send a `link.clicks` event with `data`. Commit them with `Shard::write`, on the
    /// shard of `hk`. Receivers limit the size of a request, so keep `data` under 64 KiB.
    #[must_use]
    pub fn on_clicks(&self, hk: i64, data: &Value) -> Vec<Op> {
        self.0.as_ref().map_or_else(Vec::new, |this| this.send(hk, EventType::Clicks, &|| data.clone()))
    }
}

impl Started {
    fn send(&self, hk: i64, event: EventType, data: &dyn Fn() -> Value) -> Vec<Op> {
        let subscribers = self.destinations.subscribers(event);
        if subscribers.is_empty() {
            return Vec::new();
        }
        let payload = events::payload(&event, self.clock.wall(), &data());
        self.outbox.enqueue(hk, &subscribers, &payload, Duration::ZERO)
    }
}

impl std::fmt::Debug for Notifications {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().flat_map(|this| this.destinations.names())).finish()
    }
}
