//! Scans for the clean-up jobs, and their saved progress. Every read covers a bounded range of a primary key.
//!
//! Scans go by shard-key hash (`hk`) across all shards, not shard by shard, so a saved position stays valid when a
//! shard is split.

use seawall_policy::Wall;
use seawall_store::{Op, Row, Sql, Value, hk};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::boundary::Span;
use super::channel_reader::ChannelReader;
use super::message_reader::parse_origin;
use super::rows::{id, json, list, opt_id, to_json};
use super::tier::StoredMessage;
use super::{ChannelLocation, Storage, StorageError};
use crate::id::Id;

const CHANNELS: Sql = Sql {
    name: "a page of all channels",
    text: "SELECT hk, channel_id, guild_id FROM chat_homes WHERE (hk, channel_id) > ($1, $2)
           ORDER BY hk, channel_id LIMIT $3",
};
const MESSAGES: Sql = Sql {
    name: "the users in a range of messages",
    text: "SELECT id, author_id, mentions, author FROM chat_messages
           WHERE hk = $1 AND channel_id = $2 AND id > $3 AND id < $4 ORDER BY id LIMIT $5",
};
const REACTIONS: Sql = Sql {
    name: "a page of a channel's reactions",
    text: "SELECT message_id, emoji, user_id FROM chat_reactions
           WHERE hk = $1 AND channel_id = $2 AND (message_id, emoji, user_id) > ($3, $4, $5)
           ORDER BY message_id, emoji, user_id LIMIT $6",
};
const PIN_TIMES: Sql = Sql {
    name: "the times of a channel's pins",
    text:
        "SELECT id, pinned_at FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND pinned_at IS NOT NULL
           ORDER BY pinned_at DESC",
};
const PROGRESS: Sql =
    Sql { name: "a sweep's progress", text: "SELECT state FROM chat_sweeps WHERE hk = $1 AND name = $2" };
const PROGRESS_PUT: Sql = Sql {
    name: "save a sweep's progress",
    text: "INSERT INTO chat_sweeps (hk, name, state) VALUES ($1, $2, $3)
           ON CONFLICT (hk, name) DO UPDATE SET state = $3",
};
const PROGRESS_DELETE: Sql =
    Sql { name: "delete a sweep's progress", text: "DELETE FROM chat_sweeps WHERE hk = $1 AND name = $2" };

/// A position in a scan of all guilds or channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScanKey {
    pub(crate) hk: i64,
    pub(crate) id: Id,
}

impl ScanKey {
    pub(crate) const START: ScanKey = ScanKey { hk: i64::MIN, id: Id(0) };

    pub(super) fn parse(row: &Row) -> Result<ScanKey, StorageError> {
        Ok(ScanKey { hk: row.int(0)?, id: id(row, 1)? })
    }

    /// How much of a scan precedes this key. Hashes are uniform, so this counts guilds or channels, not rows.
    pub(crate) fn percent(self) -> u8 {
        ((u128::from(self.hk.abs_diff(i64::MIN)) * 100) >> 64) as u8
    }
}

/// The users that a message names.
pub(crate) struct MessageUsers {
    pub(crate) id: Id,
    pub(crate) author: Id,
    /// Also the user whose interaction it responds to.
    pub(crate) mentions: Vec<Id>,
}

impl MessageUsers {
    fn parse(row: &Row) -> Result<MessageUsers, StorageError> {
        let mentioned = list::<Mention>(row, 2)?.into_iter().map(|user| user.id);
        let mentions = mentioned.chain(parse_origin(row, 3)?.user()).collect();
        Ok(MessageUsers { id: id(row, 0)?, author: id(row, 1)?, mentions })
    }

    fn of_moved(moved: &StoredMessage) -> Result<MessageUsers, StorageError> {
        let columns: Vec<Value> = vec![
            moved.id.into(),
            moved.author_id.into(),
            moved.mentions.as_deref().into(),
            moved.author.as_str().into(),
        ];
        MessageUsers::parse(&Row::from(columns))
    }
}

/// One step of a scan of a channel's reactions. It may be empty, or repeat a reaction of the step before.
pub(crate) struct ReactionPage {
    pub(crate) keys: Vec<ReactionKey>,
    /// Where the next step starts.
    pub(crate) next: ReactionKey,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ReactionKey {
    pub message: Id,
    pub emoji: String,
    pub user: Id,
}

#[derive(Deserialize)]
struct Mention {
    id: Id,
}

/// The write that saves a sweep's progress, or deletes it, with its shard-key hash.
pub(crate) fn progress_put(name: &str, state: Option<&impl Serialize>) -> (i64, Op) {
    let hk = hk(name.as_bytes());
    let op = match state {
        Some(state) => Op::any(&PROGRESS_PUT, vec![hk.into(), name.into(), to_json(state)]),
        None => Op::any(&PROGRESS_DELETE, vec![hk.into(), name.into()]),
    };
    (hk, op)
}

impl Storage {
    pub(crate) async fn progress<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, StorageError> {
        let found = self.read(&PROGRESS, hk(name.as_bytes()), vec![name.into()]).await?;
        found.rows.first().map(|row| json(row, 0)).transpose()
    }

    /// The next `max` channels, including DMs and deleted channels.
    pub(crate) async fn channels_after(
        &self,
        after: ScanKey,
        max: usize,
    ) -> Result<Vec<(ScanKey, ChannelLocation)>, StorageError> {
        let parse = |row| {
            Ok((
                ScanKey::parse(row)?,
                opt_id(row, 2)?.map_or(ChannelLocation::Direct, ChannelLocation::Guild),
            ))
        };
        let rows = self.merged(&CHANNELS, vec![after.hk.into(), after.id.into()], max).await?;
        rows.iter().map(parse).collect()
    }

    /// At most `max` messages between two ids, both excluded; fewer if they are large. Only an empty result marks
    /// the end.
    pub(crate) async fn message_users(
        &self,
        location: ChannelLocation,
        channel: Id,
        (after, before): (Id, Id),
        max: u32,
    ) -> Result<Vec<MessageUsers>, StorageError> {
        let source = self.reader(location, channel);
        let span = Span { last: before.to_sql() - 1, ..Span::after(after, max) };
        let snapshot = source.snapshot(span, || users_in_sql(&source, after, before, max)).await?;

        let span = span.until(snapshot.in_sql.last().map(|message| message.id));
        source.merge(span, snapshot, |message| message.id, MessageUsers::of_moved).await
    }

    /// At most `max` reactions in SQL, and those of one segment. `None` at the end.
    pub(crate) async fn reactions_after(
        &self,
        location: ChannelLocation,
        channel: Id,
        after: ReactionKey,
        max: u32,
    ) -> Result<Option<ReactionPage>, StorageError> {
        let source = self.reader(location, channel);
        let snapshot =
            source.snapshot(Span::since(after.message, 1), || reactions_in_sql(&source, &after, max)).await?;

        let mut keys = snapshot.in_sql;
        let last = keys.last().cloned();
        let Some(segment) = snapshot.segments.first() else {
            return Ok(last.map(|next| ReactionPage { keys, next }));
        };

        // The step ends where the rows or the segment do, whichever comes first.
        let beyond =
            ReactionKey { message: Id(segment.last_id.cast_unsigned() + 1), ..ReactionKey::default() };
        keys.retain(|key| key.message < beyond.message);
        let next = last.filter(|last| last.message < beyond.message).unwrap_or(beyond);

        let moved = Box::pin(self.load_segment(segment)).await?;
        keys.retain(|key| moved.binary_search_by_key(&key.message, |message| message.id).is_err());
        for message in moved.iter().filter(|message| (after.message..=next.message).contains(&message.id)) {
            for reaction in &message.reactions {
                keys.push(ReactionKey {
                    message: message.id,
                    emoji: reaction.emoji.clone(),
                    user: reaction.user,
                });
            }
        }
        Ok(Some(ReactionPage { keys, next }))
    }

    /// The pinned messages of a channel with the time of pinning, the latest first.
    pub(crate) async fn pin_times(
        &self,
        location: ChannelLocation,
        channel: Id,
    ) -> Result<Vec<(Id, Wall)>, StorageError> {
        let found = self.read(&PIN_TIMES, location.hk(channel), vec![channel.into()]).await?;
        found.rows.iter().map(|row| Ok((id(row, 0)?, Wall(row.int(1)?)))).collect()
    }
}

async fn users_in_sql(
    source: &ChannelReader<'_>,
    after: Id,
    before: Id,
    max: u32,
) -> Result<Vec<MessageUsers>, StorageError> {
    let rows = source.read_at_most(&MESSAGES, &[after.into(), before.into()], max).await?;
    rows.iter().map(MessageUsers::parse).collect()
}

async fn reactions_in_sql(
    source: &ChannelReader<'_>,
    after: &ReactionKey,
    max: u32,
) -> Result<Vec<ReactionKey>, StorageError> {
    let args =
        vec![after.message.into(), after.emoji.as_str().into(), after.user.into(), i64::from(max).into()];
    let rows = source.read(&REACTIONS, args).await?;
    let parse = |row| {
        Ok(ReactionKey { message: id(row, 0)?, emoji: Row::text(row, 1)?.to_owned(), user: id(row, 2)? })
    };
    rows.iter().map(parse).collect()
}
