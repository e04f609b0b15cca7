//! Incremental deletion of a deleted channel's messages. There may be millions, and a single batch would
//! block the shard's writer throughout. `hk` is the shard-key hash.

use seawall_store::{Batch, Op, Sql};

use super::{ChannelLocation, Storage, StorageError};
use crate::id::Id;

/// Rows deleted in one step.
const STEP_ROWS: i64 = 500;

const MESSAGES: Sql = Sql {
    name: "sweep messages",
    text: "DELETE FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id IN
               (SELECT m.id FROM chat_messages AS m WHERE m.hk = $1 AND m.channel_id = $2
                ORDER BY m.id LIMIT $3)
           RETURNING id",
};
const REACTIONS: Sql = Sql {
    name: "sweep reactions",
    text: "DELETE FROM chat_reactions WHERE hk = $1 AND channel_id = $2 AND (message_id, emoji, user_id) IN
               (SELECT r.message_id, r.emoji, r.user_id FROM chat_reactions AS r
                WHERE r.hk = $1 AND r.channel_id = $2 ORDER BY r.message_id, r.emoji, r.user_id LIMIT $3)
           RETURNING message_id",
};

impl Storage {
    /// Deletes one chunk of a deleted channel's messages and reactions. Returns true when none are left; the
    /// caller repeats until then. A daily job finds the rows that a crash leaves.
    pub async fn sweep_channel(&self, location: ChannelLocation, channel: Id) -> Result<bool, StorageError> {
        let hk = location.hk(channel);
        let args = || vec![hk.into(), channel.into(), STEP_ROWS.into()];
        let statements = [&REACTIONS, &MESSAGES, &super::import::SWEEP_IDS];
        let sweep = Batch::new(hk, Vec::from(statements.map(|sql| Op::any(sql, args()))));
        let committed = self.write_resolved(sweep).await?;
        Ok(committed.rows.iter().all(|rows| (rows.len() as i64) < STEP_ROWS))
    }
}
