//! Push notifications: tells users that are offline or away about the messages that their settings select.
//!
//! ```text
//!  change stream ── collector ──► pending rows ── notifier ──► outbox ── sender ──► webhooks, push services
//!                                                    │
//!                                      peers: which users are connected?
//! ```
//!
//! A shard's collector and notifier run on the owner of the range in which the shard starts. Each step commits its
//! output together with a conditional update of its input, on that shard. So a crash loses nothing, and a former owner
//! that is still running doubles nothing.
//!
//! Rows hold only ids. The sender reads the message and checks permissions for every attempt, so that deletion,
//! retention and erasure need not know of them.

mod collector;
mod config;
mod encryption;
mod notifier;
mod payload;
mod peers;
mod recipients;
mod sender;
mod settings_cache;
mod subscription;
mod vapid;

use std::convert::Infallible;
use std::sync::{Arc, Once};
use std::time::Duration;

use seawall_cluster::ownership::{Ownership, Range};
use seawall_media::Media;
use seawall_net::host::{Fault, Host};
use seawall_net::telemetry::Counter;
use seawall_store::outbox::{Admin, Options, Outbox};
use tokio::sync::watch;
use tokio::time::sleep;

use self::collector::Collector;
pub use self::config::{PushConfig, WebhookConfig};
use self::sender::Destinations;
pub(crate) use self::subscription::parse as parse_subscription;
use crate::degradation::Degradation;
use crate::error::ApiError;
use crate::gateway::Hub;
use crate::id::Id;
use crate::storage::push::{Refusal, Subscription};
use crate::storage::{Storage, StorageError};

/// How long a notification is worth delivering, here and at the push service together.
const TTL: Duration = Duration::from_secs(24 * 3600);
/// The pause after a commit, so that a busy shard is read ten times a second and not for every message.
const BATCH_DELAY: Duration = Duration::from_millis(100);
const ERROR_PAUSE: Duration = Duration::from_secs(1);

/// The push notifications of one process.
pub struct Push {
    pub(crate) config: PushConfig,
    outbox: Outbox,
    destinations: Arc<Destinations>,
    storage: Arc<Storage>,
    ownership: Ownership,
    hub: Arc<Hub>,
    degradation: Degradation,
    host: Host,
    /// Signals that a subscription was stored.
    subscribed: watch::Sender<()>,
    /// The outbox reads after every commit, so it starts only when it is needed.
    delivery: Once,
    metrics: Metrics,
}

struct Metrics {
    messages: Counter,
    notifications: Counter,
    postponed: Counter,
    seen: Counter,
    too_wide: Counter,
}

impl Push {
    /// Starts a task for each shard.
    ///
    /// # Errors
    /// A webhook's files cannot be used, or the store is unavailable.
    pub(crate) async fn start(
        config: &PushConfig,
        storage: &Arc<Storage>,
        ownership: &Ownership,
        hub: &Arc<Hub>,
        degradation: &Degradation,
        media: &Arc<Media>,
        host: &Host,
    ) -> Result<Arc<Push>, Fault> {
        let destinations =
            Arc::new(Destinations::new(config, storage.clone(), hub.replica.clone(), media.purges(), host)?);
        let mut options = Options::default();
        options.age_max = TTL;
        let outbox = Outbox::start(options, destinations.clone(), host)?;
        outbox.clean_up(&storage.shards);
        let counter = |name, help| host.metrics.counter(name, help);
        let metrics = Metrics {
            messages: counter("push_messages", "Messages that notify, counted for each recipient"),
            notifications: counter("push_notifications", "Notifications created"),
            postponed: counter("push_postponed", "Checks that found the recipient connected but silent"),
            seen: counter("push_seen", "Notifications dropped because a session received their messages"),
            too_wide: counter("push_mentions_skipped", "Messages with too many recipients"),
        };
        let push = Arc::new(Push {
            config: config.clone(),
            outbox,
            destinations,
            storage: storage.clone(),
            ownership: ownership.clone(),
            hub: hub.clone(),
            degradation: degradation.clone(),
            host: host.clone(),
            subscribed: watch::Sender::new(()),
            delivery: Once::new(),
            metrics,
        });
        // Chat has one outbox, which also carries the purges of deleted files.
        if !media.purges().is_empty() {
            push.delivery.call_once(|| push.outbox.deliver_from(&storage.shards));
        }
        media.start_cleanup(push.outbox.clone(), None);
        for shard in 0..push.storage.shards() {
            if !config.webhooks.is_empty() {
                // Before the port is served, so that the first message is covered.
                let failed = |error| Fault::because("cannot start push notifications", error).and_transient();
                push.storage.push_begin(shard).await.map_err(failed)?;
            }
            host.tasks.critical("chat-push", push.clone().run(shard));
        }
        Ok(push)
    }

    /// Stores a subscription. Every message that is sent after it returns is covered. Safe to repeat.
    pub(crate) async fn subscribe(
        &self,
        user: Id,
        token_hash: [u8; 32],
        subscription: &Subscription,
    ) -> Result<Option<Refusal>, ApiError> {
        if let Some(refusal) = self.storage.subscribe(user, token_hash, subscription).await? {
            return Ok(Some(refusal));
        }
        for shard in 0..self.storage.shards() {
            self.storage.push_begin(shard).await?;
            self.wake(shard).await?;
        }
        Ok(None)
    }

    /// The `applicationServerKey` for browsers, in base64url.
    pub(crate) async fn public_key(&self) -> Result<String, StorageError> {
        Ok(self.destinations.vapid().await?.public_key())
    }

    /// The operations on undelivered notifications.
    pub(crate) fn admin(&self) -> Admin<'_> {
        Admin::new(&self.outbox, self.destinations.webhooks())
    }

    fn range_of(&self, shard: u32) -> Range {
        Range::of(self.storage.shards.get(shard).hk_min())
    }

    async fn run(self: Arc<Push>, shard: u32) {
        let (range, mut views) = (self.range_of(shard), self.ownership.subscribe());
        loop {
            let term = views.borrow_and_update().term(range).cloned();
            let Some(term) = term else {
                // `self` keeps the sender.
                drop(views.changed().await);
                continue;
            };
            tokio::select! {
                biased;
                _ = self.host.tasks.stopping() => return,
                () = term.ended() => {}
                Err(error) = self.serve(shard) => {
                    match error {
                        StorageError::Failed(_) => tracing::warn!(shard, %error, "cannot create notifications"),
                        _ => tracing::debug!(shard, %error, "cannot create notifications; retrying"),
                    }
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    async fn serve(&self, shard: u32) -> Result<Infallible, StorageError> {
        let mut subscribed = self.subscribed.subscribe();
        while self.config.webhooks.is_empty() {
            // Read first, so that the cursor of a subscription that is being added is not taken for a leftover.
            let has_cursor = self.storage.push_cursor(shard).await?.is_some();
            if self.storage.has_subscriptions().await? {
                break;
            }
            if has_cursor {
                self.storage.push_end(shard).await?;
            }
            drop(subscribed.changed().await);
        }
        self.delivery.call_once(|| self.outbox.deliver_from(&self.storage.shards));
        let (mut collector, mut commits) = (Collector::new(self, shard).await?, self.storage.changed(shard));
        let mut due_at = Some(self.host.clock.now());
        loop {
            if due_at.is_some_and(|at| at <= self.host.clock.now()) {
                due_at = notifier::step(self, shard).await?.map(|wait| self.host.clock.now() + wait);
            }
            commits.mark_unchanged();
            let step = collector.step().await?;
            if step.has_added {
                due_at = Some(self.host.clock.now());
            }
            if step.has_more {
                continue;
            }
            let wait = due_at.map(|at| at.since(self.host.clock.now()));
            tokio::select! {
                biased;
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                _ = commits.changed() => sleep(BATCH_DELAY).await,
            }
        }
    }
}
