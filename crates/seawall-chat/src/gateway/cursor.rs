//! A session's cursor over the gateway's log: filters entries and assigns sequence numbers.
//!
//! ## The same code runs live and in replay
//!
//! A client resumes with the last sequence number it received. The replay, possibly in another process, must
//! give every later entry the number it had originally. Sequence numbers are therefore computed, not stored:
//! a step depends only on the entry and the cursor, so the same entries from the same checkpoint yield the
//! same numbers. A session's view also changes only through entries ([`EntryBody::View`]), never through a
//! lookup.

use std::sync::Arc;

use bytes::Bytes;
use seawall_store::Position;
use serde::Deserialize;

use super::entry::{Entry, EntryBody, Recipients, SessionId};
use super::view::View;
use crate::event::{EventKind, intents};
use crate::id::Id;

/// A session's position in the log, with everything needed to filter entries.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionCursor {
    pub session: SessionId,
    pub user: Id,
    pub intents: u64,
    /// The subset of guilds that the session receives.
    pub client_shard: ClientShard,
    /// The last sequence number assigned (Discord's `s`).
    pub seq: u64,
    /// The last entry processed.
    pub lsn: u64,
    /// The guilds and channels visible to the session.
    pub view: View,
    /// For an adopted session: per storage shard, the position up to which it already has the durable events.
    pub skip: Option<Arc<[Position]>>,
}

/// IDENTIFY's `shard`: one of `count` equal subsets of a client's guilds. Unrelated to storage shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientShard {
    id: u32,
    count: u32,
}

impl ClientShard {
    /// An unsharded client, which receives all guilds.
    pub const ALL: ClientShard = ClientShard { id: 0, count: 1 };

    /// Returns shard `id` of `count`, or `None` if `id` is out of range.
    #[must_use]
    pub fn new(id: u32, count: u32) -> Option<ClientShard> {
        (id < count).then_some(ClientShard { id, count })
    }

    /// Returns `[shard_id, num_shards]`, as in IDENTIFY.
    #[must_use]
    pub fn to_array(self) -> [u32; 2] {
        [self.id, self.count]
    }

    #[must_use]
    pub fn contains(self, guild: Id) -> bool {
        self.count == 1 || (guild.0 >> 22) % u64::from(self.count) == u64::from(self.id)
    }

    /// Whether this is shard 0, which receives direct messages.
    #[must_use]
    pub fn is_first(self) -> bool {
        self.id == 0
    }
}

/// How a dispatch is delivered to one session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    pub seq: u64,
    /// Whether the session may see message content.
    pub with_content: bool,
}

impl SessionCursor {
    /// Advances by one entry. An entry at or before [`SessionCursor::lsn`] is ignored.
    pub fn step(&mut self, entry: &Entry) -> Option<Delivery> {
        if entry.lsn <= self.lsn {
            return None;
        }
        match &entry.body {
            EntryBody::View { user, guild, hidden } if self.tracks_view(*user, *guild) => {
                self.lsn = entry.lsn;
                self.view = self.view.with(*guild, hidden.as_ref());
                None
            }
            body => {
                self.lsn = entry.lsn;
                let with_content = self.filter(body)?;
                self.seq += 1;
                Some(Delivery { seq: self.seq, with_content })
            }
        }
    }

    /// Whether the entry would change the session's sequence number or view. Other entries need no step;
    /// [`SessionCursor::skip_to`] moves past them.
    #[cfg(test)]
    pub(super) fn is_affected_by(&self, entry: &Entry) -> bool {
        entry.lsn > self.lsn
            && match &entry.body {
                EntryBody::View { user, guild, .. } => self.tracks_view(*user, *guild),
                body => self.filter(body).is_some(),
            }
    }

    /// Advances to `lsn`. No skipped entry may change the session's sequence number or view.
    pub fn skip_to(&mut self, lsn: u64) {
        self.lsn = self.lsn.max(lsn);
    }

    fn tracks_view(&self, user: Id, guild: Id) -> bool {
        user == self.user && self.client_shard.contains(guild)
    }

    /// Returns `None` if the session does not receive the entry, otherwise whether it may see message
    /// content.
    fn filter(&self, body: &EntryBody) -> Option<bool> {
        let EntryBody::Dispatch { origin, to, t, author, mentions, d } = body else { return None };
        if origin.is_some_and(|(shard, at)| self.already_received(shard, at)) {
            return None;
        }
        match to {
            Recipients::Guild(guild) => {
                // A user's own member update needs no intent.
                let has_intent = self.has_guild_intent(*t)
                    || *t == EventKind::MemberUpdate && mentions.contains(&self.user);
                (has_intent && self.client_shard.contains(*guild) && self.view.contains(*guild))
                    .then_some(())?;
            }
            Recipients::Channel { guild, channel } => {
                let is_visible = self.client_shard.contains(*guild) && self.view.can_view(*guild, *channel);
                (self.has_guild_intent(*t) && is_visible).then_some(())?;
            }
            Recipients::Users(users) => {
                let is_recipient = users.contains(&self.user)
                    && self.has_direct_intent(*t)
                    && self.is_for_client_shard(*t, d);
                return is_recipient.then_some(true);
            }
            Recipients::Session(session) => return (*session == self.session).then_some(true),
        }
        let with_content = !has_content(*t)
            || self.intents & intents::MESSAGE_CONTENT != 0
            || *author == Some(self.user)
            || mentions.contains(&self.user);
        Some(with_content)
    }

    fn already_received(&self, shard: u32, at: Position) -> bool {
        let Some(skip) = &self.skip else { return false };
        usize::try_from(shard).ok().and_then(|shard| skip.get(shard)).is_some_and(|position| at <= *position)
    }

    fn has_guild_intent(&self, t: EventKind) -> bool {
        t.intents().is_none_or(|(guild, _)| self.intents & guild != 0)
    }

    /// An event without a direct-message intent uses its guild intent. For example, GUILD_DELETE for a
    /// removed member and CHANNEL_CREATE for a direct message need GUILDS although they are addressed to
    /// users.
    fn has_direct_intent(&self, t: EventKind) -> bool {
        t.intents().is_none_or(|(guild, direct)| self.intents & if direct == 0 { guild } else { direct } != 0)
    }

    /// Whether an event addressed to the user belongs to this client shard: the guild's shard, or shard 0 if
    /// it has no guild. Rare enough to justify parsing the payload.
    fn is_for_client_shard(&self, t: EventKind, d: &Bytes) -> bool {
        self.client_shard == ClientShard::ALL
            || match guild_of(t, d) {
                Some(guild) => self.client_shard.contains(guild),
                None => self.client_shard.is_first(),
            }
    }
}

/// Whether events of this kind carry message content.
#[must_use]
pub fn has_content(t: EventKind) -> bool {
    matches!(t, EventKind::MessageCreate | EventKind::MessageUpdate)
}

#[derive(Deserialize)]
struct GuildIds {
    #[serde(default)]
    id: Option<Id>,
    #[serde(default)]
    guild_id: Option<Id>,
}

fn guild_of(t: EventKind, d: &Bytes) -> Option<Id> {
    let ids: GuildIds = serde_json::from_slice(d).ok()?;
    match t {
        EventKind::GuildCreate | EventKind::GuildUpdate | EventKind::GuildDelete => ids.id,
        _ => ids.guild_id,
    }
}

#[cfg(test)]
mod tests;
