//! The index of segments, which is on the shard of their channel. `hk` is the shard-key hash.

use seawall_store::limits::READ_TIME_MAX;
use seawall_store::{Expect, Op, Sql, Value};

use super::Segment;
use crate::id::Id;
use crate::storage::boundary::mentions_delete;
use crate::storage::{Storage, StorageError};

pub(in crate::storage) const SCHEMA: &str = "
    CREATE TABLE chat_segments (
        hk BIGINT NOT NULL,
        channel_id BIGINT NOT NULL,
        first_id BIGINT NOT NULL,
        last_id BIGINT NOT NULL,
        bucket BIGINT NOT NULL,
        id BIGINT NOT NULL,
        version BIGINT NOT NULL,
        messages BIGINT NOT NULL,
        bytes BIGINT NOT NULL,
        checksum BIGINT NOT NULL,
        PRIMARY KEY (hk, channel_id, first_id)
    );
    -- The version rises for each segment that is added or removed. Rows are never deleted, so none repeats.
    CREATE TABLE chat_segment_versions (
        hk BIGINT NOT NULL,
        channel_id BIGINT NOT NULL,
        version BIGINT NOT NULL,
        removals BIGINT NOT NULL,
        PRIMARY KEY (hk, channel_id)
    );

    -- Joins each message to the one it replies to, so that a page takes one scan.
    CREATE VIEW chat_pages AS
        SELECT m.hk AS hk, m.channel_id AS channel_id,
               m.id AS id, m.author AS author, m.content AS content, m.edited_at AS edited_at,
               m.kind AS kind, m.flags AS flags, m.reply_to AS reply_to,
               m.mention_everyone AS mention_everyone, m.mentions AS mentions,
               m.mention_roles AS mention_roles, m.embeds AS embeds, m.components AS components,
               m.pinned_at AS pinned_at, m.attachments AS attachments,
               r.id AS r_id, r.author AS r_author, r.content AS r_content, r.edited_at AS r_edited_at,
               r.kind AS r_kind, r.flags AS r_flags, r.reply_to AS r_reply_to,
               r.mention_everyone AS r_mention_everyone, r.mentions AS r_mentions,
               r.mention_roles AS r_mention_roles, r.embeds AS r_embeds, r.components AS r_components,
               r.pinned_at AS r_pinned_at, r.attachments AS r_attachments
        FROM chat_messages AS m LEFT JOIN chat_messages AS r
            ON r.hk = m.hk AND r.channel_id = m.channel_id AND r.id = m.reply_to;
    -- Older releases read these two views, and would show moved history as empty. So each segment adds a row whose id
    -- overflows, which fails every read of its channel on both engines. SQLite would skip a condition for an empty page.
    -- The union is below the join, and its types match, so that both engines still read a page in index order.
    DROP VIEW chat_said;
    DROP VIEW chat_history;
    CREATE VIEW chat_history AS
        SELECT m.*,
               r.id AS r_id, r.author AS r_author, r.content AS r_content, r.edited_at AS r_edited_at,
               r.kind AS r_kind, r.flags AS r_flags, r.reply_to AS r_reply_to,
               r.mention_everyone AS r_mention_everyone, r.mentions AS r_mentions,
               r.mention_roles AS r_mention_roles, r.embeds AS r_embeds, r.components AS r_components,
               r.pinned_at AS r_pinned_at, r.attachments AS r_attachments
        FROM (SELECT hk, channel_id, id, author, content, edited_at, kind, flags, reply_to, mention_everyone, mentions,
                     mention_roles, embeds, components, pinned_at, attachments
              FROM chat_messages
              UNION ALL
              SELECT hk, channel_id, CAST(abs(version - version - 9223372036854775807 - 1) AS BIGINT),
                     CAST(NULL AS TEXT), CAST(NULL AS TEXT), CAST(NULL AS TEXT), bytes, bytes, bytes,
                     CAST(NULL AS BOOLEAN), CAST(NULL AS TEXT), CAST(NULL AS TEXT), CAST(NULL AS TEXT),
                     CAST(NULL AS TEXT), bytes, CAST(NULL AS TEXT)
              FROM chat_segments) AS m
        LEFT JOIN chat_messages AS r ON r.hk = m.hk AND r.channel_id = m.channel_id AND r.id = m.reply_to;
    CREATE VIEW chat_said AS
        SELECT hk, channel_id, id, author, content, edited_at, kind, flags, reply_to, mention_everyone, mentions,
               mention_roles, embeds, components, pinned_at, r_id, r_author, r_content, r_edited_at, r_kind, r_flags,
               r_reply_to, r_mention_everyone, r_mentions, r_mention_roles, r_embeds, r_components, r_pinned_at
        FROM chat_history;";

const BEFORE: Sql = Sql {
    name: "segments before",
    text: "SELECT * FROM chat_segments WHERE hk = $1 AND channel_id = $2 AND first_id < $3
           ORDER BY first_id DESC LIMIT $4",
};
/// Ranges are disjoint, so of those that start earlier only the last can reach `$3`.
const SINCE: Sql = Sql {
    name: "segments since",
    text: "SELECT * FROM chat_segments WHERE hk = $1 AND channel_id = $2 AND last_id >= $3
               AND first_id >= COALESCE((SELECT MAX(s.first_id) FROM chat_segments AS s
                                         WHERE s.hk = $1 AND s.channel_id = $2 AND s.first_id <= $3), $3)
           ORDER BY first_id LIMIT $4",
};
const AFTER: Sql = Sql {
    name: "a page of all segments",
    text: "SELECT * FROM chat_segments WHERE (hk, channel_id, first_id) > ($1, $2, $3)
           ORDER BY hk, channel_id, first_id LIMIT $4",
};
const FIND: Sql = Sql {
    name: "a segment",
    text: "SELECT id FROM chat_segments WHERE hk = $1 AND channel_id = $2 AND first_id = $3 AND id = $4",
};
const ANY: Sql = Sql { name: "any segment", text: "SELECT hk FROM chat_segments LIMIT $1" };
const TOTALS: Sql = Sql {
    name: "the totals of all segments",
    text:
        "SELECT COUNT(*), CAST(COALESCE(SUM(messages), 0) AS BIGINT), CAST(COALESCE(SUM(bytes), 0) AS BIGINT)
           FROM chat_segments",
};
const INSERT: Sql = Sql {
    name: "index a segment",
    text: "INSERT INTO chat_segments (hk, channel_id, first_id, last_id, bucket, id, version, messages, bytes, checksum)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)",
};
const DELETE: Sql = Sql {
    name: "unindex a segment",
    text: "DELETE FROM chat_segments WHERE hk = $1 AND channel_id = $2 AND first_id = $3 AND id = $4",
};
const VERSION: Sql = Sql {
    name: "the version of a channel's segments",
    text: "SELECT version FROM chat_segment_versions WHERE hk = $1 AND channel_id = $2",
};
const OTHER_VERSION: Sql = Sql {
    name: "check the version of a channel's segments",
    text: "SELECT version FROM chat_segment_versions WHERE hk = $1 AND channel_id = $2 AND version <> $3",
};
const ADVANCE: Sql = Sql {
    name: "advance the version of a channel's segments",
    text: "INSERT INTO chat_segment_versions (hk, channel_id, version, removals) VALUES ($1, $2, 1, $3)
           ON CONFLICT (hk, channel_id) DO UPDATE
           SET version = chat_segment_versions.version + 1, removals = chat_segment_versions.removals + $3",
};
const RAISE: Sql = Sql {
    name: "raise the version of a channel's segments",
    text: "INSERT INTO chat_segment_versions (hk, channel_id, version, removals) VALUES ($1, $2, $3, 0)
           ON CONFLICT (hk, channel_id) DO UPDATE SET version = $3 WHERE chat_segment_versions.version < $3",
};

/// What the index names.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) segments: i64,
    pub(crate) messages: i64,
    pub(crate) bytes: i64,
}

/// Conflicts unless the channel's index is still at `version`.
pub(crate) fn version_guard(hk: i64, channel: Id, version: i64) -> Op {
    Op { sql: &OTHER_VERSION, args: vec![hk.into(), channel.into(), version.into()], expect: Expect::Rows(0) }
}

pub(super) fn add_ops(segment: &Segment) -> [Op; 2] {
    [Op::one(&INSERT, segment.values()), change_version(&ADVANCE, segment, 0)]
}

pub(super) fn remove_ops(segment: &Segment) -> [Op; 2] {
    [Op::one(&DELETE, key(segment)), change_version(&ADVANCE, segment, 1)]
}

/// Takes a segment's messages out of the tier. The first statement conflicts if it is not indexed.
pub(crate) fn discard_ops(segment: &Segment) -> Vec<Op> {
    remove_ops(segment).into_iter().chain([mentions_delete(segment)]).collect()
}

/// Conflicts if the segment is indexed. Otherwise it never will be, even if its mover has only stalled.
pub(super) fn exclude_ops(segment: &Segment) -> Vec<Op> {
    let is_absent = Op { sql: &FIND, args: key(segment), expect: Expect::Rows(0) };
    vec![is_absent, change_version(&RAISE, segment, segment.version)]
}

fn change_version(sql: &'static Sql, segment: &Segment, value: i64) -> Op {
    Op::any(sql, vec![segment.hk.into(), segment.channel.into(), value.into()])
}

fn key(segment: &Segment) -> Vec<Value> {
    vec![segment.hk.into(), segment.channel.into(), segment.first_id.into(), segment.id.into()]
}

impl Storage {
    pub(crate) async fn segments_version(&self, hk: i64, channel: Id) -> Result<i64, StorageError> {
        let found = self.read(&VERSION, hk, vec![channel.into()]).await?;
        Ok(found.rows.first().map_or(Ok(0), |row| row.int(0))?)
    }

    /// At most `max` segments with a message before `before`, newest first.
    pub(crate) async fn segments_before(
        &self,
        hk: i64,
        channel: Id,
        before: i64,
        max: u32,
    ) -> Result<Vec<Segment>, StorageError> {
        let found =
            self.read(&BEFORE, hk, vec![channel.into(), before.into(), i64::from(max).into()]).await?;
        found.rows.iter().map(|row| Ok(Segment::from_row(row)?)).collect()
    }

    /// At most `max` segments with a message from `from` on, oldest first.
    pub(crate) async fn segments_since(
        &self,
        hk: i64,
        channel: Id,
        from: i64,
        max: u32,
    ) -> Result<Vec<Segment>, StorageError> {
        let found = self.read(&SINCE, hk, vec![channel.into(), from.into(), i64::from(max).into()]).await?;
        found.rows.iter().map(|row| Ok(Segment::from_row(row)?)).collect()
    }

    /// The next `max` segments of all channels.
    pub(crate) async fn segments_after(
        &self,
        after: Option<Segment>,
        max: usize,
    ) -> Result<Vec<Segment>, StorageError> {
        let start = after.map_or([i64::MIN; 3], |segment| [segment.hk, segment.channel, segment.first_id]);
        let rows = self.merged(&AFTER, start.map(Value::Int).into(), max).await?;
        rows.iter().map(|row| Ok(Segment::from_row(row)?)).collect()
    }

    pub(super) async fn is_segment_indexed(&self, segment: &Segment) -> Result<bool, StorageError> {
        Ok(!self.read(&FIND, segment.hk, key(segment).split_off(1)).await?.rows.is_empty())
    }

    pub(super) async fn has_segments(&self) -> Result<bool, StorageError> {
        Ok(!self.merged(&ANY, Vec::new(), 1).await?.is_empty())
    }

    /// Scans the whole index.
    pub(crate) async fn segment_totals(&self) -> Result<Totals, StorageError> {
        let mut totals = Totals::default();
        for shard in 0..self.shards.len() {
            for row in self.shards.get(shard).query(&TOTALS, Vec::new(), READ_TIME_MAX).await? {
                totals.segments += row.int(0)?;
                totals.messages += row.int(1)?;
                totals.bytes += row.int(2)?;
            }
        }
        Ok(totals)
    }
}
