//! How far each user has read in each channel. The rows share the user's shard-key hash (`hk`).

use std::collections::HashMap;

use seawall_store::{Batch, Op, Sql};
use serde_json::json;

use super::rows::id;
use super::{ChannelLocation, Storage, StorageError, hk_user};
use crate::event::{Audience, Event, EventKind};
use crate::id::Id;

/// Positions read for one guild, the most recent first. Those of deleted channels sink to the end.
const POSITIONS_MAX: i64 = 2000;

pub(super) const SCHEMA: &str = "
    -- guild_id is 0 for a DM.
    CREATE TABLE chat_read_states (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        guild_id BIGINT NOT NULL,
        channel_id BIGINT NOT NULL,
        message_id BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id, guild_id, channel_id)
    );";

/// Selects from `chat_users`, so that a request in flight leaves no row behind a deleted account.
const ACK: Sql = Sql {
    name: "set a read position",
    text: "INSERT INTO chat_read_states (hk, user_id, guild_id, channel_id, message_id)
           SELECT hk, id, CAST($3 AS BIGINT), CAST($4 AS BIGINT), CAST($5 AS BIGINT)
           FROM chat_users WHERE hk = $1 AND id = $2
           ON CONFLICT (hk, user_id, guild_id, channel_id) DO UPDATE SET message_id = $5
           WHERE chat_read_states.message_id < $5 OR $6 RETURNING message_id",
};
const POSITIONS: Sql = Sql {
    name: "read positions",
    text:
        "SELECT channel_id, message_id FROM chat_read_states WHERE hk = $1 AND user_id = $2 AND guild_id = $3
           ORDER BY message_id DESC LIMIT $4",
};
const POSITION: Sql = Sql {
    name: "a read position",
    text: "SELECT message_id FROM chat_read_states WHERE hk = $1 AND user_id = $2 AND guild_id = $3 AND channel_id = $4",
};

impl Storage {
    /// Sets a user's read position and sends MESSAGE_ACK to its sessions. Unless `is_manual`, the position only
    /// advances, so the acks of several clients may arrive in any order.
    pub(crate) async fn ack(
        &self,
        user: Id,
        location: ChannelLocation,
        channel: Id,
        message: Id,
        is_manual: bool,
    ) -> Result<(), StorageError> {
        let (hk, guild) = (hk_user(user), location.guild().unwrap_or_default());
        let args =
            vec![hk.into(), user.into(), guild.into(), channel.into(), message.into(), is_manual.into()];
        let d = json!({ "channel_id": channel, "message_id": message, "manual": is_manual });
        let event = Event {
            t: EventKind::MessageAck,
            to: Audience::Users(vec![user]),
            author: Some(user),
            mentions: Vec::new(),
            d: serde_json::value::to_raw_value(&d).map_err(|e| StorageError::Failed(e.to_string()))?,
        };
        let mut write = Batch::new(hk, vec![Op::one(&ACK, args)]);
        write.tell.push(super::event(&event, user));
        match self.write_resolved(write).await {
            Ok(_) | Err(StorageError::Conflict { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The newest message that a user has read, for each channel of a guild, or each DM, where it has read any.
    ///
    /// Also returns a bound on the positions that were left out. Older messages must count as read, or those of a quiet
    /// channel would become unread again once the user has read enough threads.
    pub(crate) async fn read_positions(
        &self,
        user: Id,
        location: ChannelLocation,
    ) -> Result<(HashMap<Id, Id>, Id), StorageError> {
        let args = vec![user.into(), location.guild().unwrap_or_default().into(), POSITIONS_MAX.into()];
        let found = self.read(&POSITIONS, hk_user(user), args).await?;
        let positions: Result<HashMap<Id, Id>, StorageError> =
            found.rows.iter().map(|row| Ok((id(row, 0)?, id(row, 1)?))).collect();
        let last = found.rows.last().filter(|_| i64::try_from(found.rows.len()) == Ok(POSITIONS_MAX));
        Ok((positions?, last.map_or(Ok(Id(0)), |row| id(row, 1))?))
    }

    /// The newest message that a user has read in one channel.
    pub(crate) async fn read_position(
        &self,
        user: Id,
        guild: Option<Id>,
        channel: Id,
    ) -> Result<Option<Id>, StorageError> {
        let args = vec![user.into(), guild.unwrap_or_default().into(), channel.into()];
        let found = self.read(&POSITION, hk_user(user), args).await?;
        found.rows.first().map(|row| id(row, 0)).transpose()
    }
}
