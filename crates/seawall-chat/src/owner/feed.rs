//! A gateway's event feed: durable events from each shard's change stream, ephemeral ones from the owners.
//!
//! Durable events are ordered and complete, and depend on no owner: the feed reads each shard from its last position,
//! and waits for a slow subscriber. It reads only the payloads that the subscriber needs at that moment. The other events
//! follow without them, because the subscriber may need them by the time it reaches them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_cluster::ownership::{RANGES, Range};
use seawall_store::Position;
use tokio::sync::{mpsc, watch};

use super::feed_item::{FeedItem, FeedSender, SubscriberGone};
use super::freshness::Backlog;
use super::interest::Filter;
use super::limits::{FEED_CAPACITY, RETRY_DELAY};
use super::{Client, Interest, ephemeral, links};
use crate::storage::{ChangeStreamError, Summary, hk_user};

/// Stands for this process among the numbers of members.
const LOCAL: u32 = u32::MAX;
/// How often an idle stream is confirmed, which takes no query. Responses are marked stale after 3 s without that.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

/// Whether a subscriber needs the payload of a change.
type IsNeeded = Box<dyn Fn(Summary<'_>) -> bool + Send + Sync>;

impl Client {
    /// Subscribes to all events, after position `from[i]` in shard i. The presences of `gateway` expire once it
    /// unsubscribes.
    #[must_use]
    pub fn subscribe(&self, gateway: String, from: Vec<Position>) -> Subscription {
        self.subscribe_to(Arc::new(Interest::everything()), Box::new(|_| true), gateway, from)
    }

    /// Like [`Client::subscribe`], but other processes send only the ephemeral events that `interest` covers, and
    /// changes that are not needed may lack their payload. Read it with [`Subscription::next_encoded`].
    #[must_use]
    pub fn subscribe_to(
        &self,
        interest: Arc<Interest>,
        is_needed: IsNeeded,
        gateway: String,
        from: Vec<Position>,
    ) -> Subscription {
        let ((sender, subscription), client) = (Subscription::channel(), self.clone());
        self.0.tasks.critical("chat-events", async move {
            let start = |shard: u32| from.get(shard as usize).copied().unwrap_or_default();
            let shards = (0..client.0.storage.shards())
                .map(|shard| client.follow(shard, start(shard), &is_needed, &sender));
            let (_unchanging, filter) = watch::channel(Filter::ALL);
            tokio::select! {
                biased;
                _ = ephemeral::serve(&client, &gateway, filter, &sender) => {}
                _ = try_join_all(shards) => {}
                () = links::keep_linked(&client, &gateway, &interest, &sender) => {}
                _ = client.0.storage.shards.until_outdated() => {}
            }
        });
        subscription
    }

    /// Sends a shard's changes. Many commits have no event (session records, for example), but their position is sent
    /// too, because the subscriber may be waiting for it.
    async fn follow(
        &self,
        shard: u32,
        mut from: Position,
        is_needed: &IsNeeded,
        sender: &FeedSender,
    ) -> Result<(), SubscriberGone> {
        let (storage, silence) = (&self.0.storage, &self.0.silences[shard as usize]);
        let mut changed = storage.changed(shard);
        let mut reader = storage.change_reader(shard).with_prefetch();
        let mut backlog = Backlog::default();
        loop {
            let as_of = storage.shards.get(shard).last_polled_at();
            let newest = *changed.borrow_and_update();
            silence.begin();
            let (changes, through) = match reader.read(from, is_needed).await {
                Ok(page) => page,
                Err(ChangeStreamError::TooOld { oldest }) => {
                    tracing::warn!(
                        shard,
                        from = from.0,
                        oldest = oldest.0,
                        "missed changes that are past retention"
                    );
                    sender.send(FeedItem::Gap { shard, resume_at: oldest }).await?;
                    from = oldest;
                    continue;
                }
                Err(ChangeStreamError::Read(error)) => {
                    tracing::debug!(shard, %error, "cannot read the change stream; retrying");
                    tokio::time::sleep(RETRY_DELAY * 10).await;
                    continue;
                }
            };
            silence.end();
            for change in changes {
                from = change.position();
                sender.send(FeedItem::Encoded { shard, change }).await?;
            }
            if from < through {
                sender.send(FeedItem::Progress { shard, at: through }).await?;
                from = through;
            }
            if let Some(as_of) = backlog.record_read(from, newest, as_of) {
                silence.confirm(as_of);
            }
            if from >= newest {
                self.wait_for_commit(shard, &mut changed).await?;
            }
        }
    }

    /// Waits at the end of a shard's stream, and keeps confirming that it is the end.
    async fn wait_for_commit(
        &self,
        shard: u32,
        changed: &mut watch::Receiver<Position>,
    ) -> Result<(), SubscriberGone> {
        let storage = &self.0.storage;
        loop {
            // In this order: a poll reports its position before its time.
            let as_of = storage.shards.get(shard).last_polled_at();
            if !changed.has_changed().map_err(|_| SubscriberGone)? {
                self.0.silences[shard as usize].confirm(as_of);
            }

            tokio::select! {
                biased;
                result = changed.changed() => return result.map_err(|_| SubscriberGone),
                () = self.0.polls_due[shard as usize].notified() => break,
                () = seawall_net::tick::next(CONFIRM_INTERVAL) => {}
            }
        }
        drop(storage.position(shard).await);
        Ok(())
    }
}

/// A feed. It never ends, whatever happens to the owners.
pub struct Subscription {
    items: mpsc::Receiver<(u32, FeedItem)>,
    /// For each range, the newest term announced and its owner. What an earlier owner still sends is outdated.
    terms: Vec<(u64, u32)>,
}

impl Subscription {
    pub(super) fn channel() -> (FeedSender, Subscription) {
        let (sender, items) = mpsc::channel(FEED_CAPACITY);
        (FeedSender { source: LOCAL, items: sender }, Subscription { items, terms: vec![(0, LOCAL); RANGES] })
    }

    /// Returns the next item, decoded. Cancel safe.
    pub async fn next(&mut self) -> FeedItem {
        self.next_encoded().await.decode()
    }

    /// Returns the next item, which may be [`FeedItem::Encoded`]. Cancel safe.
    pub async fn next_encoded(&mut self) -> FeedItem {
        loop {
            // The feed task ends only with its runtime or its shard set.
            let Some((source, mut item)) = self.items.recv().await else {
                return std::future::pending().await;
            };
            match &mut item {
                FeedItem::Owner { .. } => self.terms.fill((0, source)),
                FeedItem::Ranges(ranges) => ranges.retain(|(range, epoch)| {
                    let known = self.terms.get_mut(*range).filter(|known| known.0 <= *epoch);
                    known.map(|known| *known = (*epoch, source)).is_some()
                }),
                FeedItem::Subscribed { owner, .. } => *owner = source,
                FeedItem::Presence(p) if self.terms[Range::of(hk_user(p.user)).index()].1 != source => {
                    continue;
                }
                _ => {}
            }
            return item;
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
