//! The change stream: encodes the events of each commit and reads them back. `hk` is the shard-key hash.

use seawall_store::{ChangesError, Position, ReadError, WriteOutcome};
use serde::{Deserialize, Serialize};

use super::{ChangeStreamError, Committed, READ_TIMEOUT, Storage, StorageError, WRITE_TIMEOUT};
use crate::event::Event;
use crate::id::Id;

pub const TOPIC: &str = "chat";
/// For the kinds of event that 0.2.0 does not know. It skips an unknown topic, but fails on an unknown kind.
pub(super) const LATER_TOPIC: &str = "chat2";
pub(super) const SESSION_TOPIC: &str = "session";
pub(super) const TOKEN_TOPIC: &str = "token";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionMove {
    pub session: String,
    pub gateway: String,
    pub generation: u64,
}

/// A user's tokens were revoked: all earlier ones by a reset, or one by a logout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenReset {
    pub user: Id,
    /// The [hash](super::token_hash) of the only valid token.
    pub token_hash: [u8; 32],
    /// After a logout, the hash of the only token that was revoked. A gateway of an earlier release ignores it, and ends
    /// all of the user's sessions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<[u8; 32]>,
}

impl TokenReset {
    #[must_use]
    pub fn revokes(&self, token_hash: [u8; 32]) -> bool {
        self.only.map_or(token_hash != self.token_hash, |only| token_hash == only)
    }
}

/// An entry of a shard's change stream.
#[derive(Debug, Clone)]
pub enum Change {
    Event(Event),
    /// A session moved; its previous gateway drops it.
    SessionMoved(SessionMove),
    /// Tokens were revoked; every gateway ends the sessions opened with them.
    TokenReset(TokenReset),
}

/// Encodes an event for the store. `key` is the id of its guild, channel or user.
///
/// # Panics
/// Never: serializing an event cannot fail.
#[must_use]
pub fn event(event: &Event, key: Id) -> seawall_store::Event {
    let body = serde_json::to_vec(event).expect("an event serialises");
    let topic = if event.t.is_newer_than_0_2() { LATER_TOPIC } else { TOPIC };
    seawall_store::Event::new(topic, &super::summary::key(event, key), body)
}

pub(super) fn session_move_event(session_move: &SessionMove) -> seawall_store::Event {
    let body = serde_json::to_vec(session_move).expect("three plain fields serialise");
    seawall_store::Event::new(SESSION_TOPIC, session_move.session.as_bytes(), body)
}

pub(crate) fn token_reset_event(reset: &TokenReset) -> seawall_store::Event {
    let body = serde_json::to_vec(reset).expect("plain fields serialise");
    seawall_store::Event::new(TOKEN_TOPIC, &reset.user.0.to_be_bytes(), body)
}

/// Decodes a stored event; `None` for a topic that this build does not know.
///
/// # Errors
/// [`StorageError::Failed`] if the body does not match its topic.
pub fn parse_event(event: &seawall_store::Event) -> Result<Option<Change>, StorageError> {
    let malformed = |e| StorageError::Failed(format!("a malformed event of topic {}: {e}", event.topic));
    match event.topic.as_str() {
        TOPIC | LATER_TOPIC => {
            serde_json::from_slice(&event.body).map(|e| Some(Change::Event(e))).map_err(malformed)
        }
        SESSION_TOPIC => {
            serde_json::from_slice(&event.body).map(|m| Some(Change::SessionMoved(m))).map_err(malformed)
        }
        TOKEN_TOPIC => {
            serde_json::from_slice(&event.body).map(|r| Some(Change::TokenReset(r))).map_err(malformed)
        }
        _ => Ok(None),
    }
}

impl From<ChangesError> for ChangeStreamError {
    fn from(error: ChangesError) -> ChangeStreamError {
        match error {
            ChangesError::TooOld { oldest } => ChangeStreamError::TooOld { oldest },
            ChangesError::Read(error) => ChangeStreamError::Read(error.into()),
        }
    }
}

impl Storage {
    /// The shard's newest position. It also wakes this process's followers, if they have not heard of it yet.
    pub async fn position(&self, shard: u32) -> Result<Position, StorageError> {
        let shard = self.shards.get(shard);
        Ok(shard.timeout(READ_TIMEOUT, shard.poll_newest()).await.unwrap_or(Err(ReadError::Deadline))?)
    }

    /// Saves a named follower's cursor, so that the shard retains changes after `at`, for days if needed.
    /// Advancing the cursor releases earlier changes.
    ///
    /// Safe to retry after an error.
    pub async fn save_cursor(&self, shard: u32, follower: &str, at: Position) -> Result<(), StorageError> {
        let shard = self.shards.get(shard);
        let save = shard.cursor_save(follower, at);
        let written = shard.timeout(WRITE_TIMEOUT, save).await.unwrap_or(WriteOutcome::Unknown);
        Committed::from_written(written).map(|_| ())
    }

    /// At most `max` changes after `from`, in commit order. Continuing from the last position leaves no gaps.
    /// A change that this build does not know has only a position.
    ///
    /// # Errors
    /// [`ChangeStreamError::TooOld`] if some were already deleted.
    pub async fn follow(
        &self,
        shard: u32,
        from: Position,
        max: usize,
    ) -> Result<Vec<(Position, Option<Change>)>, ChangeStreamError> {
        let shard = self.shards.get(shard);
        let read = shard.changes(from, max);
        let events = shard.timeout(READ_TIMEOUT, read).await.map_err(|_| StorageError::Busy)??;
        let parsed = events.iter().map(|(at, event)| Ok((*at, parse_event(event)?)));
        parsed.collect::<Result<_, StorageError>>().map_err(ChangeStreamError::Read)
    }

    /// At most `max` events after `from`, in commit order, skipping other changes; empty only if no event is
    /// left. For filling a gap once. Followers use [`Storage::change_reader`], because their position must advance
    /// past skipped changes too.
    ///
    /// # Errors
    /// [`ChangeStreamError::TooOld`] if some were already deleted.
    pub async fn changes(
        &self,
        shard: u32,
        mut from: Position,
        max: usize,
    ) -> Result<Vec<(Position, Event)>, ChangeStreamError> {
        loop {
            let changes = self.follow(shard, from, max).await?;
            let Some((last, _)) = changes.last() else { return Ok(Vec::new()) };
            from = *last;
            let only_events = |(at, change)| match change {
                Some(Change::Event(event)) => Some((at, event)),
                Some(Change::SessionMoved(_) | Change::TokenReset(_)) | None => None,
            };
            let events = changes.into_iter().filter_map(only_events).collect::<Vec<_>>();
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }
}
