//! What the feed delivers to a subscriber.
//!
//! Log targets are explicit because users' filters and JSON logs name them.

use seawall_store::Position;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::event::{Event, Presence};
use crate::id::Id;
use crate::storage::{Change, EncodedChange, SessionMove, TokenReset};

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
    /// An owner has sent the presences that this version of the gateway's `Interest` covers.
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
        let log = |error: &_| {
            tracing::error!(
                target: "seawall_chat::owner::feed",
                shard,
                at = at.0,
                %error,
                "cannot decode a change; skipping it"
            );
        };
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

#[derive(Debug, PartialEq, Eq)]
pub(super) struct SubscriberGone;

/// Adds items to a subscription in the name of one process.
pub(super) struct FeedSender {
    pub(super) source: u32,
    pub(super) items: mpsc::Sender<(u32, FeedItem)>,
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
