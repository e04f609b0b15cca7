//! The messages that stay in SQL whatever their age, so that opening a channel or counting a DM's unread messages does
//! not depend on the tier.

use seawall_store::{Sql, StorageError};

use crate::id::Id;
use crate::storage::mentions::DIRECT_SCAN_MAX;
use crate::storage::{ChannelLocation, PAGE_MAX, Storage};

const NTH_NEWEST: Sql = Sql {
    name: "the oldest message that stays in SQL",
    text: "SELECT id FROM chat_messages WHERE hk = $1 AND channel_id = $2 ORDER BY id DESC LIMIT 1 OFFSET $3",
};

impl Storage {
    /// Only a channel's messages with a lower id may move.
    pub(crate) async fn movable_before(
        &self,
        location: ChannelLocation,
        channel: Id,
    ) -> Result<i64, StorageError> {
        let kept = match location {
            ChannelLocation::Guild(_) => PAGE_MAX,
            ChannelLocation::Direct => DIRECT_SCAN_MAX,
        };
        let found = self
            .read(&NTH_NEWEST, location.hk(channel), vec![channel.into(), i64::from(kept - 1).into()])
            .await?;
        Ok(found.rows.first().map_or(Ok(0), |row| row.int(0))?)
    }
}
