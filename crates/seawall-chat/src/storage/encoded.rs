//! Changes whose audience can be read without decoding them, so that a follower pays little for those it skips.
//!
//! An event's key is a list of 8-byte ids:
//!
//! | audience | key |
//! |---|---|
//! | a channel of a guild | guild, channel |
//! | users | the DM or user, 0, each user |
//! | a guild, or any in an earlier release | the guild, DM or user |

use seawall_store::Position;

use super::{Change, ChangeStreamError, Storage, StorageError, TOPIC, parse_event};
use crate::event::{Audience, Event};
use crate::id::Id;

pub(super) fn key(event: &Event, subject: Id) -> Vec<u8> {
    let ids = match &event.to {
        Audience::Guild(_) => vec![subject],
        Audience::Channel { guild, channel } => vec![*guild, *channel],
        Audience::Users(users) => [&[subject, Id(0)], users.as_slice()].concat(),
    };
    ids.iter().flat_map(|id| id.0.to_be_bytes()).collect()
}

/// An entry of a shard's change stream, as stored.
#[derive(Debug, Clone)]
pub struct EncodedChange(seawall_store::Event);

impl EncodedChange {
    /// See [`parse_event`].
    pub fn decode(&self) -> Result<Option<Change>, StorageError> {
        parse_event(&self.0)
    }

    /// The audience of an event for a channel or for users. `None` if only decoding can tell.
    #[must_use]
    pub fn audience(&self) -> Option<Audience> {
        let mut ids = self.ids();
        match (ids.next()?, ids.next()?) {
            (_, Id(0)) => Some(Audience::Users(ids.collect())),
            (guild, channel) => Some(Audience::Channel { guild, channel }),
        }
    }

    /// The channel or DM of an event, or the user of a profile update. `None` if only decoding can tell.
    #[must_use]
    pub fn channel(&self) -> Option<Id> {
        let mut ids = self.ids();
        let (subject, channel) = (ids.next()?, ids.next()?);
        Some(if channel == Id(0) { subject } else { channel })
    }

    fn ids(&self) -> impl Iterator<Item = Id> {
        let key = if self.0.topic == TOPIC { self.0.key.as_slice() } else { &[] };
        key.as_chunks().0.iter().map(|id| Id(u64::from_be_bytes(*id)))
    }
}

impl Storage {
    /// Like [`Storage::follow`], without decoding.
    pub async fn follow_encoded(
        &self,
        shard: u32,
        from: Position,
        max: usize,
    ) -> Result<Vec<(Position, EncodedChange)>, ChangeStreamError> {
        let changes = self.read_changes(shard, from, max).await?;
        Ok(changes.into_iter().map(|(at, event)| (at, EncodedChange(event))).collect())
    }
}
