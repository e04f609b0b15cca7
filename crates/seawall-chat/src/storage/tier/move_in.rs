//! Moves a channel's old rows into segments, about one segment per step. `hk` is the shard-key hash.

use seawall_store::{Batch, ReadError, Sql};

use super::index::{add_ops, remove_ops};
use super::load::duplicate;
use super::message::encode;
use super::{Segment, StoredMessage, StoredReaction, Tier, TierError, pack, version_guard};
use crate::id::Id;
use crate::storage::boundary::{mentions_copy, mentions_trim};
use crate::storage::rows::id;
use crate::storage::{ChannelLocation, Storage, StorageError};

/// The width of a time bucket.
const DAY_MS: i64 = 86_400_000;

const ANY_OLD: Sql = Sql {
    name: "any old message",
    text: "SELECT id FROM chat_messages
           WHERE hk = $1 AND channel_id = $2 AND id > $3 AND id < $4 AND pinned_at IS NULL ORDER BY id LIMIT 1",
};
const MOVABLE: Sql = Sql {
    name: "messages to move",
    text: "SELECT id, author_id, author, content, edited_at, kind, flags, nonce, reply_to, mention_everyone, mentions,
               mention_roles, embeds, components, attachments
           FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id > $3 AND id < $4 AND pinned_at IS NULL
           ORDER BY id LIMIT $5",
};
const REACTIONS: Sql = Sql {
    name: "reactions to move",
    text: "SELECT message_id, emoji, user_id, reacted_at FROM chat_reactions
           WHERE hk = $1 AND channel_id = $2 AND message_id >= $3 AND message_id <= $4
           ORDER BY message_id, emoji, user_id LIMIT $5",
};

/// The messages of a channel that may move. Both bounds are excluded.
#[derive(Debug, Clone, Copy)]
pub(super) struct Movable {
    pub(super) hk: i64,
    pub(super) channel: Id,
    pub(super) after: i64,
    pub(super) before: i64,
}

/// One step.
#[derive(Default)]
pub(super) struct Move {
    /// The next step starts after this message.
    pub(super) last: i64,
    /// The version of the index that it was built from.
    version: i64,
    /// The rows that leave SQL. Empty if the step skips a message that fits no segment.
    rows: Vec<StoredMessage>,
    /// The segment that they are merged with.
    replaced: Option<Segment>,
    /// The new segments, with their bodies.
    pub(super) segments: Vec<(Segment, Vec<u8>)>,
}

impl Storage {
    /// Moves some messages between `after` and `cutoff`. Returns the next step's `after`, or `None` at the end.
    pub(crate) async fn move_step(
        &self,
        tier: &Tier,
        location: ChannelLocation,
        channel: Id,
        after: i64,
        cutoff: Id,
    ) -> Result<Option<i64>, TierError> {
        let hk = location.hk(channel);
        if self.read(&ANY_OLD, hk, vec![channel.into(), after.into(), cutoff.into()]).await?.rows.is_empty() {
            return Ok(None);
        }

        let before = self.movable_before(location, channel).await?.min(cutoff.to_sql());
        let movable = Movable { hk, channel, after, before };
        let Some(step) = self.plan_move(movable).await? else { return Ok(None) };

        for (segment, body) in &step.segments {
            tier.client.check_holder(&tier.identity).await?;
            self.check_durability(tier).await?;
            self.back_up_segment(segment, body).await?;
            tier.client.put(&tier.identity, segment, body).await?;
        }
        tier.moved.inc_by(self.commit_move(movable, &step).await?);
        Ok(Some(step.last))
    }

    pub(super) async fn plan_move(&self, movable: Movable) -> Result<Option<Move>, StorageError> {
        let Movable { hk, channel, .. } = movable;
        let version = self.segments_version(hk, channel).await?;
        let mut rows = self.movable_rows(movable).await?;
        let Some(first) = rows.first().map(|row| row.id.to_sql()) else { return Ok(None) };
        self.attach_reactions(movable, &mut rows).await?;

        // Stop at the next segment, so that ranges stay disjoint.
        let following = self.segments_since(hk, channel, first, 2).await?;
        if let Some(next) = following.iter().find(|segment| segment.first_id > first) {
            rows.retain(|row| row.id.to_sql() < next.first_id);
        }
        rows.truncate(pack::fitting(&rows));
        if rows.is_empty() {
            return Ok(Some(Move { last: first, ..Move::default() }));
        }

        let previous = self.segments_before(hk, channel, first + 1, 1).await?.pop();
        let replaced = previous.filter(|segment| segment.last_id >= first || pack::is_small(segment));
        let mut merged = rows.clone();
        if let Some(segment) = &replaced {
            merged.extend_from_slice(&self.load_to_replace(segment).await?);
            merged.sort_by_key(|message| message.id);
            if merged.windows(2).any(|pair| pair[0].id == pair[1].id) {
                // Unless another mover has just taken these rows, the data is damaged.
                let is_current = self.segments_version(hk, channel).await? == version;
                return Err(if is_current { duplicate(segment) } else { StorageError::Busy });
            }
        }

        let parts = pack::split(&merged).into_iter();
        let segments = parts.map(|part| build(movable, version + 1, part)).collect::<Result<_, _>>()?;
        let last = rows.last().map_or(first, |row| row.id.to_sql());
        Ok(Some(Move { last, version, rows, replaced, segments }))
    }

    /// Swaps the rows for their segments, which must be durable. Returns how many messages moved: none if anything has
    /// changed since the plan. The next pass then takes them.
    pub(super) async fn commit_move(&self, movable: Movable, step: &Move) -> Result<u64, StorageError> {
        if step.rows.is_empty() {
            return Ok(0);
        }

        let Movable { hk, channel, .. } = movable;
        let mut ops = vec![version_guard(hk, channel, step.version)];
        ops.extend(step.replaced.iter().flat_map(remove_ops));
        ops.extend(step.segments.iter().flat_map(|(segment, _)| add_ops(segment)));
        ops.extend(step.segments.iter().map(|(segment, _)| mentions_copy(segment)));
        ops.extend(step.rows.iter().flat_map(|row| row.delete_ops(hk, channel.to_sql())));
        ops.extend(step.segments.iter().map(|(segment, _)| mentions_trim(segment)));

        match self.commit_tier(Batch::new(hk, ops)).await {
            Err(StorageError::Conflict { .. }) => Ok(0),
            result => result.map(|()| step.rows.len() as u64),
        }
    }

    async fn movable_rows(&self, movable: Movable) -> Result<Vec<StoredMessage>, StorageError> {
        let Movable { hk, channel, after, before } = movable;
        let mut max = pack::MESSAGES_MAX as i64;
        loop {
            let args = vec![channel.into(), after.into(), before.into(), max.into()];
            match self.read_raw(&MOVABLE, hk, args).await {
                Err(ReadError::TooMany) if max > 1 => max /= 2,
                found => return found?.rows.iter().map(StoredMessage::from_columns).collect(),
            }
        }
    }

    /// Reads at most one segment's worth of reactions, and drops the messages that may have more.
    async fn attach_reactions(
        &self,
        movable: Movable,
        rows: &mut Vec<StoredMessage>,
    ) -> Result<(), StorageError> {
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Ok(()) };
        let args =
            vec![movable.channel.into(), first.id.into(), last.id.into(), (pack::ROWS_MAX as i64).into()];
        let found = self.read(&REACTIONS, movable.hk, args).await?.rows;

        if let Some(last) = found.get(pack::ROWS_MAX - 1) {
            let incomplete = id(last, 0)?;
            rows.retain(|row| row.id < incomplete);
        }
        for reaction in &found {
            if let Ok(index) = rows.binary_search_by_key(&id(reaction, 0)?, |row| row.id) {
                rows[index].reactions.push(StoredReaction {
                    emoji: reaction.text(1)?.to_owned(),
                    user: id(reaction, 2)?,
                    reacted_at: reaction.int(3)?,
                });
            }
        }
        Ok(())
    }
}

/// A new segment and its body. `messages` is sorted and not empty.
fn build(
    movable: Movable,
    version: i64,
    messages: &[StoredMessage],
) -> Result<(Segment, Vec<u8>), StorageError> {
    let random = seawall_net::random::bytes().map_err(|fault| StorageError::Failed(fault.to_string()))?;
    let body = encode(messages);
    let segment = Segment {
        hk: movable.hk,
        channel: movable.channel.to_sql(),
        first_id: messages[0].id.to_sql(),
        last_id: messages[messages.len() - 1].id.to_sql(),
        bucket: messages[0].id.time().0 / DAY_MS,
        id: i64::from_le_bytes(random),
        version,
        messages: messages.len() as i64,
        bytes: body.len() as i64,
        checksum: seawall_history::checksum(&body),
    };
    Ok((segment, body))
}
