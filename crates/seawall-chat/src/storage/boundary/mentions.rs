//! A moved message that mentions anyone leaves a short row in SQL, so that unread counts and the inbox find it without
//! reading segments. `hk` is the shard-key hash.

use seawall_store::{Op, Sql};

use crate::storage::mentions::{has_mention, mention_key};
use crate::storage::tier::Segment;

pub(in crate::storage) const SCHEMA: &str = "
    -- mentions is NULL if mention_key names the only user.
    CREATE TABLE chat_moved_mentions (
        hk BIGINT NOT NULL,
        channel_id BIGINT NOT NULL,
        id BIGINT NOT NULL,
        author_id BIGINT NOT NULL,
        mention_key TEXT NOT NULL,
        mention_everyone BOOLEAN NOT NULL,
        mentions TEXT,
        mention_roles TEXT,
        PRIMARY KEY (hk, channel_id, id)
    );
    CREATE INDEX chat_moved_mentions_channel ON chat_moved_mentions (hk, channel_id, mention_key, id);
    CREATE INDEX chat_moved_mentions_guild ON chat_moved_mentions (hk, mention_key, id);";

const COPY: Sql = Sql {
    name: "copy the mentions in a segment's range",
    text: concat!(
        "INSERT INTO chat_moved_mentions
             (hk, channel_id, id, author_id, mention_everyone, mention_roles, mention_key, mentions)
         SELECT hk, channel_id, id, author_id, mention_everyone, mention_roles, ",
        mention_key!(),
        ", CASE WHEN ",
        mention_key!(),
        " = '' THEN mentions END
         FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id >= $3 AND id <= $4 AND ",
        has_mention!()
    ),
};
const TRIM: Sql = Sql {
    name: "delete the copied mentions of messages that stay",
    text: "DELETE FROM chat_moved_mentions WHERE hk = $1 AND channel_id = $2 AND id IN
               (SELECT m.id FROM chat_messages AS m
                WHERE m.hk = $1 AND m.channel_id = $2 AND m.id >= $3 AND m.id <= $4)",
};
const DELETE: Sql = Sql {
    name: "delete a segment's mentions",
    text: "DELETE FROM chat_moved_mentions WHERE hk = $1 AND channel_id = $2 AND id >= $3 AND id <= $4",
};

/// Commit it before the deletion of a new segment's rows.
pub(in crate::storage) fn mentions_copy(segment: &Segment) -> Op {
    in_range(&COPY, segment)
}

/// Commit it after that deletion, which spares some rows of the range, such as pins.
pub(in crate::storage) fn mentions_trim(segment: &Segment) -> Op {
    in_range(&TRIM, segment)
}

/// Commit it when a segment's messages are deleted or return to SQL.
pub(in crate::storage) fn mentions_delete(segment: &Segment) -> Op {
    in_range(&DELETE, segment)
}

fn in_range(sql: &'static Sql, segment: &Segment) -> Op {
    Op::any(
        sql,
        vec![segment.hk.into(), segment.channel.into(), segment.first_id.into(), segment.last_id.into()],
    )
}
