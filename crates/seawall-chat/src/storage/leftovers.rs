//! Finds the rows on other shards that refer to a guild's deleted channel, thread or webhook.

use seawall_store::{Op, Row, Sql, Value};
use serde::{Deserialize, Serialize};

use super::rows::{id, opt_id};
use super::{ChannelLocation, Storage, StorageError, hk_guild};
use crate::id::Id;

// Both pages have the guild, which a DM lacks, and the channel in their last two columns.
const LOCATIONS: Sql = Sql {
    name: "a page of channel locations",
    text: "SELECT hk, channel_id, guild_id, channel_id AS target FROM chat_homes WHERE (hk, channel_id) > ($1, $2)
           ORDER BY hk, channel_id LIMIT $3",
};
const READ_STATES: Sql = Sql {
    name: "a page of read positions",
    text: "SELECT hk, user_id, guild_id, channel_id FROM chat_read_states
           WHERE (hk, user_id, guild_id, channel_id) > ($1, $2, $3, $4)
           ORDER BY hk, user_id, guild_id, channel_id LIMIT $5",
};
const DELETE_LOCATION: Sql = Sql {
    name: "delete a channel's location",
    text: "DELETE FROM chat_homes WHERE hk = $1 AND channel_id = $2",
};
const DELETE_READ_STATE: Sql = Sql {
    name: "delete a read position",
    text: "DELETE FROM chat_read_states WHERE hk = $1 AND user_id = $2 AND guild_id = $3 AND channel_id = $4",
};
/// A thread has the id of the message that it starts from, and can be started again while that exists.
const IN_USE: Sql = Sql {
    name: "whether a channel id is in use",
    text: "SELECT id FROM chat_channels WHERE hk = $1 AND guild_id = $2 AND id = $3
           UNION ALL SELECT id FROM chat_threads WHERE hk = $1 AND guild_id = $2 AND id = $3
           UNION ALL SELECT id FROM chat_webhooks WHERE hk = $1 AND guild_id = $2 AND id = $3
           UNION ALL SELECT id FROM chat_messages WHERE hk = $1 AND id = $3
               AND channel_id IN (SELECT c.id FROM chat_channels AS c WHERE c.hk = $1 AND c.guild_id = $2)
           LIMIT 1",
};
const WITH_SEGMENTS: Sql = Sql {
    name: "the channels that have ever had a segment",
    text: "SELECT c.id FROM chat_channels AS c JOIN chat_segment_versions AS v ON v.hk = c.hk AND v.channel_id = c.id
           WHERE c.hk = $1 AND c.guild_id = $2",
};

/// A row's table and primary key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReferenceKey {
    Location([i64; 2]),
    ReadState([i64; 4]),
}

/// A row that refers to a channel.
pub(crate) struct Reference {
    pub(crate) key: ReferenceKey,
    /// `None` for a DM.
    pub(crate) guild: Option<Id>,
    pub(crate) channel: Id,
}

impl ReferenceKey {
    pub(crate) const START: ReferenceKey = ReferenceKey::Location([i64::MIN, 0]);

    /// The write that deletes the row, with its shard-key hash.
    pub(crate) fn delete(self) -> (i64, Op) {
        match self {
            ReferenceKey::Location(key) => (key[0], Op::any(&DELETE_LOCATION, args(&key))),
            ReferenceKey::ReadState(key) => (key[0], Op::any(&DELETE_READ_STATE, args(&key))),
        }
    }
}

impl Storage {
    /// The next `max` locations, and after the last of those, read positions. Only an empty result marks the end.
    pub(crate) async fn references_after(
        &self,
        after: ReferenceKey,
        max: usize,
    ) -> Result<Vec<Reference>, StorageError> {
        let after = match after {
            ReferenceKey::Location(after) => {
                let rows = self.merged(&LOCATIONS, args(&after), max).await?;
                if !rows.is_empty() {
                    return rows.iter().map(|row| parse(row, ReferenceKey::Location)).collect();
                }
                [i64::MIN, 0, 0, 0]
            }
            ReferenceKey::ReadState(after) => after,
        };

        let rows = self.merged(&READ_STATES, args(&after), max).await?;
        rows.iter().map(|row| parse(row, ReferenceKey::ReadState)).collect()
    }

    pub(crate) async fn is_channel_id_in_use(&self, guild: Id, channel: Id) -> Result<bool, StorageError> {
        let hk = hk_guild(guild);
        let is_in_use = !self.read(&IN_USE, hk, vec![guild.into(), channel.into()]).await?.rows.is_empty();
        if is_in_use || !self.has_tier() {
            return Ok(is_in_use);
        }

        for row in &self.read(&WITH_SEGMENTS, hk, vec![guild.into()]).await?.rows {
            if !self.authors(ChannelLocation::Guild(guild), id(row, 0)?, &[channel]).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn args(key: &[i64]) -> Vec<Value> {
    key.iter().copied().map(Value::from).collect()
}

fn parse<const N: usize>(row: &Row, table: fn([i64; N]) -> ReferenceKey) -> Result<Reference, StorageError> {
    let mut key = [0; N];
    for (column, value) in key.iter_mut().enumerate() {
        *value = row.int(column)?;
    }

    let guild = opt_id(row, 2)?.filter(|guild| *guild != Id(0));
    Ok(Reference { key: table(key), guild, channel: id(row, 3)? })
}
