//! Brings moved messages back to SQL, so that they can be changed.

use std::collections::BTreeSet;

use seawall_store::{Op, Sql, StorageError};

use crate::id::Id;
use crate::storage::tier::Segment;
use crate::storage::{ChannelLocation, Storage};

const IN_SQL: Sql = Sql {
    name: "whether a message is in SQL",
    text: "SELECT id FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id = $3",
};
const NOT_MOVED: Sql = Sql {
    name: "check that a message has not moved",
    text: "SELECT CAST(1 AS BIGINT)
           WHERE EXISTS (SELECT 1 FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id = $3)
               OR $3 > COALESCE((SELECT last_id FROM chat_segments
                                 WHERE hk = $1 AND channel_id = $2 AND first_id <= $3
                                 ORDER BY first_id DESC LIMIT 1), -1)",
};

impl Storage {
    /// Returns to SQL each segment that may hold one of `messages`. They can move again at any time, so a write must
    /// either conflict without its row or include [`Storage::not_moved`].
    pub(crate) async fn recall(
        &self,
        location: ChannelLocation,
        channel: Id,
        mut messages: BTreeSet<Id>,
    ) -> Result<(), StorageError> {
        while let Some(segment) = self.next_segment_of(location, channel, &mut messages).await? {
            self.recall_segment(&segment).await?;
        }
        Ok(())
    }

    /// Loads the segments that may hold one of `messages` into the cache.
    pub(crate) async fn prefetch(
        &self,
        location: ChannelLocation,
        channel: Id,
        mut messages: BTreeSet<Id>,
    ) -> Result<(), StorageError> {
        while let Some(segment) = self.next_segment_of(location, channel, &mut messages).await? {
            self.load_segment(&segment).await?;
        }
        Ok(())
    }

    /// A statement that conflicts if a segment may hold the message.
    pub(crate) fn not_moved(location: ChannelLocation, channel: Id, message: Id) -> Op {
        Op::one(&NOT_MOVED, vec![location.hk(channel).into(), channel.into(), message.into()])
    }

    /// The oldest segment that may hold one of `messages`. Removes the ids up to its end.
    async fn next_segment_of(
        &self,
        location: ChannelLocation,
        channel: Id,
        messages: &mut BTreeSet<Id>,
    ) -> Result<Option<Segment>, StorageError> {
        let hk = location.hk(channel);
        while let Some(&oldest) = messages.first() {
            let Some(segment) = self.segments_since(hk, channel, oldest.to_sql(), 1).await?.pop() else {
                break;
            };
            let range = segment.first_id..=segment.last_id;
            let inside = Vec::from_iter(messages.iter().copied().filter(|id| range.contains(&id.to_sql())));
            messages.retain(|id| id.to_sql() > segment.last_id);

            for id in inside {
                if self.read(&IN_SQL, hk, vec![channel.into(), id.into()]).await?.rows.is_empty() {
                    return Ok(Some(segment));
                }
            }
        }
        Ok(None)
    }
}
