//! The records of new sessions in Redis, for their first takeover.
//!
//! Such a record is a hint. The takeover's compare-and-swap fails if it is out of date, and the store then decides.

use std::time::Duration;

use seawall_policy::Wall;
use seawall_store::Position;
use serde::{Deserialize, Serialize};

use crate::id::Id;
use crate::storage::{SessionRecord, Storage, StorageError, hk_session};

const TTL: Duration = Duration::from_secs(300);

#[derive(Serialize, Deserialize)]
struct SessionEntry {
    user: Id,
    token: [u8; 16],
    gateway: String,
    generation: u64,
    created: i64,
}

/// A session's id is a credential, so its key is a hash.
pub(super) fn key(session: &str) -> String {
    format!("session:{:x}", u128::from_be_bytes(crate::storage::placement::short_hash(&[session.as_bytes()])))
}

impl Storage {
    /// A session's record, if Redis has it and it was opened with this token.
    pub(crate) async fn shared_session(&self, id: &str, token_hash: [u8; 32]) -> Option<SessionRecord> {
        let shared = self.shared.as_ref()?;
        let found = shared.get::<SessionEntry>(self.shard_of(hk_session(id)), &key(id), Position(0)).await;
        let found = found.filter(|(entry, _)| entry.token == shared.digest(&token_hash));
        self.lookups.count("sessions", if found.is_some() { "hit" } else { "miss" });
        let (SessionEntry { user, gateway, generation, created, .. }, _) = found?;
        Some(SessionRecord {
            id: id.to_owned(),
            user,
            token_hash,
            gateway,
            generation,
            created: Wall(created),
        })
    }

    /// Shares a record that was committed at `at`.
    pub(in crate::storage) async fn share_session(&self, record: &SessionRecord, at: Position) {
        let Some(shared) = &self.shared else { return };
        let SessionRecord { id, user, token_hash, gateway, generation, created } = record.clone();
        let entry =
            SessionEntry { user, token: shared.digest(&token_hash), gateway, generation, created: created.0 };
        let json = serde_json::to_vec(&entry).ok().map(Into::into);
        shared.tier.put(self.shard_of(hk_session(&id)), &key(&id), json, at, TTL.min(shared.ttl)).await;
    }

    /// Hides a record that changed at or before `at`.
    pub(in crate::storage) async fn hide_session(&self, id: &str, at: Position) {
        if let Some(shared) = &self.shared {
            shared.tier.put(self.shard_of(hk_session(id)), &key(id), None, at, TTL.min(shared.ttl)).await;
        }
    }

    /// Reads a session's record after the one in Redis was of no use, and hides that one.
    pub(crate) async fn recheck_session(&self, id: &str) -> Result<Option<SessionRecord>, StorageError> {
        self.hide_session(id, self.position(self.shard_of(hk_session(id))).await?).await;
        self.session(id).await
    }
}
