//! The entries of a gateway's log: everything it dispatches, in dispatch order.
//!
//! Dispatches and view changes are *numbered*: each takes the next log sequence number (LSN), without gaps.
//! The other entries are *metadata* for journal readers. They carry the LSN of the preceding numbered entry
//! and never reach the ring.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use seawall_store::Position;
use serde::de::{self, Deserialize, Deserializer};
use serde::ser::{Serialize, Serializer};

use super::cursor::SessionCursor;
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;

#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub lsn: u64,
    pub body: EntryBody,
}

/// The content of an entry. It holds everything that determines its recipients, so a replay needs no other
/// state.
#[derive(Debug, Clone, PartialEq)]
pub enum EntryBody {
    /// An event to send to sessions.
    Dispatch {
        /// The shard and change stream position, for a durable event.
        origin: Option<(u32, Position)>,
        to: Recipients,
        /// The event name (Discord's `t`).
        t: EventKind,
        /// The user that caused the event.
        author: Option<Id>,
        mentions: Box<[Id]>,
        /// The JSON payload (Discord's `d`).
        d: Bytes,
    },
    /// Changes a user's view of a guild from this entry on.
    View {
        user: Id,
        guild: Id,
        /// The channels hidden from the user, sorted. `None` if the user is no longer a member.
        hidden: Option<Arc<[Id]>>,
    },
    /// Metadata: a session's state at [`SessionCursor::lsn`], from which a replay can start.
    Checkpoint(Box<Checkpoint>),
    /// Metadata: a session has ended and cannot be resumed.
    SessionEnded { session: SessionId },
    /// Metadata: the change stream positions that the preceding entries cover.
    Progress {
        /// One position per shard.
        positions: Box<[Position]>,
    },
}

impl EntryBody {
    /// Whether the entry takes its own LSN.
    #[must_use]
    pub fn is_numbered(&self) -> bool {
        matches!(self, EntryBody::Dispatch { .. } | EntryBody::View { .. })
    }

    /// The size of a dispatch's payload, and 0 for other entries.
    pub(super) fn payload_len(&self) -> usize {
        match self {
            EntryBody::Dispatch { d, .. } => d.len(),
            _ => 0,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recipients {
    /// Every member of a guild.
    Guild(Id),
    /// The members that can view a channel.
    Channel { guild: Id, channel: Id },
    /// All sessions of these users.
    Users(Vec<Id>),
    /// A single session. The sender has already applied intents and permissions, so the dispatch is not
    /// filtered.
    Session(SessionId),
}

impl From<Audience> for Recipients {
    fn from(audience: Audience) -> Recipients {
        match audience {
            Audience::Guild(guild) => Recipients::Guild(guild),
            Audience::Channel { guild, channel } => Recipients::Channel { guild, channel },
            Audience::Users(users) => Recipients::Users(users),
        }
    }
}

/// A session's saved state, from which a replay starts.
#[derive(Debug, Clone, PartialEq)]
pub struct Checkpoint {
    /// SHA-256 of the token that opened the session.
    pub token_hash: [u8; 32],
    /// Incremented each time the session's record is claimed.
    pub generation: u64,
    /// The session's position and view.
    pub cursor: SessionCursor,
}

/// A session id: 32 hexadecimal digits on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub [u8; 16]);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The input is not 32 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a session id")]
pub struct ParseSessionIdError;

impl FromStr for SessionId {
    type Err = ParseSessionIdError;
    fn from_str(text: &str) -> Result<SessionId, ParseSessionIdError> {
        // Accept only the canonical form, so that each id has one spelling.
        let is_hex = text.len() == 32 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        let number = if is_hex { u128::from_str_radix(text, 16).ok() } else { None };
        number.map(|n| SessionId(n.to_be_bytes())).ok_or(ParseSessionIdError)
    }
}

impl Serialize for SessionId {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for SessionId {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<SessionId, D::Error> {
        let text = std::borrow::Cow::<str>::deserialize(d)?;
        text.parse().map_err(de::Error::custom)
    }
}

pub(super) fn dispatch(event: Event, origin: Option<(u32, Position)>) -> EntryBody {
    let Event { t, to, author, mentions, d } = event;
    let d = Bytes::from(String::from(Box::<str>::from(d)));
    EntryBody::Dispatch { origin, to: to.into(), t, author, mentions: mentions.into(), d }
}

/// Builds a dispatch that is not from the change stream and has no author.
pub(super) fn dispatch_to(to: Recipients, t: EventKind, d: impl Into<Bytes>) -> EntryBody {
    EntryBody::Dispatch { origin: None, to, t, author: None, mentions: Box::default(), d: d.into() }
}

/// Builds a dispatch for all sessions of `users`.
pub(super) fn to_users(users: Vec<Id>, t: EventKind, d: impl Into<Bytes>) -> EntryBody {
    dispatch_to(Recipients::Users(users), t, d)
}

pub(super) fn to_session(session: SessionId, t: EventKind, d: impl Into<Bytes>) -> EntryBody {
    dispatch_to(Recipients::Session(session), t, d)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_id_parses_only_in_canonical_form() {
        let id = SessionId([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 0xff]);
        assert_eq!(id.to_string(), "000102030405060708090a0b0c0d0eff");
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in ["", "00", "000102030405060708090A0B0C0D0EFF", "+00102030405060708090a0b0c0d0eff"] {
            assert_eq!(bad.parse::<SessionId>(), Err(ParseSessionIdError), "{bad}");
        }
    }
}
