//! Assembles whole messages, with reactions and referenced messages, from SQL rows and from segments.

use std::collections::{BTreeMap, HashMap};

use seawall_store::{ReadError, Row, Rows, Sql, Value};

use super::boundary::{Order, Snapshot, Span};
use super::channel_reader::ChannelReader;
use super::rows::{id, json, list, opt_id, opt_text};
use super::tier::{StoredMessage, StoredReaction};
use super::{ChannelLocation, READ_TIMEOUT, StorageError};
use crate::id::Id;
use crate::model::{CountDetails, Emoji, Message, MessageReference, Origin, Reaction, iso};
use crate::{attachments, rich};

/// Columns per message in the view `chat_pages`. After `hk` and `channel_id` it has them twice: for the
/// message and for the one it replies to.
const COLUMNS: usize = 14;
pub(super) const FIRST_COLUMN: usize = 2;
/// Offset of that column among them.
pub(super) const PINNED_AT: usize = 12;

const BEFORE: Sql = Sql {
    name: "messages before",
    text: "SELECT * FROM chat_pages WHERE hk = $1 AND channel_id = $2 AND id < $3 ORDER BY id DESC LIMIT $4",
};
const SINCE: Sql = Sql {
    name: "messages since",
    text: "SELECT * FROM chat_pages WHERE hk = $1 AND channel_id = $2 AND id >= $3 ORDER BY id LIMIT $4",
};
const MESSAGE: Sql =
    Sql { name: "a message", text: "SELECT * FROM chat_pages WHERE hk = $1 AND channel_id = $2 AND id = $3" };
const REACTIONS: Sql = Sql {
    name: "reactions of some messages",
    text:
        "SELECT message_id, emoji, COUNT(*), MAX(CASE WHEN user_id = $5 THEN 1 ELSE 0 END) FROM chat_reactions
           WHERE hk = $1 AND channel_id = $2 AND message_id >= $3 AND message_id <= $4
           GROUP BY message_id, emoji ORDER BY message_id, MIN(reacted_at), emoji",
};

impl ChannelReader<'_> {
    /// The messages of a span that is open at its far end, newest first. Pass them to [`Self::complete`].
    pub(super) async fn page(&self, span: Span, reader: Id) -> Result<Vec<Message>, StorageError> {
        let snapshot = self.snapshot(span, || self.page_in_sql(span, reader)).await?;
        let mut messages = self.merge_messages(span, snapshot, reader).await?;
        if span.order == Order::OldestFirst {
            messages.reverse();
        }
        Ok(messages)
    }

    /// Pass the message to [`Self::complete`].
    pub(super) async fn message(&self, id: Id, reader: Id) -> Result<Option<Message>, StorageError> {
        let span = Span::only(id);
        let snapshot = self.snapshot(span, || self.message_in_sql(id, reader)).await?;
        Ok(self.merge_messages(span, snapshot, reader).await?.pop())
    }

    /// Adds the referenced messages that SQL could not join, and the URLs of attachments.
    pub(super) async fn complete(&self, messages: &mut [Message]) -> Result<(), StorageError> {
        if self.storage.has_tier() {
            Box::pin(self.add_references(messages)).await;
        }

        for message in messages {
            attachments::set_origin(message, self.storage.files_origin());
            self.storage.sign_urls(message).await?;
        }
        Ok(())
    }

    /// A failure only marks the replies, so that one reply to an old message cannot make recent history unreadable.
    async fn add_references(&self, messages: &mut [Message]) {
        let mut has_failed = false;
        for at in 0..messages.len() {
            let Some(target) = missing_reference(&messages[at]) else { continue };
            let mut found = messages.iter().find(|message| message.id == target).cloned();

            if found.is_none() && !has_failed {
                match self.referenced(target).await {
                    Ok(message) => found = message,
                    Err(error) => {
                        tracing::debug!(%error, "cannot read a referenced message");
                        has_failed = true;
                    }
                }
            }

            messages[at].is_reference_unavailable = found.is_none() && has_failed;
            messages[at].referenced_message = found.map(as_reference);
        }
    }

    /// Waits for one attempt only, because recent history and a guild's actor depend on it.
    async fn referenced(&self, id: Id) -> Result<Option<Message>, StorageError> {
        let limit = self.storage.tier().map_or(READ_TIMEOUT, |tier| tier.config.timeout);
        let span = Span::only(id);
        let snapshot = self.snapshot(span, || self.message_in_sql(id, Id(0))).await?;
        let merged = tokio::time::timeout(limit, self.merge_messages(span, snapshot, Id(0))).await;
        Ok(merged.unwrap_or(Err(StorageError::Timeout))?.pop())
    }

    async fn merge_messages(
        &self,
        span: Span,
        snapshot: Snapshot<Message>,
        reader: Id,
    ) -> Result<Vec<Message>, StorageError> {
        let convert = |moved: &StoredMessage| -> Result<Message, StorageError> {
            Ok(Message { reactions: count_reactions(&moved.reactions, reader), ..self.parse_moved(moved)? })
        };
        self.merge(span, snapshot, |message| message.id, convert).await
    }

    /// Parses a moved message, without its reactions, as the row of `chat_pages` that it was.
    pub(super) fn parse_moved(&self, moved: &StoredMessage) -> Result<Message, StorageError> {
        let columns: [Value; FIRST_COLUMN + COLUMNS] = [
            self.location.hk(self.channel).into(),
            self.channel.into(),
            moved.id.into(),
            moved.author.as_str().into(),
            moved.content.as_str().into(),
            moved.edited_at.as_deref().into(),
            moved.kind.into(),
            moved.flags.into(),
            moved.reply_to.into(),
            moved.mention_everyone.into(),
            moved.mentions.as_deref().into(),
            moved.mention_roles.as_deref().into(),
            moved.embeds.as_deref().into(),
            moved.components.as_deref().into(),
            Value::Null,
            moved.attachments.as_deref().into(),
        ];
        parse_message(&Row::from(Vec::from(columns)), FIRST_COLUMN, self.location)
    }

    async fn message_in_sql(&self, id: Id, reader: Id) -> Result<Vec<Message>, StorageError> {
        // At once, because the guild's other messages wait while a reply reads its target.
        let (rows, reactions) =
            tokio::join!(self.read(&MESSAGE, vec![id.into()]), self.reactions_between(id, id, reader));
        let Some(row) = rows?.pop() else { return Ok(Vec::new()) };

        let mut message = parse_with_reference(&row, self.location)?;
        message.reactions = reactions?.remove(&id).unwrap_or_default();
        Ok(vec![message])
    }

    /// Scans a primary key range, in smaller steps if the result exceeds the store's size limit.
    async fn page_in_sql(&self, span: Span, reader: Id) -> Result<Vec<Message>, StorageError> {
        // The bound is exclusive when descending and inclusive when ascending.
        let (sql, mut bound) = match span.order {
            Order::NewestFirst => (&BEFORE, span.last.saturating_add(1)),
            Order::OldestFirst => (&SINCE, span.first),
        };

        let mut all = Rows::new();
        let mut step = span.limit;
        while all.len() < span.limit {
            let take = step.min(span.limit - all.len());
            match self.read(sql, vec![bound.into(), (take as i64).into()]).await {
                Err(ReadError::TooMany) if step > 1 => step /= 2,
                Err(error) => return Err(error.into()),
                Ok(rows) => {
                    let is_end = rows.len() < take;
                    all.extend(rows);
                    let Some(last) = all.last().filter(|_| !is_end) else { break };
                    bound = last.int(FIRST_COLUMN)? + i64::from(span.order == Order::OldestFirst);
                }
            }
        }
        self.assemble(&all, reader).await
    }

    async fn assemble(&self, rows: &[Row], reader: Id) -> Result<Vec<Message>, StorageError> {
        let mut messages = Vec::with_capacity(rows.len());
        for row in rows {
            messages.push(parse_with_reference(row, self.location)?);
        }
        self.add_reactions(&mut messages, reader).await?;
        Ok(messages)
    }

    /// Reads the reactions of consecutive messages in SQL, each message's ordered by first use of the emoji.
    pub(super) async fn add_reactions(
        &self,
        messages: &mut [Message],
        reader: Id,
    ) -> Result<(), StorageError> {
        let Some((first, last)) = messages.first().zip(messages.last()) else { return Ok(()) };
        let mut all = self.reactions_between(first.id.min(last.id), first.id.max(last.id), reader).await?;

        for message in messages {
            message.reactions = all.remove(&message.id).unwrap_or_default();
        }
        Ok(())
    }

    async fn reactions_between(
        &self,
        first: Id,
        last: Id,
        reader: Id,
    ) -> Result<HashMap<Id, Vec<Reaction>>, StorageError> {
        let args = vec![first.into(), last.into(), reader.into()];
        let mut all: HashMap<Id, Vec<Reaction>> = HashMap::new();
        for row in &self.read(&REACTIONS, args).await? {
            let found = reaction(row.text(1)?, row.int(2)?.cast_unsigned(), row.int(3)? == 1);
            all.entry(id(row, 0)?).or_default().push(found);
        }
        Ok(all)
    }
}

fn missing_reference(message: &Message) -> Option<Id> {
    message.message_reference.as_ref()?.message_id.filter(|_| message.referenced_message.is_none())
}

/// Reduces a message to what the join in `chat_pages` returns.
fn as_reference(message: Message) -> Box<Message> {
    Box::new(Message {
        reactions: Vec::new(),
        referenced_message: None,
        is_reference_unavailable: false,
        ..message
    })
}

/// [`REACTIONS`] for a moved message.
fn count_reactions(all: &[StoredReaction], reader: Id) -> Vec<Reaction> {
    let mut by_emoji: BTreeMap<&str, Vec<&StoredReaction>> = BTreeMap::new();
    for one in all {
        by_emoji.entry(one.emoji.as_str()).or_default().push(one);
    }

    let mut groups = Vec::from_iter(by_emoji);
    groups.sort_by_cached_key(|(_, group)| group.iter().map(|one| one.reacted_at).min());

    let mut counted = Vec::with_capacity(groups.len());
    for (emoji, group) in groups {
        counted.push(reaction(emoji, group.len() as u64, group.iter().any(|one| one.user == reader)));
    }
    counted
}

fn reaction(emoji: &str, count: u64, me: bool) -> Reaction {
    Reaction {
        count,
        me,
        emoji: Emoji { id: None, name: emoji.to_owned() },
        me_burst: false,
        count_details: CountDetails { burst: 0, normal: count },
        burst_colors: Vec::new(),
    }
}

/// Parses the origin in the column `author`. Most messages have none.
pub(super) fn parse_origin(row: &Row, column: usize) -> Result<Origin, StorageError> {
    if row.text(column)?.contains("\"webhook_id\"") { json(row, column) } else { Ok(Origin::default()) }
}

/// Parses a message and its referenced message, if that is in SQL.
pub(super) fn parse_with_reference(row: &Row, location: ChannelLocation) -> Result<Message, StorageError> {
    let mut message = parse_message(row, FIRST_COLUMN, location)?;
    let second = FIRST_COLUMN + COLUMNS;
    if !row.is_null(second) {
        message.referenced_message = Some(Box::new(parse_message(row, second, location)?));
    }
    Ok(message)
}

/// Parses the message whose columns start at `first`, in the order of `chat_pages`.
pub(super) fn parse_message(
    row: &Row,
    first: usize,
    location: ChannelLocation,
) -> Result<Message, StorageError> {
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
        is_reference_unavailable: false,
        origin: parse_origin(row, at(1))?,
        thread: None,
    })
}
