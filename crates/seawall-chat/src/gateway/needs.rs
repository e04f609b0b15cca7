//! Decides which committed events this gateway needs.
//!
//! The feed asks ahead of the sequencer, to leave the other payloads in the database. The sequencer asks again in stream
//! order, and only that answer counts. If a user has connected or joined a guild in between, it reads what is missing
//! before it goes on.

use std::sync::Arc;

use super::env::Env;
use super::log::{Log, LogState};
use super::replica::Replica;
use crate::event::Audience;
use crate::owner::FeedItem;
use crate::storage::{ChangeStreamError, StorageError, Summary};

pub(super) struct Needs {
    pub(super) env: Arc<Env>,
    pub(super) log: Arc<Log>,
    pub(super) replica: Arc<Replica>,
}

impl Needs {
    /// Whether a change could affect a cached guild or a local session.
    pub(super) fn include(&self, log_state: &LogState, change: Summary<'_>) -> bool {
        let index = &log_state.index;
        if let Some(session) = change.moved_session() {
            return session.parse().is_ok_and(|id| index.sessions.contains_key(&id));
        }
        match change.audience() {
            Some(Audience::Guild(guild) | Audience::Channel { guild, .. }) => {
                self.replica.contains(guild) || change.may_add_member(|user| index.has_user(user))
            }
            Some(Audience::Users(users)) => users.into_iter().any(|user| index.has_user(user)),
            None => !change.is_import(),
        }
    }

    /// Whether an item is needed, and came without its payload.
    fn lacks_payload(&self, log_state: &LogState, item: &FeedItem) -> bool {
        matches!(item, FeedItem::Encoded { change, .. }
            if !change.has_payload() && self.include(log_state, change.summary()))
    }

    /// If the first item lacks its payload, reads that and the others that are missing from its shard. A payload that has
    /// been deleted turns its item into a gap. Returns whether it changed any item.
    pub(super) async fn read_missing(&self, items: &mut [FeedItem]) -> Result<bool, StorageError> {
        let Some((shard, at)) = items.first().and_then(FeedItem::position) else { return Ok(false) };
        let mut missing = Vec::new();
        {
            let log_state = self.log.lock();
            if !self.lacks_payload(&log_state, &items[0]) {
                return Ok(false);
            }
            for item in items.iter_mut().filter(|item| self.lacks_payload(&log_state, item)) {
                match item {
                    FeedItem::Encoded { shard: own, change } if *own == shard => missing.push(change),
                    _ => {}
                }
            }
        }
        match self.env.storage.read_payloads(shard, missing).await {
            Ok(()) => {}
            Err(ChangeStreamError::TooOld { .. }) => items[0] = FeedItem::Gap { shard, resume_at: at },
            Err(ChangeStreamError::Read(error)) => return Err(error),
        }
        Ok(true)
    }
}
