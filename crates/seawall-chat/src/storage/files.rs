//! The statements that claim and release files, which commit with the change to their message, channel or user.
//!
//! An attachment's scope is its channel, and its subject is its message. An avatar has neither.

use seawall_media::Owner;
use seawall_media::table::{Claim, Subject};
use seawall_store::{Op, Sql};

use super::rows::to_json;
use super::{ChannelLocation, hk_user};
use crate::attachments;
use crate::id::Id;
use crate::model::{Message, User};

/// `chat_history` is `chat_said` with attachments. Both views stay for the old processes of a rolling upgrade.
pub(super) const SCHEMA: &str = "
    ALTER TABLE chat_messages ADD COLUMN attachments TEXT;
    CREATE VIEW chat_history AS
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
            ON r.hk = m.hk AND r.channel_id = m.channel_id AND r.id = m.reply_to;";

/// With a statement for each of more messages, a ban would exceed the limit of a batch.
const SINGLE_RELEASES_MAX: usize = 100;

/// `$4` lists the messages in JSON: one that merely lacks a row may be in the history tier.
const RELEASE_DELETED: Sql = Sql {
    name: "release the files of deleted messages",
    text: r#"UPDATE media_files SET state = 1, due_at = 0 WHERE hk = $1 AND owner = $2 AND subject >= $3 AND state = 0
           AND NOT EXISTS (SELECT 1 FROM chat_messages AS m
                           WHERE m.hk = $1 AND m.channel_id = media_files.scope AND m.id = media_files.subject)
           AND CAST($4 AS TEXT) LIKE ('%"' || CAST(subject AS TEXT) || '"%')"#,
};
const RELEASE_IN_THREADS: Sql = Sql {
    name: "release the files in a channel's threads",
    text: "UPDATE media_files SET state = 1, due_at = 0 WHERE hk = $1 AND owner = $2 AND state = 0
           AND scope IN (SELECT t.id FROM chat_threads AS t WHERE t.hk = $1 AND t.guild_id = $2 AND t.channel_id = $3)",
};

/// The guild or DM that owns a channel's files.
pub(crate) fn owner(location: ChannelLocation, channel: Id) -> Owner {
    Owner { hk: location.hk(channel), id: location.guild().unwrap_or(channel).to_sql() }
}

fn subject(location: ChannelLocation, channel: Id, message: Id) -> Subject {
    Subject { owner: owner(location, channel), scope: channel.to_sql(), id: message.to_sql() }
}

/// Keeps a message's files, and after an edit releases those that it no longer has.
pub(crate) fn keep(location: ChannelLocation, message: &Message, is_edit: bool) -> impl Iterator<Item = Op> {
    let subject = subject(location, message.channel_id, message.id);
    let keys = message.attachments.iter().filter_map(attachments::key);
    let claims = keys.map(move |key| subject.claim(Claim { id: &key.id, ..Claim::default() }));
    is_edit.then(|| subject.release()).into_iter().chain(claims)
}

/// Releases the files of messages, each given with its channel. Commit it after their deletion.
pub(crate) fn release_messages(location: ChannelLocation, deleted: &[(Id, Id)]) -> Vec<Op> {
    match deleted.iter().min_by_key(|(_, message)| message) {
        Some((channel, oldest)) if deleted.len() > SINGLE_RELEASES_MAX => {
            let Owner { hk, id } = owner(location, *channel);
            let messages = to_json(&Vec::from_iter(deleted.iter().map(|(_, message)| *message)));
            vec![Op::any(&RELEASE_DELETED, vec![hk.into(), id.into(), (*oldest).into(), messages])]
        }
        _ => {
            deleted.iter().map(|(channel, message)| subject(location, *channel, *message).release()).collect()
        }
    }
}

/// Releases the files of a channel and of its threads. Commit it before the deletion of the threads.
pub(crate) fn release_channel(location: ChannelLocation, channel: Id) -> [Op; 2] {
    let owner = owner(location, channel);
    let in_threads = Op::any(&RELEASE_IN_THREADS, vec![owner.hk.into(), owner.id.into(), channel.into()]);
    [owner.release_scope(channel.to_sql()), in_threads]
}

/// The owner of a user's avatars.
pub(crate) fn user(id: Id) -> Owner {
    Owner { hk: hk_user(id), id: id.to_sql() }
}

/// Keeps a user's avatar, and releases the one before.
pub(crate) fn keep_avatar(profile: &User) -> impl Iterator<Item = Op> {
    let subject = Subject { owner: user(profile.id), scope: 0, id: 0 };
    let claim = profile.avatar.as_deref().map(|id| subject.claim(Claim { id, ..Claim::default() }));
    [subject.release()].into_iter().chain(claim)
}
