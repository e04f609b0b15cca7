//! A summary of an entry's recipients, with which a replay skips the entries of other sessions.
//!
//! A replay covers everything that the gateway logged since the session's last heartbeat, and little of that is for the
//! session. Topics are stored next to each other, so skipping an entry does not load it from memory.

use std::sync::Arc;

use super::cursor::SessionCursor;
use super::entry::{EntryBody, Recipients, SessionId};
use super::frame::Slot;
use crate::id::Id;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    Guild(Id),
    /// A Bloom filter of the users.
    Users(u64),
    /// Half of the session's id.
    Session(u64),
    /// A change of this user's view.
    View(Id),
    Metadata,
}

impl Topic {
    pub(super) fn of(body: &EntryBody) -> Topic {
        match body {
            EntryBody::Dispatch { to, .. } => match to {
                Recipients::Guild(guild) | Recipients::Channel { guild, .. } => Topic::Guild(*guild),
                Recipients::Users(users) => {
                    Topic::Users(users.iter().fold(0, |bits, user| bits | bit(*user)))
                }
                Recipients::Session(session) => Topic::Session(half(*session)),
            },
            EntryBody::View { user, .. } => Topic::View(*user),
            EntryBody::Checkpoint(_) | EntryBody::SessionEnded { .. } | EntryBody::Progress { .. } => {
                Topic::Metadata
            }
        }
    }

    /// False only if the entry changes neither the cursor's sequence number nor its view.
    pub(super) fn may_affect(self, cursor: &SessionCursor) -> bool {
        match self {
            Topic::Guild(guild) => cursor.view.contains(guild),
            Topic::Users(bits) => bits & bit(cursor.user) != 0,
            Topic::Session(session) => session == half(cursor.session),
            Topic::View(user) => user == cursor.user,
            Topic::Metadata => false,
        }
    }
}

/// Uses Fibonacci hashing, because the low bits of most ids are equal.
fn bit(user: Id) -> u64 {
    1 << (user.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58)
}

fn half(session: SessionId) -> u64 {
    u128::from_be_bytes(session.0) as u64
}

/// A slot with its topic.
#[derive(Debug)]
pub(super) struct TopicSlot {
    pub(super) topic: Topic,
    pub(super) slot: Arc<Slot>,
}

impl From<Arc<Slot>> for TopicSlot {
    fn from(slot: Arc<Slot>) -> TopicSlot {
        TopicSlot { topic: Topic::of(&slot.entry().body), slot }
    }
}
