//! Converts plans into store batches: SQL statements and change events.

use seawall_policy::Wall;
use seawall_store::{Batch, Expect, IdempotencyKey, Op, OwnerEpoch, Rows, Sql};
use serde_json::value::RawValue;

use super::decide::{LookupRow, Plan, RowChange};
use crate::event::Event;
use crate::id::Id;
use crate::storage::{
    self, ChannelLocation, Subject, deleted_ids, files, groups, hk_channel, hk_invite, hk_user, ops,
};

/// Saves a response with the idempotency key, so that a retry gets the same one.
const SAVE_RESPONSE: Sql = Sql { name: "save a response", text: "SELECT CAST($1 AS TEXT)" };
/// Always fails, so its batch succeeds only as a replay of an earlier one with the same key.
const ALWAYS_FAIL: Sql = Sql { name: "probe for an earlier commit", text: "SELECT 1 WHERE 1 = 0" };

/// Where a plan's rows are written, and under which fencing token.
#[derive(Debug, Clone)]
pub(super) struct WriteTarget {
    /// The guild or DM.
    pub(super) location: ChannelLocation,
    /// The shard-key hash of all its rows.
    pub(super) hk: i64,
    /// The subject of its events: the guild, the channel or the user.
    pub(super) subject_id: Id,
    /// The owner's fencing token for the shard.
    pub(super) fence: OwnerEpoch,
}

/// Builds a plan's batch. With `saves_response`, the last statement saves the response.
pub(super) fn batch(
    target: &WriteTarget,
    plan: &Plan,
    key: IdempotencyKey,
    now: Wall,
    saves_response: bool,
) -> Batch {
    let mut ops = plan.rows.iter().flat_map(|row| statements(target, row, now)).collect::<Vec<_>>();
    let deleted = plan.rows.iter().filter_map(|row| match row {
        RowChange::MessageDeleted(channel, message) => Some((*channel, *message)),
        _ => None,
    });
    let deleted = Vec::from_iter(deleted);
    ops.extend(files::release_messages(target.location, &deleted));
    let highest = deleted.iter().map(|(_, message)| *message).max();
    ops.extend(highest.map(|message| deleted_ids::raise(target.location, target.subject_id, message)));
    if saves_response {
        ops.push(save_response(plan.reply.get()));
    }

    let mut tell = change_events(&plan.events, target.subject_id);
    tell.extend(import_change(target, plan));
    Batch { hk: target.hk, key: Some(key), owned: Some(target.fence.clone()), ops, tell }
}

fn import_change(target: &WriteTarget, plan: &Plan) -> Option<seawall_store::Event> {
    let messages = Vec::from_iter(plan.rows.iter().filter_map(|row| match row {
        RowChange::ImportedMessage(message) => Some(&**message),
        _ => None,
    }));
    (!messages.is_empty()).then(|| storage::import::change(target.location, target.subject_id, &messages))
}

pub(super) fn change_events(events: &[Event], subject_id: Id) -> Vec<seawall_store::Event> {
    events.iter().map(|event| storage::event(event, subject_id)).collect()
}

/// Probes whether a batch with this key has committed; a conflict means it has not.
pub(super) fn replay_probe(target: &WriteTarget, key: IdempotencyKey) -> Batch {
    let always_fail = Op { sql: &ALWAYS_FAIL, args: Vec::new(), expect: Expect::Rows(1) };
    let fence = Some(target.fence.clone());
    Batch { hk: target.hk, key: Some(key), owned: fence, ops: vec![always_fail], tell: Vec::new() }
}

/// An empty, fenced batch that completes after all batches queued before it.
pub(super) fn barrier(target: &WriteTarget) -> Batch {
    let fence = Some(target.fence.clone());
    Batch { hk: target.hk, key: None, owned: fence, ops: Vec::new(), tell: Vec::new() }
}

pub(super) fn saved_response(rows: &[Rows]) -> Option<Box<RawValue>> {
    let text = rows.last()?.first()?.text(0).ok()?;
    RawValue::from_string(text.to_owned()).ok()
}

pub(super) fn put_lookup(lookup: &LookupRow) -> (i64, Op) {
    match lookup {
        LookupRow::Channel(channel, guild) => {
            (hk_channel(*channel), ops::location_put(*channel, ChannelLocation::Guild(*guild)))
        }
        LookupRow::Guild(user, guild) => (hk_user(*user), ops::user_guild_put(*user, *guild)),
        LookupRow::Group(user, group) => (hk_user(*user), groups::lookup_put(*user, *group)),
        LookupRow::Invite(code, guild) => (hk_invite(code), ops::invite_lookup_put(code, *guild)),
    }
}

/// The write that deletes a lookup row. A channel's row is left to a daily job, because the channel's
/// messages may still be requested while they are being swept.
pub(super) fn delete_lookup(lookup: &LookupRow) -> Option<(i64, Op)> {
    match lookup {
        LookupRow::Channel(..) => None,
        LookupRow::Guild(user, guild) => Some((hk_user(*user), ops::user_guild_delete(*user, *guild))),
        LookupRow::Group(user, group) => Some((hk_user(*user), groups::lookup_delete(*user, *group))),
        LookupRow::Invite(code, _) => Some((hk_invite(code), ops::invite_lookup_delete(code))),
    }
}

/// Saves `text` with the batch's idempotency key. Must be the last statement.
pub(super) fn save_response(text: &str) -> Op {
    Op { sql: &SAVE_RESPONSE, args: vec![text.into()], expect: Expect::Rows(1) }
}

/// A batch without fencing or idempotency key.
pub(super) fn plain(hk: i64, ops: Vec<Op>) -> Batch {
    Batch { hk, key: None, owned: None, ops, tell: Vec::new() }
}

fn statements(target: &WriteTarget, row: &RowChange, now: Wall) -> Vec<Op> {
    let location = target.location;
    vec![match row {
        RowChange::GuildCreated(guild) => ops::guild_insert(guild),
        RowChange::Guild(guild) => ops::guild_update(guild),
        RowChange::GuildDeleted(guild) => {
            return [ops::guild_delete(*guild), vec![files::owner(location, *guild).release()]].concat();
        }
        RowChange::Role(guild, role) => ops::role_put(*guild, role),
        RowChange::RoleDeleted(guild, role) => ops::role_delete(*guild, *role),
        RowChange::Channel(guild, channel) => ops::channel_put(*guild, channel),
        RowChange::ChannelDeleted(guild, channel) => {
            let contents = ops::channel_contents_delete(*guild, *channel);
            return [ops::channel_delete(*guild, *channel)]
                .into_iter()
                .chain(files::release_channel(location, *channel))
                .chain(contents)
                .collect();
        }
        RowChange::Thread(row @ storage::ThreadRow::Deleted(thread)) => {
            return vec![
                row.op(target.subject_id),
                files::owner(location, *thread).release_scope(thread.to_sql()),
            ];
        }
        RowChange::Thread(row) => row.op(target.subject_id),
        RowChange::Bot(row) => row.op(target.hk),
        RowChange::Member(guild, member) => ops::member_put(*guild, member),
        RowChange::MemberRemoved(guild, user) => {
            return vec![ops::member_delete(*guild, *user), storage::ThreadRow::remove_member(*guild, *user)];
        }
        RowChange::Timeout(guild, user, until) => ops::timeout_set(*guild, *user, until.as_deref()),
        RowChange::Ban(guild, ban) => ops::ban_put(*guild, ban),
        RowChange::BanRemoved(guild, user) => ops::ban_delete(*guild, *user),
        RowChange::Audit(guild, entry) => storage::audit::insert(*guild, entry),
        RowChange::Invite(invite) => ops::invite_put(invite, now),
        RowChange::InviteUsed(guild, code) => ops::invite_use(*guild, code, now),
        RowChange::InviteDeleted(guild, code) => ops::invite_delete(*guild, code),
        RowChange::Import(row) => row.op(target.hk),
        RowChange::Message(message) | RowChange::ImportedMessage(message) => {
            return [ops::message_insert(location, message)]
                .into_iter()
                .chain(files::keep(location, message, false))
                .collect();
        }
        RowChange::MessageEdited(message) => {
            return [ops::message_update(location, message)]
                .into_iter()
                .chain(files::keep(location, message, true))
                .collect();
        }
        RowChange::MessageDeleted(channel, message) => {
            return ops::message_delete(location, *channel, *message).into();
        }
        RowChange::Pin(channel, message, at) => ops::message_pin(location, *channel, *message, *at),
        RowChange::Recipients(channel, users) => ops::direct_put(*channel, users),
        RowChange::Group(group) => groups::put(group),
        RowChange::DirectDeleted(channel) => {
            return vec![storage::direct_delete(*channel), files::owner(location, *channel).release()];
        }
        RowChange::Retention(guild, days, version) => Subject::Guild(*guild).set(*days, *version, now),
        RowChange::Reaction(channel, message, emoji, user, at) => {
            ops::reaction_add(location, *channel, *message, emoji, *user, *at)
        }
        RowChange::ReactionRemoved(channel, message, Some(emoji), Some(user)) => {
            ops::reaction_remove(location, *channel, *message, emoji, *user)
        }
        RowChange::ReactionRemoved(channel, message, Some(emoji), None) => {
            ops::reactions_remove_emoji(location, *channel, *message, emoji)
        }
        RowChange::ReactionRemoved(channel, message, None, _) => {
            ops::reactions_remove_all(location, *channel, *message)
        }
    }]
}
