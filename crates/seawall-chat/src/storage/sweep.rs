//! Incremental deletion of a deleted channel's messages. There may be millions, and a single batch would
//! block the shard's writer throughout. `hk` is the shard-key hash.

use seawall_store::{Batch, Op, Sql};

use super::{ChannelLocation, Storage, StorageError, tier};
use crate::id::Id;

/// Rows deleted in one step.
const STEP_ROWS: i64 = 500;
/// Segments of the history tier dropped in one step.
const STEP_SEGMENTS: u32 = 100;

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
const ANY_SEGMENT: Sql = Sql {
    name: "any segment of a channel",
    text: "SELECT first_id FROM chat_segments WHERE hk = $1 AND channel_id = $2 LIMIT 1",
};

impl Storage {
    /// Deletes one chunk of a deleted channel's messages and reactions. Returns true when none are left; the
    /// caller repeats until then. A daily job finds the rows that a crash leaves.
    pub async fn sweep_channel(&self, location: ChannelLocation, channel: Id) -> Result<bool, StorageError> {
        let hk = location.hk(channel);
        let args = || vec![hk.into(), channel.into(), STEP_ROWS.into()];
        let statements = [&REACTIONS, &MESSAGES, &super::import::SWEEP_IDS];
        let mut ops = Vec::from(statements.map(|sql| Op::any(sql, args())));
        // In the same commit, or messages that are moving could be missed on both sides.
        ops.push(Op::any(&ANY_SEGMENT, vec![hk.into(), channel.into()]));

        let committed = self.write_resolved(Batch::new(hk, ops)).await?;
        if committed.rows.last().is_some_and(|segments| !segments.is_empty()) {
            self.sweep_segments(hk, channel).await?;
            return Ok(false);
        }
        Ok(committed.rows.iter().all(|rows| (rows.len() as i64) < STEP_ROWS))
    }

    async fn sweep_segments(&self, hk: i64, channel: Id) -> Result<(), StorageError> {
        let segments = self.segments_since(hk, channel, 0, STEP_SEGMENTS).await?;
        let ops = segments.iter().flat_map(tier::discard_ops).collect();
        match self.write_resolved(Batch::new(hk, ops)).await {
            // After a conflict, the next step finds what is left.
            Ok(_) | Err(StorageError::Conflict { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
