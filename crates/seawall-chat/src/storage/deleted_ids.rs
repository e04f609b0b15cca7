//! The highest id of a deleted message in each guild and DM. `hk` is the shard-key hash.
//!
//! Clients keep such an id as their read position or cursor. An owner whose clock is behind it must still issue higher
//! ones, or new messages would count as read.

use seawall_store::{Op, Sql};

use super::rows::opt_id;
use super::{ChannelLocation, Storage, StorageError};
use crate::id::Id;

pub(super) const SCHEMA: &str = "
    ALTER TABLE chat_guilds ADD COLUMN last_deleted_id BIGINT;
    ALTER TABLE chat_directs ADD COLUMN last_deleted_id BIGINT;";

const RAISE_IN_GUILD: Sql = Sql {
    name: "record a guild's highest deleted id",
    text: "UPDATE chat_guilds SET last_deleted_id = $3
           WHERE hk = $1 AND id = $2 AND COALESCE(last_deleted_id, 0) < $3",
};
const RAISE_IN_DIRECT: Sql = Sql {
    name: "record a DM's highest deleted id",
    text: "UPDATE chat_directs SET last_deleted_id = $3
           WHERE hk = $1 AND channel_id = $2 AND COALESCE(last_deleted_id, 0) < $3",
};
const OF_GUILD: Sql = Sql {
    name: "a guild's highest deleted id",
    text: "SELECT last_deleted_id FROM chat_guilds WHERE hk = $1 AND id = $2",
};
const OF_DIRECT: Sql = Sql {
    name: "a DM's highest deleted id",
    text: "SELECT last_deleted_id FROM chat_directs WHERE hk = $1 AND channel_id = $2",
};

/// `subject` is the guild or the DM.
pub(crate) fn raise(location: ChannelLocation, subject: Id, message: Id) -> Op {
    let sql = if location.guild().is_some() { &RAISE_IN_GUILD } else { &RAISE_IN_DIRECT };
    Op::any(sql, vec![location.hk(subject).into(), subject.to_sql().into(), message.to_sql().into()])
}

impl Storage {
    /// `subject` is the guild or the DM.
    pub(crate) async fn last_deleted_id(
        &self,
        location: ChannelLocation,
        subject: Id,
    ) -> Result<Option<Id>, StorageError> {
        let sql = if location.guild().is_some() { &OF_GUILD } else { &OF_DIRECT };
        let found = self.read(sql, location.hk(subject), vec![subject.to_sql().into()]).await?;
        found.rows.first().map_or(Ok(None), |row| opt_id(row, 0))
    }
}
