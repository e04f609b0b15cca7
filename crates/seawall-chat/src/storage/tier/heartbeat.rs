//! The database's side of the [`Heartbeat`], which keeps a clone from deleting segments. `hk` is the shard-key hash.

use std::time::UNIX_EPOCH;

use seawall_history::{Heartbeat, Published};
use seawall_store::{Batch, Op, Sql};

use super::{MARKER_HK, Tier, TierError};
use crate::storage::rows::{json, to_json};
use crate::storage::{READ_TIMEOUT, Storage, StorageError};

pub(crate) const CLONED: &str = "the chat database was copied, moved or rolled back, so no segment is deleted; once \
    only one copy is left, run `seawall history restore --take-over` on it";

const READ: Sql = Sql {
    name: "the history tier's heartbeat",
    text: "SELECT value FROM chat_settings WHERE hk = $1 AND name = 'history heartbeat'",
};
const REPLACE: Sql = Sql {
    name: "replace the history tier's heartbeat",
    text: "INSERT INTO chat_settings (hk, name, value) VALUES ($1, 'history heartbeat', $2)
           ON CONFLICT (hk, name) DO UPDATE SET value = $2 WHERE chat_settings.value = $3",
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Beat {
    /// Compare the heartbeats.
    Check,
    /// Also publish a new one.
    Advance,
}

impl Storage {
    /// Returns whether this database may delete segments: it holds the keyspace, and has no known clone.
    pub(crate) async fn heartbeat(&self, tier: &Tier, beat: Beat) -> Result<bool, TierError> {
        let client = &tier.client;
        let _turn = tier.heartbeats.acquire().await;
        let Some(claim) = client.claim_of(&tier.identity).await? else { return Ok(false) };
        if client.has_clone(&claim).await? {
            return Ok(false);
        }

        let stored = self.stored_heartbeat().await?;
        let database = self.shards.of(MARKER_HK).database_id(READ_TIMEOUT).await?;
        let own = Heartbeat { directory: self.directory_created_at(), database, ..stored };
        let history = self.shards.of(MARKER_HK).history();
        let published = client.heartbeat(&claim).await?;
        let state = own.compare(published, history);

        if state == Published::ByClone {
            // Unless another process has committed it since the first read.
            if self.stored_heartbeat().await? == stored {
                client.record_clone(&claim).await?;
            }
            return Ok(false);
        }
        if state == Published::Behind {
            client.publish(&claim, own).await?;
        }

        if beat == Beat::Advance || state == Published::Lost {
            let random =
                seawall_net::random::bytes().map_err(|fault| StorageError::Failed(fault.to_string()))?;
            let number = own.number.max(published.unwrap_or(own).number) + 1;
            let next = Heartbeat { number, random: u64::from_le_bytes(random), history, ..own };
            let replace = Op::one(&REPLACE, vec![MARKER_HK.into(), to_json(&next), to_json(&stored)]);
            self.commit_tier(Batch::new(MARKER_HK, vec![replace])).await?;
            client.publish(&claim, next).await?;
        }
        Ok(true)
    }

    async fn stored_heartbeat(&self) -> Result<Heartbeat, StorageError> {
        let found = self.read(&READ, MARKER_HK, Vec::new()).await?;
        found.rows.first().map_or(Ok(Heartbeat::default()), |row| json(row, 0))
    }

    /// `None` on PostgreSQL, and if the file system does not record it.
    fn directory_created_at(&self) -> Option<u64> {
        if !self.shards.of(MARKER_HK).is_local() {
            return None;
        }
        let created = std::fs::metadata(self.shards.data_dir()).ok()?.created().ok()?;
        Some(created.duration_since(UNIX_EPOCH).ok()?.as_micros() as u64)
    }
}
