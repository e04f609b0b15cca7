//! Reads of message history, with reactions and referenced messages. `hk` is the shard-key hash.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use seawall_policy::Wall;
use seawall_store::{Freshness, Position, ReadError, ReadResponse, Row, Rows, Shard, Sql, Value};

use super::rows::{id, json, list, opt_id, opt_text};
use super::{ChannelLocation, READ_TIMEOUT, Storage, StorageError};
use crate::id::Id;
use crate::model::{CountDetails, Emoji, Message, MessageReference, Origin, Reaction, User, iso};
use crate::rich;

/// Maximum messages per page, regardless of the requested limit.
pub const PAGE_MAX: u32 = 100;

/// Columns per message in the view `chat_history`. After `hk` and `channel_id` it has them twice: for the
/// message and for the one it replies to.
const COLUMNS: usize = 14;
const FIRST_COLUMN: usize = 2;
/// Offset of that column among them.
const PINNED_AT: usize = 12;

const BEFORE: Sql = Sql {
    name: "messages before",
    text: "SELECT * FROM chat_history WHERE hk = $1 AND channel_id = $2 AND id < $3 ORDER BY id DESC LIMIT $4",
};
/// A static, because `scan` compares its address.
static SINCE: Sql = Sql {
    name: "messages since",
    text: "SELECT * FROM chat_history WHERE hk = $1 AND channel_id = $2 AND id >= $3 ORDER BY id LIMIT $4",
};
/// The columns of `chat_history`, without the referenced message.
const WITHOUT_REFERENCES: Sql = Sql {
    name: "messages without references",
    text: "SELECT hk, channel_id, id, author, content, edited_at, kind, flags, reply_to, mention_everyone, mentions,
               mention_roles, embeds, components, pinned_at, attachments
           FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id > $3 ORDER BY id LIMIT $4",
};
const MESSAGE: Sql = Sql {
    name: "a message",
    text: "SELECT * FROM chat_history WHERE hk = $1 AND channel_id = $2 AND id = $3",
};
const PINS: Sql = Sql {
    name: "pinned messages",
    text: "SELECT * FROM chat_history WHERE hk = $1 AND channel_id = $2 AND pinned_at IS NOT NULL
           AND pinned_at < $3 ORDER BY pinned_at DESC LIMIT $4",
};
const AUTHOR: Sql = Sql {
    name: "the author of a message",
    text: "SELECT author_id FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id = $3",
};
const BY_AUTHOR: Sql = Sql {
    name: "message ids by author",
    text: "SELECT id FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id >= $3 AND author_id = $4
           ORDER BY id LIMIT $5",
};
const REACTIONS: Sql = Sql {
    name: "reactions of some messages",
    text:
        "SELECT message_id, emoji, COUNT(*), MAX(CASE WHEN user_id = $5 THEN 1 ELSE 0 END) FROM chat_reactions
           WHERE hk = $1 AND channel_id = $2 AND message_id >= $3 AND message_id <= $4
           GROUP BY message_id, emoji ORDER BY message_id, MIN(reacted_at), emoji",
};
const REACTIONS_SINCE: Sql = Sql {
    name: "each reaction of some messages",
    text: "SELECT message_id, emoji, user_id FROM chat_reactions
           WHERE hk = $1 AND channel_id = $2 AND message_id >= $3 ORDER BY message_id LIMIT $4",
};
const REACTORS: Sql = Sql {
    name: "users that reacted",
    text: "SELECT user_id FROM chat_reactions
           WHERE hk = $1 AND channel_id = $2 AND message_id = $3 AND emoji = $4 AND user_id > $5
           ORDER BY user_id LIMIT $6",
};

/// Which part of a channel's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Page {
    Newest,
    Before(Id),
    After(Id),
    /// Half before this id; the rest from this id on.
    Around(Id),
}

impl Storage {
    /// At most `limit` messages, newest first, with reactions from `reader`'s point of view.
    pub async fn messages(
        &self,
        location: ChannelLocation,
        channel: Id,
        page: Page,
        limit: u32,
        reader: Id,
    ) -> Result<Vec<Message>, StorageError> {
        Ok(self.messages_at(location, channel, page, limit, reader).await?.0)
    }

    /// Also returns a position up to which the page reflects every commit.
    pub(super) async fn messages_at(
        &self,
        location: ChannelLocation,
        channel: Id,
        page: Page,
        limit: u32,
        reader: Id,
    ) -> Result<(Vec<Message>, Position), StorageError> {
        let limit = limit.min(PAGE_MAX);
        let source = self.reader(location, channel).caught_up().await?;
        let rows = match page {
            Page::Newest => source.scan(&BEFORE, i64::MAX, limit).await?,
            Page::Before(id) => source.scan(&BEFORE, id.to_sql(), limit).await?,
            Page::After(id) => {
                let mut rows = source.scan(&SINCE, id.to_sql().saturating_add(1), limit).await?;
                rows.reverse();
                rows
            }
            Page::Around(id) => {
                let before = limit / 2;
                let mut rows = source.scan(&SINCE, id.to_sql(), limit - before).await?;
                rows.reverse();
                rows.extend(source.scan(&BEFORE, id.to_sql(), before).await?);
                rows
            }
        };
        let mut messages = rows
            .iter()
            .map(|row| parse_with_reference(row, location, self.files_origin()))
            .collect::<Result<Vec<_>, _>>()?;
        if let (Some(newest), Some(oldest)) = (messages.first(), messages.last()) {
            let mut reactions = source.reactions(oldest.id, newest.id, reader).await?;
            for message in &mut messages {
                message.reactions = reactions.remove(&message.id).unwrap_or_default();
                self.sign_urls(message).await?;
            }
        }
        let oldest_read = source.oldest_read.load(Ordering::Relaxed);
        Ok((messages, Position(oldest_read)))
    }

    /// The message, emoji and user of the first `max` reactions to the messages from `from` on.
    pub(super) async fn reactions_since(
        &self,
        location: ChannelLocation,
        channel: Id,
        from: Id,
        max: u64,
    ) -> Result<HashSet<(Id, String, Id)>, StorageError> {
        let args = vec![channel.into(), from.into(), max.cast_signed().into()];
        let found = self.find_local(&REACTIONS_SINCE, location.hk(channel), args).await?;
        found.rows.iter().map(|row| Ok((id(row, 0)?, row.text(1)?.to_owned(), id(row, 2)?))).collect()
    }

    pub async fn message(
        &self,
        location: ChannelLocation,
        channel: Id,
        id: Id,
        reader: Id,
    ) -> Result<Option<Message>, StorageError> {
        let found = self.read(&MESSAGE, location.hk(channel), vec![channel.into(), id.into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        let mut message = parse_with_reference(row, location, self.files_origin())?;
        self.sign_urls(&mut message).await?;
        message.reactions = self.reactions_of(location, channel, id, reader).await?;
        Ok(Some(message))
    }

    /// At most `max` messages after `after`, oldest first, without reactions or referenced messages; fewer if
    /// they are large. For full scans: only an empty result marks the end.
    pub async fn messages_after(
        &self,
        location: ChannelLocation,
        channel: Id,
        after: Id,
        max: u32,
    ) -> Result<Vec<Message>, StorageError> {
        let mut max = i64::from(max);
        loop {
            let args = vec![channel.into(), after.into(), max.into()];
            match self.read_raw(&WITHOUT_REFERENCES, location.hk(channel), args).await {
                Err(ReadError::TooMany) if max > 1 => max /= 2,
                Err(error) => return Err(error.into()),
                Ok(found) => {
                    return found.rows.iter().map(|row| parse_message(row, FIRST_COLUMN, location)).collect();
                }
            }
        }
    }

    /// At most `max` pinned messages of a channel with the time of pinning, the latest first.
    pub async fn pins(
        &self,
        location: ChannelLocation,
        channel: Id,
        reader: Id,
        before: Option<Wall>,
        max: usize,
    ) -> Result<Vec<(Wall, Message)>, StorageError> {
        let args = vec![channel.into(), before.map_or(i64::MAX, |time| time.0).into(), (max as i64).into()];
        let found = self.read(&PINS, location.hk(channel), args).await?;
        let mut pins = Vec::with_capacity(found.rows.len());
        for row in &found.rows {
            let mut message = parse_with_reference(row, location, self.files_origin())?;
            self.sign_urls(&mut message).await?;
            message.reactions = self.reactions_of(location, channel, message.id, reader).await?;
            pins.push((Wall(row.int(FIRST_COLUMN + PINNED_AT)?), message));
        }
        Ok(pins)
    }

    /// The users that reacted with an emoji, ordered by id, after `after`.
    pub async fn reactors(
        &self,
        location: ChannelLocation,
        channel: Id,
        message: Id,
        emoji: &str,
        after: Option<Id>,
        limit: u32,
    ) -> Result<Vec<User>, StorageError> {
        let after = after.map_or(-1, Id::to_sql);
        let limit = i64::from(limit.min(PAGE_MAX));
        let args = vec![channel.into(), message.into(), emoji.into(), after.into(), limit.into()];
        let found = self.read(&REACTORS, location.hk(channel), args).await?;
        let ids = found.rows.iter().map(|row| id(row, 0)).collect::<Result<Vec<_>, _>>()?;
        self.users(&ids).await
    }

    /// The (message, author) pairs of those `messages` that exist.
    pub async fn authors(
        &self,
        location: ChannelLocation,
        channel: Id,
        messages: &[Id],
    ) -> Result<Vec<(Id, Id)>, StorageError> {
        let mut authors = Vec::with_capacity(messages.len());
        for message in messages {
            let args = vec![channel.into(), (*message).into()];
            let found = self.read(&AUTHOR, location.hk(channel), args).await?;
            if let Some(row) = found.rows.first() {
                authors.push((*message, id(row, 0)?));
            }
        }
        Ok(authors)
    }

    /// At most `max` ids of an author's messages in a channel, from `since` on, oldest first.
    pub async fn message_ids_by(
        &self,
        location: ChannelLocation,
        channel: Id,
        author: Id,
        since: Id,
        max: u32,
    ) -> Result<Vec<Id>, StorageError> {
        let args = vec![channel.into(), since.into(), author.into(), i64::from(max).into()];
        let found = self.read(&BY_AUTHOR, location.hk(channel), args).await?;
        found.rows.iter().map(|row| id(row, 0)).collect()
    }

    async fn reactions_of(
        &self,
        location: ChannelLocation,
        channel: Id,
        message: Id,
        reader: Id,
    ) -> Result<Vec<Reaction>, StorageError> {
        let mut found = self.reader(location, channel).reactions(message, message, reader).await?;
        Ok(found.remove(&message).unwrap_or_default())
    }

    fn reader(&self, location: ChannelLocation, channel: Id) -> ChannelReader<'_> {
        let hk = location.hk(channel);
        let (shard, oldest_read) = (self.shards.of(hk), AtomicU64::new(u64::MAX));
        ChannelReader { storage: self, shard, hk, channel, freshness: Freshness::Primary, oldest_read }
    }
}

/// Reads one channel's messages, at one freshness.
struct ChannelReader<'a> {
    storage: &'a Storage,
    shard: &'a Shard,
    hk: i64,
    channel: Id,
    freshness: Freshness,
    /// The lowest position of its reads.
    oldest_read: AtomicU64,
}

impl ChannelReader<'_> {
    /// Lets a standby serve the reads if it has everything that the primary has now. What this process has seen
    /// would not do: the reader may just have written through another one. Outside the shard's home, that one has waited
    /// for the standby instead.
    async fn caught_up(self) -> Result<Self, ReadError> {
        if !self.shard.is_home() {
            return Ok(ChannelReader { freshness: self.shard.freshness_local(), ..self });
        }
        // Without a standby this needs no read, and must not count as a success of the store.
        if self.shard.freshness_seen() == Freshness::Primary {
            return Ok(self);
        }
        let read = self.shard.timeout(READ_TIMEOUT, self.shard.freshness_now());
        let read = async { read.await.unwrap_or(Err(ReadError::Deadline)) };
        Ok(ChannelReader { freshness: self.storage.guard_read(self.hk, read).await?, ..self })
    }

    /// Binds the shard-key hash and the channel as the first arguments.
    async fn read(&self, sql: &'static Sql, rest: Vec<Value>) -> Result<ReadResponse<Rows>, ReadError> {
        let args = [self.hk.into(), self.channel.into()].into_iter().chain(rest).collect();
        let read = self.shard.read(self.freshness, sql, args);
        let read = async { self.shard.timeout(READ_TIMEOUT, read).await.unwrap_or(Err(ReadError::Deadline)) };
        let found = self.storage.guard_read(self.hk, read).await?;
        self.oldest_read.fetch_min(found.at.0, Ordering::Relaxed);
        Ok(found)
    }

    /// Scans a primary key range, in smaller steps if the result exceeds the store's size limit.
    async fn scan(&self, sql: &'static Sql, bound: i64, limit: u32) -> Result<Rows, StorageError> {
        let (mut all, mut bound, mut step) = (Rows::new(), bound, limit as usize);
        while all.len() < limit as usize {
            let take = step.min(limit as usize - all.len());
            let args = vec![bound.into(), (take as i64).into()];
            match self.read(sql, args).await {
                Err(ReadError::TooMany) if step > 1 => step /= 2,
                Err(error) => return Err(error.into()),
                Ok(found) => {
                    let is_end = found.rows.len() < take;
                    all.extend(found.rows);
                    let Some(last) = all.last().filter(|_| !is_end) else { break };
                    // The bound is exclusive when descending and inclusive when ascending.
                    bound = last.int(FIRST_COLUMN)? + i64::from(std::ptr::eq(sql, &SINCE));
                }
            }
        }
        Ok(all)
    }

    /// The reactions of the messages in `from..=to`, each message's ordered by first use of the emoji.
    async fn reactions(
        &self,
        from: Id,
        to: Id,
        reader: Id,
    ) -> Result<HashMap<Id, Vec<Reaction>>, StorageError> {
        let args = vec![from.into(), to.into(), reader.into()];
        let mut all: HashMap<Id, Vec<Reaction>> = HashMap::new();
        for row in &self.read(&REACTIONS, args).await?.rows {
            let count = row.int(2)?.cast_unsigned();
            all.entry(id(row, 0)?).or_default().push(Reaction {
                count,
                me: row.int(3)? == 1,
                emoji: Emoji { id: None, name: row.text(1)?.to_owned() },
                me_burst: false,
                count_details: CountDetails { burst: 0, normal: count },
                burst_colors: Vec::new(),
            });
        }
        Ok(all)
    }
}

/// Parses the origin in the column `author`. Most messages have none.
pub(super) fn parse_origin(row: &Row, column: usize) -> Result<Origin, StorageError> {
    if row.text(column)?.contains("\"webhook_id\"") { json(row, column) } else { Ok(Origin::default()) }
}

/// Parses a message and its referenced message, if that still exists.
fn parse_with_reference(
    row: &Row,
    location: ChannelLocation,
    files_origin: &str,
) -> Result<Message, StorageError> {
    let mut message = parse_message(row, FIRST_COLUMN, location)?;
    let second = FIRST_COLUMN + COLUMNS;
    if !row.is_null(second) {
        message.referenced_message = Some(Box::new(self::parse_message(row, second, location)?));
    }
    crate::attachments::set_origin(&mut message, files_origin);
    Ok(message)
}

/// Parses the message whose columns start at `first`, in the order of `chat_history`.
fn parse_message(row: &Row, first: usize, location: ChannelLocation) -> Result<Message, StorageError> {
    let at = |column: usize| first + column;
    let (id, channel_id) = (id(row, at(0))?, id(row, 1)?);
    let reference = opt_id(row, at(6))?.map(|message_id| MessageReference {
        kind: 0,
        message_id: Some(message_id),
        channel_id: Some(channel_id),
        guild_id: location.guild(),
    });
    Ok(Message {
        id,
        channel_id,
        author: json(row, at(1))?,
        content: row.text(at(2))?.to_owned(),
        timestamp: iso(id.time()),
        edited_timestamp: opt_text(row, at(3))?,
        tts: false,
        mention_everyone: row.bool(at(7))?,
        mentions: list(row, at(8))?,
        mention_roles: list(row, at(9))?,
        attachments: list(row, at(13))?,
        embeds: rich::stored_embeds(list(row, at(10))?),
        components: rich::stored_components(list(row, at(11))?),
        reactions: Vec::new(),
        pinned: !row.is_null(at(PINNED_AT)),
        kind: super::rows::narrow_int(row, at(4))?,
        flags: row.int(at(5))?.cast_unsigned(),
        nonce: None,
        message_reference: reference,
        referenced_message: None,
        origin: parse_origin(row, at(1))?,
        thread: None,
    })
}
