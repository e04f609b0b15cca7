//! An owner's side of typing and presence, which are not stored: it sends them to the gateways whose filters cover them.
//!
//! Typing is sent only while the subscriber has room. Presences are read by version, so a slow subscriber gets each
//! changed user once, with the current value.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_cluster::ownership::{RANGES, Range, Term, View};
use seawall_net::tick;
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::timeout;

use super::feed_item::{FeedSender, SubscriberGone};
use super::interest::Filter;
use super::limits::{CHANGES_MAX, EPHEMERALS_MAX, PRESENCE_INTERVAL};
use super::presences::Presences;
use super::{Client, FeedItem};
use crate::event::Presence;
use crate::storage::hk_user;

/// How often lost gateways are looked for while no presence changes.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// The ephemeral state of this process's ranges.
pub(super) struct Publisher {
    events: broadcast::Sender<Arc<FeedItem>>,
    presences: Mutex<Presences>,
    /// Notified when a gateway has reported a presence.
    pub(super) presence_reported: Notify,
    /// Signals that presences have changed.
    presences_changed: watch::Sender<()>,
    /// The filters of other processes' gateways.
    filters: Mutex<HashMap<String, watch::Sender<Filter>>>,
}

impl Publisher {
    pub(super) fn new() -> Publisher {
        let (presences, presences_changed, filters) = Default::default();
        Publisher {
            events: broadcast::Sender::new(EPHEMERALS_MAX),
            presences,
            presence_reported: Notify::new(),
            presences_changed,
            filters,
        }
    }

    /// Takes [`FeedItem::Ephemeral`] or [`FeedItem::GuildChanged`].
    pub(super) fn publish(&self, item: FeedItem) {
        // Having no subscribers is not an error.
        drop(self.events.send(Arc::new(item)));
    }

    pub(super) fn presences(&self) -> MutexGuard<'_, Presences> {
        self.presences.lock()
    }

    /// Forgets the presences in the ranges of `terms`.
    pub(super) fn forget(&self, terms: &[Arc<Term>]) {
        let mut is_listed = [false; RANGES];
        terms.iter().for_each(|term| is_listed[term.range().index()] = true);
        self.presences().forget(|user| is_listed[Range::of(hk_user(user)).index()]);
    }

    /// Starts a gateway with an empty filter. That ends its earlier feed, if any.
    pub(super) fn register(&self, gateway: &str) -> watch::Receiver<Filter> {
        let (sender, receiver) = watch::channel(Filter::NONE);
        let mut filters = self.filters.lock();
        filters.retain(|_, filter| !filter.is_closed());
        filters.insert(gateway.to_owned(), sender);
        receiver
    }

    /// Returns false if the gateway has no feed.
    pub(super) fn set_filter(&self, gateway: &str, filter: Filter) -> bool {
        let filters = self.filters.lock();
        let Some(sender) = filters.get(gateway).filter(|sender| !sender.is_closed()) else { return false };
        // A request from before the gateway reconnected may arrive late.
        if filter.version > sender.borrow().version {
            sender.send_replace(filter);
        }
        true
    }
}

/// Publishes changed presences and updates the gauge of actors, for as long as the shard set is in use.
pub(super) async fn keep_publishing(client: Client) {
    let shared = &client.0;
    while shared.terms.strong_count() > 0 {
        let has_changes = shared.publisher.presences().has_unpublished();
        let reported = shared.publisher.presence_reported.notified();
        if has_changes || timeout(tick::until_next(IDLE_INTERVAL), reported).await.is_ok() {
            tick::next(PRESENCE_INTERVAL / 2).await;
        }

        if shared.publisher.presences().tick(shared.clock.now()).is_some() {
            shared.publisher.presences_changed.send_replace(());
        }
        shared.metrics.actors.set(shared.actor_count.load(Ordering::Relaxed) as i64);
    }
}

/// Starts the expiry of a gateway's presences when its feed ends.
struct SubscriptionGuard<'a>(&'a Client, &'a str);

impl Drop for SubscriptionGuard<'_> {
    fn drop(&mut self) {
        self.0.0.publisher.presences().gateway_unsubscribed(self.1, self.0.0.clock.now());
    }
}

/// Sends a gateway what its filter covers, until it is gone.
pub(super) async fn serve(
    client: &Client,
    gateway: &str,
    mut filters: watch::Receiver<Filter>,
    sender: &FeedSender,
) -> Result<(), SubscriberGone> {
    let publisher = &client.0.publisher;
    let (mut events, mut changed) = (publisher.events.subscribe(), publisher.presences_changed.subscribe());
    publisher.presences().gateway_subscribed(gateway);
    let _guard = SubscriptionGuard(client, gateway);
    let (mut view, mut announced) = (client.0.ownership.subscribe(), vec![0; RANGES]);
    let (mut filter, mut version) = (Filter::NONE, 0);
    loop {
        let newest = filters.borrow_and_update().clone();
        let earlier = std::mem::replace(&mut filter, newest);
        let is_new_filter = earlier.version != filter.version;
        let (mut presences, page) = {
            let state = publisher.presences();
            let differs = |user| earlier.covers(user) != filter.covers(user);
            let affected = if is_new_filter { state.matching(differs) } else { Vec::new() };
            (affected, state.since(version, CHANGES_MAX))
        };
        // The gateway will not hear when these users leave, so it must not remember them.
        for presence in presences.iter_mut().filter(|presence| !filter.covers(presence.user)) {
            *presence =
                Presence { user: presence.user, status: "offline".to_owned(), activities: Vec::new() };
        }
        if page.len() == CHANGES_MAX {
            changed.mark_changed();
        }
        version = page.last().map_or(version, |(last, _)| *last);
        presences.extend(page.into_iter().map(|(_, presence)| presence).filter(|p| filter.covers(p.user)));
        // After reading the presences, so that none precedes the announcement of its range.
        let gained = gained_ranges(&view.borrow_and_update(), &mut announced);
        if !gained.is_empty() {
            sender.send(FeedItem::Ranges(gained)).await?;
        }
        for presence in presences {
            sender.send(FeedItem::Presence(presence)).await?;
        }
        if is_new_filter {
            sender.send(FeedItem::Subscribed { owner: 0, version: filter.version }).await?;
        }
        loop {
            tokio::select! {
                biased;
                result = filters.changed() => break result.map_err(|_| SubscriberGone)?,
                _ = changed.changed() => break,
                _ = view.changed() => break,
                () = sender.closed() => return Err(SubscriberGone),
                item = events.recv() => {
                    if let Some(item) = item.ok().filter(|item| filter.covers_item(item)) {
                        sender.send_if_room(FeedItem::clone(&item));
                    }
                }
            }
        }
    }
}

/// The ranges and epochs of the terms that are not in `announced`, which is updated.
fn gained_ranges(view: &View, announced: &mut [u64]) -> Vec<(usize, u64)> {
    let terms = view.terms().map(|term| (term.range().index(), term.epoch().0));
    terms.filter(|(range, epoch)| std::mem::replace(&mut announced[*range], *epoch) != *epoch).collect()
}
