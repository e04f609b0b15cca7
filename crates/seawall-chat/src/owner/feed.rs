//! A gateway's event feed: durable events from each shard's change stream, ephemeral ones from the owners.
//!
//! Durable events are ordered and complete, and depend on no owner: the feed reads each shard from its last position,
//! and waits for a slow subscriber. It reads only the payloads that the subscriber needs at that moment. The other events
//! follow without them, because the subscriber may need them by the time it reaches them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::try_join_all;
use seawall_cluster::ownership::{RANGES, Range};
use seawall_store::Position;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use super::interest::Filter;
use super::limits::{FEED_CAPACITY, RETRY_DELAY};
use super::{Client, Interest, ephemeral, links};
use crate::event::{Event, Presence};
use crate::id::Id;
use crate::storage::{Change, ChangeStreamError, EncodedChange, SessionMove, Summary, TokenReset, hk_user};

/// Stands for this process among the numbers of members.
const LOCAL: u32 = u32::MAX;

/// Whether a subscriber needs the payload of a change.
type IsNeeded = Box<dyn Fn(Summary<'_>) -> bool + Send + Sync>;

/// An item of an event feed. Per shard, every durable event after the requested position follows in commit order without
/// gaps, interleaved with ephemeral events.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeedItem {
    /// An owner serves these ranges, each given by its index and its term's epoch. It may know none of their presences,
    /// so each gateway reports those of its sessions again.
    Ranges(Vec<(usize, u64)>),
    /// The same for all ranges, from the leader of a release without ranges.
    Owner {
        epoch: u64,
    },
    /// An owner has sent the presences that this version of the gateway's [`Interest`] covers.
    Subscribed {
        #[serde(skip)]
        owner: u32,
        version: u64,
    },
    /// A guild's channels, roles or members have changed. It makes the feed read the change stream before the store
    /// announces the commit, because a client's next request may reach any process. Subscribers never see it.
    GuildChanged(Id),
    /// A change that [`FeedItem::decode`] turns into one of the next four, if it has its payload.
    #[serde(skip)]
    Encoded {
        shard: u32,
        change: EncodedChange,
    },
    Durable {
        shard: u32,
        at: Position,
        event: Event,
    },
    /// Another gateway has taken over a session.
    #[serde(rename = "moved")]
    SessionMoved {
        shard: u32,
        at: Position,
        #[serde(rename = "moved")]
        session_move: SessionMove,
    },
    /// A user's token was reset; earlier tokens are revoked.
    #[serde(rename = "renewed")]
    TokenReset {
        shard: u32,
        at: Position,
        /// The user and the valid token's hash.
        #[serde(rename = "renewed")]
        reset: TokenReset,
    },
    /// A commit without an event, or with one that this build does not know. It only advances the position.
    #[serde(rename = "passed")]
    Progress {
        shard: u32,
        at: Position,
    },
    /// The requested changes are past retention and were deleted. The subscriber must discard its state for
    /// this shard; the feed continues after `resume_at`.
    #[serde(rename = "missed")]
    Gap {
        shard: u32,
        /// The position after which the feed continues.
        #[serde(rename = "now")]
        resume_at: Position,
    },
    /// An event that is not stored (typing).
    Ephemeral(Event),
    Presence(Presence),
}

impl FeedItem {
    /// The shard and position that a subscriber has reached after this item.
    #[must_use]
    pub fn position(&self) -> Option<(u32, Position)> {
        match self {
            FeedItem::Encoded { shard, change } => Some((*shard, change.position())),
            FeedItem::Durable { shard, at, .. }
            | FeedItem::SessionMoved { shard, at, .. }
            | FeedItem::TokenReset { shard, at, .. }
            | FeedItem::Progress { shard, at }
            | FeedItem::Gap { shard, resume_at: at } => Some((*shard, *at)),
            FeedItem::Ranges(_)
            | FeedItem::Owner { .. }
            | FeedItem::Subscribed { .. }
            | FeedItem::GuildChanged(_)
            | FeedItem::Ephemeral(_)
            | FeedItem::Presence(_) => None,
        }
    }

    /// Decodes [`FeedItem::Encoded`], and returns any other item unchanged.
    #[must_use]
    pub fn decode(self) -> FeedItem {
        let FeedItem::Encoded { shard, change } = self else { return self };
        let at = change.position();
        let log =
            |error: &_| tracing::error!(shard, at = at.0, %error, "cannot decode a change; skipping it");
        match change.decode().inspect_err(log) {
            Ok(Some(Change::Event(event))) => FeedItem::Durable { shard, at, event },
            Ok(Some(Change::SessionMoved(session_move))) => {
                FeedItem::SessionMoved { shard, at, session_move }
            }
            Ok(Some(Change::TokenReset(reset))) => FeedItem::TokenReset { shard, at, reset },
            Ok(None) | Err(_) => FeedItem::Progress { shard, at },
        }
    }
}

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
        let (mut changed, mut reader) = (storage.changed(shard), storage.change_reader(shard));
        loop {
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
            if from >= newest {
                tokio::select! {
                    biased;
                    result = changed.changed() => result.map_err(|_| SubscriberGone)?,
                    () = self.0.polls_due[shard as usize].notified() => drop(storage.position(shard).await),
                }
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct SubscriberGone;

/// Adds items to a subscription in the name of one process.
pub(super) struct FeedSender {
    source: u32,
    items: mpsc::Sender<(u32, FeedItem)>,
}

impl FeedSender {
    pub(super) fn on_behalf_of(&self, member: u32) -> FeedSender {
        FeedSender { source: member, items: self.items.clone() }
    }

    pub(super) async fn send(&self, item: FeedItem) -> Result<(), SubscriberGone> {
        self.items.send((self.source, item)).await.map_err(|_| SubscriberGone)
    }

    pub(super) fn send_if_room(&self, item: FeedItem) {
        drop(self.items.try_send((self.source, item)));
    }

    pub(super) async fn closed(&self) {
        self.items.closed().await;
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
