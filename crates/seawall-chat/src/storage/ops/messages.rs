//! Statements for messages and reactions. Shard key: the channel's guild, or the DM.
//! `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_store::{Op, Sql, Value};

use crate::id::Id;
use crate::model::{Message, extended};
use crate::storage::ChannelLocation;
use crate::storage::rows::{to_json, to_list};

const INSERT: Sql = Sql {
    name: "insert a message",
    text: "INSERT INTO chat_messages (hk, channel_id, id, author_id, author, content, edited_at, kind, flags,
               nonce, reply_to, mention_everyone, mentions, mention_roles, embeds, components,
               attachments)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17) RETURNING id",
};
const UPDATE: Sql = Sql {
    name: "update a message",
    text: "UPDATE chat_messages SET content = $4, edited_at = $5, flags = $6, mention_everyone = $7,
               mentions = $8, mention_roles = $9, embeds = $10, components = $11, author = $12, attachments = $13
           WHERE hk = $1 AND channel_id = $2 AND id = $3",
};
const DELETE: Sql = Sql {
    name: "delete a message",
    text: "DELETE FROM chat_messages WHERE hk = $1 AND channel_id = $2 AND id = $3",
};
const PIN: Sql = Sql {
    name: "pin a message",
    text: "UPDATE chat_messages SET pinned_at = $4 WHERE hk = $1 AND channel_id = $2 AND id = $3",
};
const REACT: Sql = Sql {
    name: "add a reaction",
    text: "INSERT INTO chat_reactions (hk, channel_id, message_id, emoji, user_id, reacted_at)
           VALUES ($1, $2, $3, $4, $5, $6)",
};
const UNREACT: Sql = Sql {
    name: "remove a reaction",
    text: "DELETE FROM chat_reactions
           WHERE hk = $1 AND channel_id = $2 AND message_id = $3 AND emoji = $4 AND user_id = $5",
};
const UNREACT_EMOJI: Sql = Sql {
    name: "remove the reactions with an emoji",
    text: "DELETE FROM chat_reactions WHERE hk = $1 AND channel_id = $2 AND message_id = $3 AND emoji = $4",
};
const UNREACT_ALL: Sql = Sql {
    name: "remove all reactions",
    text: "DELETE FROM chat_reactions WHERE hk = $1 AND channel_id = $2 AND message_id = $3",
};

/// Inserts a message, with a copy of its author, and returns its id. A referenced message must be in the same
/// channel.
#[must_use]
pub fn message_insert(location: ChannelLocation, message: &Message) -> Op {
    let reply_to = message.message_reference.as_ref().and_then(|r| r.message_id);
    let mut args = key_args(location, message.channel_id, message.id);
    args.extend([
        message.author.id.into(),
        author_json(message),
        message.content.as_str().into(),
        message.edited_timestamp.clone().into(),
        i64::from(message.kind).into(),
        message.flags.cast_signed().into(),
        message.nonce.as_ref().map_or(Value::Null, to_json),
        reply_to.into(),
        message.mention_everyone.into(),
        to_list(&message.mentions),
        to_list(&message.mention_roles),
        to_list(&message.embeds),
        to_list(&message.components),
        to_list(&message.attachments),
    ]);
    Op::one(&INSERT, args)
}

/// Updates a message; conflicts if it does not exist.
#[must_use]
pub fn message_update(location: ChannelLocation, message: &Message) -> Op {
    let mut args = key_args(location, message.channel_id, message.id);
    args.extend([
        message.content.as_str().into(),
        message.edited_timestamp.clone().into(),
        message.flags.cast_signed().into(),
        message.mention_everyone.into(),
        to_list(&message.mentions),
        to_list(&message.mention_roles),
        to_list(&message.embeds),
        to_list(&message.components),
        author_json(message),
        to_list(&message.attachments),
    ]);
    Op::one(&UPDATE, args)
}

/// The column `author`: the profile, and in the same object the message's [`Origin`](crate::bots::Origin), if any.
fn author_json(message: &Message) -> Value {
    match message.origin.webhook_id {
        None => to_json(&message.author),
        Some(_) => to_json(&extended(&message.author, serde_json::json!(message.origin))),
    }
}

/// Deletes a message and its reactions; the first statement conflicts if it does not exist. For a bulk
/// delete, concatenate the statements.
#[must_use]
pub fn message_delete(location: ChannelLocation, channel: Id, message: Id) -> [Op; 2] {
    [Op::one(&DELETE, key_args(location, channel, message)), reactions_remove_all(location, channel, message)]
}

/// Pins or unpins a message; conflicts if it does not exist.
#[must_use]
pub fn message_pin(location: ChannelLocation, channel: Id, message: Id, pinned_at: Option<Wall>) -> Op {
    let mut args = key_args(location, channel, message);
    args.push(pinned_at.map(|at| at.0).into());
    Op::one(&PIN, args)
}

/// Adds a reaction; conflicts on a duplicate. The caller must check that the message exists.
#[must_use]
pub fn reaction_add(
    location: ChannelLocation,
    channel: Id,
    message: Id,
    emoji: &str,
    user: Id,
    now: Wall,
) -> Op {
    let mut args = key_args(location, channel, message);
    args.extend([emoji.into(), user.into(), now.0.into()]);
    Op::one(&REACT, args)
}

/// Removes one user's reaction; conflicts if there is none.
#[must_use]
pub fn reaction_remove(location: ChannelLocation, channel: Id, message: Id, emoji: &str, user: Id) -> Op {
    let mut args = key_args(location, channel, message);
    args.extend([emoji.into(), user.into()]);
    Op::one(&UNREACT, args)
}

#[must_use]
pub fn reactions_remove_emoji(location: ChannelLocation, channel: Id, message: Id, emoji: &str) -> Op {
    let mut args = key_args(location, channel, message);
    args.push(emoji.into());
    Op::any(&UNREACT_EMOJI, args)
}

#[must_use]
pub fn reactions_remove_all(location: ChannelLocation, channel: Id, message: Id) -> Op {
    Op::any(&UNREACT_ALL, key_args(location, channel, message))
}

fn key_args(location: ChannelLocation, channel: Id, message: Id) -> Vec<Value> {
    vec![location.hk(channel).into(), channel.into(), message.into()]
}
