//! A message as a segment holds it, and the statements that take it out of SQL and put it back.
//! `hk` is the shard-key hash.
//!
//! A segment's body is a JSON array of these, so the names of the fields are a stored format. Unknown fields are an
//! error, because recalling such a message would lose them.

use seawall_store::{Op, Row, Sql, StorageError, Value};
use serde::{Deserialize, Serialize};

use crate::id::Id;
use crate::storage::rows::{id, opt_id, opt_text};

const INSERT: Sql = Sql {
    name: "recall a message",
    text: "INSERT INTO chat_messages (hk, channel_id, id, author_id, author, content, edited_at, kind, flags, nonce,
               reply_to, mention_everyone, mentions, mention_roles, embeds, components, attachments)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17)",
};
const DELETE_UNCHANGED: Sql = Sql {
    name: "delete a moved message",
    text: "DELETE FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id = $3 AND author_id = $4 AND author = $5
               AND content = $6 AND edited_at IS NOT DISTINCT FROM $7 AND kind = $8 AND flags = $9
               AND nonce IS NOT DISTINCT FROM $10 AND reply_to IS NOT DISTINCT FROM $11 AND mention_everyone = $12
               AND mentions IS NOT DISTINCT FROM $13 AND mention_roles IS NOT DISTINCT FROM $14
               AND embeds IS NOT DISTINCT FROM $15 AND components IS NOT DISTINCT FROM $16
               AND attachments IS NOT DISTINCT FROM $17 AND pinned_at IS NULL
               AND NOT EXISTS (SELECT 1 FROM chat_reactions AS r
                               WHERE r.hk = $1 AND r.channel_id = $2 AND r.message_id = $3)",
};
const INSERT_REACTION: Sql = Sql {
    name: "recall a reaction",
    text: "INSERT INTO chat_reactions (hk, channel_id, message_id, emoji, user_id, reacted_at)
           VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT (hk, channel_id, message_id, emoji, user_id) DO NOTHING",
};
const DELETE_REACTION: Sql = Sql {
    name: "delete a moved reaction",
    text: "DELETE FROM chat_reactions
           WHERE hk = $1 AND channel_id = $2 AND message_id = $3 AND emoji = $4 AND user_id = $5 AND reacted_at = $6",
};

/// The columns of an unpinned row of `chat_messages`, verbatim, and its reactions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredMessage {
    pub(crate) id: Id,
    pub(crate) author_id: Id,
    pub(crate) author: String,
    pub(crate) content: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) edited_at: Option<String>,
    pub(crate) kind: i64,
    pub(crate) flags: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) nonce: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reply_to: Option<Id>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) mention_everyone: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mentions: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mention_roles: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) embeds: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) components: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) attachments: Option<String>,
    /// Ordered by emoji and user.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) reactions: Vec<StoredReaction>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredReaction {
    pub(crate) emoji: String,
    pub(crate) user: Id,
    pub(crate) reacted_at: i64,
}

impl StoredMessage {
    /// Parses columns in the order of the fields.
    pub(super) fn from_columns(row: &Row) -> Result<StoredMessage, StorageError> {
        Ok(StoredMessage {
            id: id(row, 0)?,
            author_id: id(row, 1)?,
            author: row.text(2)?.to_owned(),
            content: row.text(3)?.to_owned(),
            edited_at: opt_text(row, 4)?,
            kind: row.int(5)?,
            flags: row.int(6)?,
            nonce: opt_text(row, 7)?,
            reply_to: opt_id(row, 8)?,
            mention_everyone: row.bool(9)?,
            mentions: opt_text(row, 10)?,
            mention_roles: opt_text(row, 11)?,
            embeds: opt_text(row, 12)?,
            components: opt_text(row, 13)?,
            attachments: opt_text(row, 14)?,
            reactions: Vec::new(),
        })
    }

    pub(super) fn insert_ops(&self, hk: i64, channel: i64) -> Vec<Op> {
        let mut ops = vec![Op::any(&INSERT, self.args(hk, channel))];
        ops.extend(self.reaction_args(hk, channel).map(|args| Op::any(&INSERT_REACTION, args)));
        ops
    }

    /// They conflict if the message or its reactions have changed.
    pub(super) fn delete_ops(&self, hk: i64, channel: i64) -> Vec<Op> {
        let mut ops =
            Vec::from_iter(self.reaction_args(hk, channel).map(|args| Op::one(&DELETE_REACTION, args)));
        ops.push(Op::one(&DELETE_UNCHANGED, self.args(hk, channel)));
        ops
    }

    fn args(&self, hk: i64, channel: i64) -> Vec<Value> {
        vec![
            hk.into(),
            channel.into(),
            self.id.into(),
            self.author_id.into(),
            self.author.as_str().into(),
            self.content.as_str().into(),
            self.edited_at.as_deref().into(),
            self.kind.into(),
            self.flags.into(),
            self.nonce.as_deref().into(),
            self.reply_to.into(),
            self.mention_everyone.into(),
            self.mentions.as_deref().into(),
            self.mention_roles.as_deref().into(),
            self.embeds.as_deref().into(),
            self.components.as_deref().into(),
            self.attachments.as_deref().into(),
        ]
    }

    fn reaction_args(&self, hk: i64, channel: i64) -> impl Iterator<Item = Vec<Value>> {
        self.reactions.iter().map(move |reaction| {
            let emoji = reaction.emoji.as_str().into();
            vec![
                hk.into(),
                channel.into(),
                self.id.into(),
                emoji,
                reaction.user.into(),
                reaction.reacted_at.into(),
            ]
        })
    }
}

/// # Panics
/// Never: plain fields always serialise.
pub(super) fn encode(messages: &[StoredMessage]) -> Vec<u8> {
    serde_json::to_vec(messages).expect("plain fields serialise")
}
