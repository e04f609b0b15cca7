//! The event feed of one subscriber: durable events from the store's change stream, ephemeral ones from
//! memory.
//!
//! Durable events are ordered and complete: the feed reads each shard from its last position and waits for a
//! slow subscriber. Ephemeral events (typing) are sent only while the channel has capacity. Presences are
//! read by version, so a subscriber gets each changed user once, with the current value.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use seawall_store::Position;
use tokio::sync::{broadcast, mpsc, watch};

use super::FeedItem;
use super::limits::{CHANGES_MAX, RETRY_DELAY};
use super::term::OwnershipTerm;
use crate::storage::{Change, ChangeStreamError};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct SubscriberGone;

/// One subscriber's feed during one ownership term.
pub(super) struct EventFeed<'a> {
    term: Arc<OwnershipTerm>,
    gateway: String,
    sender: mpsc::Sender<FeedItem>,
    /// The position reached in each shard.
    from: &'a mut Vec<Position>,
    ephemerals: broadcast::Receiver<crate::event::Event>,
    presences: watch::Receiver<u64>,
    /// The version of the last presence sent.
    version: u64,
}

/// Starts the expiry of a gateway's presences when its feed ends.
struct SubscriptionGuard<'a>(&'a OwnershipTerm, &'a str);

impl Drop for SubscriptionGuard<'_> {
    fn drop(&mut self) {
        self.0.presences().gateway_unsubscribed(self.1, self.0.clock.now());
    }
}

impl<'a> EventFeed<'a> {
    /// Creates a feed that starts after the positions in `from`.
    pub(super) fn new(
        term: &Arc<OwnershipTerm>,
        gateway: String,
        sender: mpsc::Sender<FeedItem>,
        from: &'a mut Vec<Position>,
    ) -> EventFeed<'a> {
        from.resize(term.storage.shards() as usize, Position(0));
        EventFeed {
            term: term.clone(),
            gateway,
            sender,
            from,
            ephemerals: term.ephemerals.subscribe(),
            presences: term.presence_version.subscribe(),
            version: 0,
        }
    }

    /// Runs until the term ends.
    pub(super) async fn run(mut self) -> Result<(), SubscriberGone> {
        let (term, gateway) = (self.term.clone(), self.gateway.clone());
        term.presences().gateway_subscribed(&gateway);
        let _guard = SubscriptionGuard(&term, &gateway);
        self.send(FeedItem::Owner { epoch: term.epoch().0 }).await?;
        let shards = 0..term.storage.shards();
        let mut changed = shards.map(|shard| term.storage.changed(shard)).collect::<Vec<_>>();
        let mut poll_all = true;
        loop {
            for (shard, changed) in changed.iter_mut().enumerate() {
                if poll_all || changed.has_changed().unwrap_or(true) {
                    let newest = *changed.borrow_and_update();
                    self.send_durable(shard, newest).await?;
                }
            }
            self.send_ephemeral()?;
            let is_behind = self.send_presences()?;
            poll_all = tokio::select! {
                // Waking has marked the changed shard as seen, so poll all of them.
                () = any(&mut changed) => true,
                event = self.ephemerals.recv() => {
                    if let Ok(event) = event {
                        self.try_send(FeedItem::Ephemeral(event))?;
                    }
                    false
                }
                _ = self.presences.changed() => false,
                // The subscriber has made room for more presences.
                _ = self.sender.reserve(), if is_behind => false,
                () = term.lost() => return Ok(()),
                () = self.sender.closed() => return Err(SubscriberGone),
            };
        }
    }

    /// Sends a shard's pending changes, at least up to `newest`. Most commits have no event (session records,
    /// for example), but their position is sent too, because a subscriber may be waiting for it.
    async fn send_durable(&mut self, shard: usize, newest: Position) -> Result<(), SubscriberGone> {
        let index = u32::try_from(shard).unwrap_or(u32::MAX);
        while !self.term.is_lost() {
            match self.term.storage.follow(index, self.from[shard], CHANGES_MAX).await {
                Ok(changes) => {
                    let is_empty = changes.is_empty();
                    let is_partial = changes.len() < CHANGES_MAX;
                    for (at, change) in changes {
                        let item = match change {
                            Some(Change::Event(event)) => FeedItem::Durable { shard: index, at, event },
                            Some(Change::SessionMoved(session_move)) => {
                                FeedItem::SessionMoved { shard: index, at, session_move }
                            }
                            Some(Change::TokenReset(reset)) => {
                                FeedItem::TokenReset { shard: index, at, reset }
                            }
                            None => FeedItem::Progress { shard: index, at },
                        };
                        self.send(item).await?;
                        self.from[shard] = at;
                    }
                    let is_behind = self.from[shard] < newest;
                    // Only after an empty read: large events can fill a read before it reaches `CHANGES_MAX`.
                    if is_empty && is_behind {
                        self.send(FeedItem::Progress { shard: index, at: newest }).await?;
                        self.from[shard] = newest;
                    }
                    if is_empty || is_partial && !is_behind {
                        return Ok(());
                    }
                }
                Err(ChangeStreamError::TooOld { oldest }) => {
                    let from = self.from[shard].0;
                    tracing::warn!(
                        shard,
                        from,
                        oldest = oldest.0,
                        gateway = self.gateway,
                        "subscriber missed changes that are past retention"
                    );
                    self.send(FeedItem::Gap { shard: index, resume_at: oldest }).await?;
                    self.from[shard] = oldest;
                }
                Err(ChangeStreamError::Read(error)) => {
                    tracing::debug!(shard, %error, "cannot read the change stream; retrying");
                    tokio::time::sleep(RETRY_DELAY * 10).await;
                }
            }
        }
        Ok(())
    }

    /// Sends as many ephemeral events as fit. A lagging subscriber loses the oldest.
    fn send_ephemeral(&mut self) -> Result<(), SubscriberGone> {
        while self.sender.capacity() > 0 {
            match self.ephemerals.try_recv() {
                Ok(event) => self.try_send(FeedItem::Ephemeral(event))?,
                Err(broadcast::error::TryRecvError::Lagged(_)) => {}
                Err(_) => return Ok(()),
            }
        }
        Ok(())
    }

    /// Sends as many presences as fit. Returns true if more are pending.
    fn send_presences(&mut self) -> Result<bool, SubscriberGone> {
        self.presences.borrow_and_update();
        let capacity = self.sender.capacity();
        let changed = self.term.presences().since(self.version, capacity + 1);
        let is_behind = changed.len() > capacity;
        for (version, presence) in changed.into_iter().take(capacity) {
            self.try_send(FeedItem::Presence(presence))?;
            self.version = version;
        }
        Ok(is_behind)
    }

    async fn send(&self, item: FeedItem) -> Result<(), SubscriberGone> {
        self.sender.send(item).await.map_err(|_| SubscriberGone)
    }

    fn try_send(&self, item: FeedItem) -> Result<(), SubscriberGone> {
        match self.sender.try_send(item) {
            Err(mpsc::error::TrySendError::Closed(_)) => Err(SubscriberGone),
            Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => Ok(()),
        }
    }
}

pub(crate) async fn any(changed: &mut [watch::Receiver<Position>]) {
    let mut waits = changed.iter_mut().map(|receiver| Box::pin(receiver.changed())).collect::<Vec<_>>();
    let all = poll_fn(|cx| {
        let is_any = waits.iter_mut().any(|wait| wait.as_mut().poll(cx).is_ready());
        if is_any { Poll::Ready(()) } else { Poll::Pending }
    });
    pin!(all).await;
}
