//! Reads of message history, with reactions and referenced messages. `hk` is the shard-key hash.

use std::collections::HashSet;

use seawall_policy::Wall;
use seawall_store::{Position, Sql, Value};

use super::boundary::Span;
use super::channel_reader::ChannelReader;
use super::message_reader::{FIRST_COLUMN, PINNED_AT, parse_message, parse_with_reference};
use super::rows::id;
use super::tier::StoredMessage;
use super::{ChannelLocation, Storage, StorageError};
use crate::id::Id;
use crate::model::{Message, User};

/// Maximum messages per page, regardless of the requested limit.
pub const PAGE_MAX: u32 = 100;
/// Messages per read in a search by author that reaches the history tier.
const AUTHOR_SCAN_ROWS: u32 = 1000;

/// The columns of `chat_pages`, without the referenced message.
const WITHOUT_REFERENCES: Sql = Sql {
    name: "messages without references",
    text: "SELECT hk, channel_id, id, author, content, edited_at, kind, flags, reply_to, mention_everyone, mentions,
               mention_roles, embeds, components, pinned_at, attachments
           FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id > $3 ORDER BY id LIMIT $4",
};
const PINS: Sql = Sql {
    name: "pinned messages",
    text: "SELECT * FROM chat_pages WHERE hk = $1 AND channel_id = $2 AND pinned_at IS NOT NULL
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
        let mut messages = match page {
            Page::Newest => source.page(Span::before(Id(u64::MAX), limit), reader).await?,
            Page::Before(id) => source.page(Span::before(id, limit), reader).await?,
            Page::After(id) => source.page(Span::after(id, limit), reader).await?,
            Page::Around(id) => {
                let before = limit / 2;
                let mut messages = source.page(Span::since(id, limit - before), reader).await?;
                messages.extend(source.page(Span::before(id, before), reader).await?);
                messages
            }
        };

        source.complete(&mut messages).await?;
        Ok((messages, source.position()))
    }

    /// The message, emoji and user of the first `max` reactions in SQL to the messages from `from` on.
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
        let source = self.reader(location, channel);
        let mut found = source.message(id, reader).await?;
        source.complete(found.as_mut_slice()).await?;
        Ok(found)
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
        let source = self.reader(location, channel);
        let span = Span::after(after, max);
        let snapshot = source.snapshot(span, || without_references(&source, after, max)).await?;

        let span = span.until(snapshot.in_sql.last().map(|message| message.id));
        source.merge(span, snapshot, |message| message.id, |moved| source.parse_moved(moved)).await
    }

    /// At most `max` pinned messages of a channel with the time of pinning, the latest first. Pins stay in SQL.
    pub async fn pins(
        &self,
        location: ChannelLocation,
        channel: Id,
        reader: Id,
        before: Option<Wall>,
        max: usize,
    ) -> Result<Vec<(Wall, Message)>, StorageError> {
        let source = self.reader(location, channel);
        let args = vec![before.map_or(i64::MAX, |time| time.0).into(), (max as i64).into()];
        let rows = source.read(&PINS, args).await?;

        let mut times = Vec::with_capacity(rows.len());
        let mut messages = Vec::with_capacity(rows.len());
        for row in &rows {
            let mut message = parse_with_reference(row, location)?;
            source.add_reactions(std::slice::from_mut(&mut message), reader).await?;
            times.push(Wall(row.int(FIRST_COLUMN + PINNED_AT)?));
            messages.push(message);
        }

        source.complete(&mut messages).await?;
        Ok(times.into_iter().zip(messages).collect())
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
        let limit = limit.min(PAGE_MAX);
        let args: Vec<Value> = vec![message.into(), emoji.into(), after.into(), i64::from(limit).into()];

        let source = self.reader(location, channel);
        let span = Span::only(message);
        let snapshot = source.snapshot(span, || reactors_in_sql(&source, message, args.clone())).await?;
        let found = source
            .merge(span, snapshot, |_| message, |moved| Ok(moved_reactors(moved, emoji, after)))
            .await?;

        let mut ids = found.concat();
        ids.truncate(limit as usize);
        self.users(&ids).await
    }

    /// The (message, author) pairs of those `messages` that exist.
    pub async fn authors(
        &self,
        location: ChannelLocation,
        channel: Id,
        messages: &[Id],
    ) -> Result<Vec<(Id, Id)>, StorageError> {
        let source = self.reader(location, channel);
        let mut authors = Vec::with_capacity(messages.len());
        for &message in messages {
            let span = Span::only(message);
            let snapshot = source.snapshot(span, || read_ids(&source, &AUTHOR, vec![message.into()])).await?;
            let found = source.merge(span, snapshot, |_| message, |moved| Ok(moved.author_id)).await?;
            authors.extend(found.first().map(|author| (message, *author)));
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
        let source = self.reader(location, channel);
        let args: Vec<Value> = vec![since.into(), author.into(), i64::from(max).into()];
        let snapshot =
            source.snapshot(Span::since(since, 1), || read_ids(&source, &BY_AUTHOR, args.clone())).await?;
        if snapshot.segments.is_empty() {
            return Ok(snapshot.in_sql);
        }

        let mut ids = Vec::new();
        let mut after = Id(since.0.saturating_sub(1));
        while ids.len() < max as usize {
            let page = self.message_users(location, channel, (after, Id(u64::MAX)), AUTHOR_SCAN_ROWS).await?;
            let Some(last) = page.last() else { break };
            after = last.id;
            ids.extend(page.iter().filter(|message| message.author == author).map(|message| message.id));
        }
        ids.truncate(max as usize);
        Ok(ids)
    }
}

async fn read_ids(
    source: &ChannelReader<'_>,
    sql: &'static Sql,
    args: Vec<Value>,
) -> Result<Vec<Id>, StorageError> {
    source.read(sql, args).await?.iter().map(|row| id(row, 0)).collect()
}

async fn without_references(
    source: &ChannelReader<'_>,
    after: Id,
    max: u32,
) -> Result<Vec<Message>, StorageError> {
    let rows = source.read_at_most(&WITHOUT_REFERENCES, &[after.into()], max).await?;
    rows.iter().map(|row| parse_message(row, FIRST_COLUMN, source.location)).collect()
}

/// One list of users if the message is in SQL, and otherwise none.
async fn reactors_in_sql(
    source: &ChannelReader<'_>,
    message: Id,
    args: Vec<Value>,
) -> Result<Vec<Vec<Id>>, StorageError> {
    let users = read_ids(source, &REACTORS, args).await?;
    let may_have_moved = users.is_empty() && source.storage.has_tier();
    if may_have_moved && source.read(&AUTHOR, vec![message.into()]).await?.is_empty() {
        return Ok(Vec::new());
    }
    Ok(vec![users])
}

fn moved_reactors(message: &StoredMessage, emoji: &str, after: i64) -> Vec<Id> {
    let with_emoji = message.reactions.iter().filter(|reaction| reaction.emoji == emoji);
    let mut users =
        Vec::from_iter(with_emoji.map(|reaction| reaction.user).filter(|user| user.to_sql() > after));
    users.sort_unstable();
    users
}
