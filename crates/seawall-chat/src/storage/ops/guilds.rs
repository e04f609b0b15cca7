//! Statements for guilds and their roles, channels, members and bans. Shard key: the guild.
//! `hk` is the shard-key hash.

use seawall_store::{Op, Sql, Value};

use crate::id::Id;
use crate::model::{Ban, Channel, Guild, Member, Role};
use crate::storage::audit::DELETE_AUDIT_LOG;
use crate::storage::bots::{DELETE_CHANNEL_WEBHOOKS, DELETE_WEBHOOKS};
use crate::storage::rows::to_json;
use crate::storage::threads::{DELETE_CHANNEL_THREADS, DELETE_THREADS};
use crate::storage::{Subject, hk_guild};

const INSERT: Sql = Sql {
    name: "insert a guild",
    text: "INSERT INTO chat_guilds (hk, id, name, icon, owner_id, description, system_channel_id)
           VALUES ($1, $2, $3, $4, $5, $6, $7) RETURNING id",
};
const UPDATE: Sql = Sql {
    name: "update a guild",
    text:
        "UPDATE chat_guilds SET name = $3, icon = $4, owner_id = $5, description = $6, system_channel_id = $7
           WHERE hk = $1 AND id = $2",
};
const DELETE: Sql = Sql { name: "delete a guild", text: "DELETE FROM chat_guilds WHERE hk = $1 AND id = $2" };
const DELETE_ROLES: Sql =
    Sql { name: "delete all roles", text: "DELETE FROM chat_roles WHERE hk = $1 AND guild_id = $2" };
const DELETE_CHANNELS: Sql =
    Sql { name: "delete all channels", text: "DELETE FROM chat_channels WHERE hk = $1 AND guild_id = $2" };
const DELETE_MEMBERS: Sql =
    Sql { name: "delete all members", text: "DELETE FROM chat_members WHERE hk = $1 AND guild_id = $2" };
const DELETE_BANS: Sql =
    Sql { name: "delete all bans", text: "DELETE FROM chat_bans WHERE hk = $1 AND guild_id = $2" };
const DELETE_INVITES: Sql =
    Sql { name: "delete all invites", text: "DELETE FROM chat_invites WHERE hk = $1 AND guild_id = $2" };
const DELETE_TIMEOUTS: Sql =
    Sql { name: "delete all timeouts", text: "DELETE FROM chat_timeouts WHERE hk = $1 AND guild_id = $2" };
const ROLE_PUT: Sql = Sql {
    name: "put a role",
    text: "INSERT INTO chat_roles
               (hk, guild_id, id, name, color, hoist, position, permissions, mentionable)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)
           ON CONFLICT (hk, guild_id, id) DO UPDATE SET name = $4, color = $5, hoist = $6, position = $7,
               permissions = $8, mentionable = $9
           RETURNING id",
};
const ROLE_DELETE: Sql =
    Sql { name: "delete a role", text: "DELETE FROM chat_roles WHERE hk = $1 AND guild_id = $2 AND id = $3" };
const CHANNEL_PUT: Sql = Sql {
    name: "put a channel",
    text: "INSERT INTO chat_channels
               (hk, guild_id, id, kind, name, topic, position, parent_id, nsfw, slow_seconds, overwrites)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)
           ON CONFLICT (hk, guild_id, id) DO UPDATE SET kind = $4, name = $5, topic = $6, position = $7,
               parent_id = $8, nsfw = $9, slow_seconds = $10, overwrites = $11
           RETURNING id",
};
const CHANNEL_DELETE: Sql = Sql {
    name: "delete a channel",
    text: "DELETE FROM chat_channels WHERE hk = $1 AND guild_id = $2 AND id = $3",
};
const MEMBER_PUT: Sql = Sql {
    name: "put a member",
    text: "INSERT INTO chat_members (hk, guild_id, user_id, profile, nick, roles, joined_at, flags)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
           ON CONFLICT (hk, guild_id, user_id) DO UPDATE SET profile = $4, nick = $5, roles = $6,
               joined_at = $7, flags = $8",
};
const MEMBER_DELETE: Sql = Sql {
    name: "delete a member",
    text: "DELETE FROM chat_members WHERE hk = $1 AND guild_id = $2 AND user_id = $3",
};
const BAN_PUT: Sql = Sql {
    name: "put a ban",
    text: "INSERT INTO chat_bans (hk, guild_id, user_id, profile, reason) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk, guild_id, user_id) DO UPDATE SET profile = $4, reason = $5",
};
const TIMEOUT_PUT: Sql = Sql {
    name: "put a timeout",
    text: "INSERT INTO chat_timeouts (hk, guild_id, user_id, ends_at) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, guild_id, user_id) DO UPDATE SET ends_at = $4",
};
const TIMEOUT_DELETE: Sql = Sql {
    name: "delete a timeout",
    text: "DELETE FROM chat_timeouts WHERE hk = $1 AND guild_id = $2 AND user_id = $3",
};
const BAN_DELETE: Sql = Sql {
    name: "delete a ban",
    text: "DELETE FROM chat_bans WHERE hk = $1 AND guild_id = $2 AND user_id = $3",
};

/// Inserts a guild's settings. Returns its id.
#[must_use]
pub fn guild_insert(guild: &Guild) -> Op {
    Op::one(&INSERT, settings(guild))
}

#[must_use]
pub fn guild_update(guild: &Guild) -> Op {
    Op::one(&UPDATE, settings(guild))
}

fn settings(guild: &Guild) -> Vec<Value> {
    vec![
        hk_guild(guild.id).into(),
        guild.id.into(),
        guild.name.as_str().into(),
        guild.icon.clone().into(),
        guild.owner_id.into(),
        guild.description.clone().into(),
        guild.system_channel_id.into(),
    ]
}

/// Deletes a guild and everything in it except its messages, which become unreachable and are deleted by
/// [`Storage::sweep_channel`](crate::storage::Storage::sweep_channel).
#[must_use]
pub fn guild_delete(guild: Id) -> Vec<Op> {
    let args = || vec![hk_guild(guild).into(), guild.into()];
    let all = [
        &DELETE_ROLES,
        &DELETE_CHANNELS,
        &DELETE_MEMBERS,
        &DELETE_BANS,
        &DELETE_INVITES,
        &DELETE_TIMEOUTS,
        &DELETE_THREADS,
        &DELETE_WEBHOOKS,
        &crate::storage::import::DELETE_KEYS,
        &DELETE_AUDIT_LOG,
    ];
    let rest = all.map(|sql| Op::any(sql, args()));
    [Op::one(&DELETE, args()), Subject::Guild(guild).clear()].into_iter().chain(rest).collect()
}

/// Upserts a role. Returns its id.
#[must_use]
pub fn role_put(guild: Id, role: &Role) -> Op {
    let mut args = key_args(guild, role.id);
    args.extend([
        role.name.as_str().into(),
        i64::from(role.color).into(),
        role.hoist.into(),
        role.position.into(),
        role.permissions.0.cast_signed().into(),
        role.mentionable.into(),
    ]);
    Op::one(&ROLE_PUT, args)
}

/// Deletes a role. References from members and overwrites remain and are filtered out when the guild is
/// loaded.
#[must_use]
pub fn role_delete(guild: Id, role: Id) -> Op {
    Op::one(&ROLE_DELETE, key_args(guild, role))
}

/// Upserts a channel, whose location must already be written. Returns its id.
#[must_use]
pub fn channel_put(guild: Id, channel: &Channel) -> Op {
    let mut args = key_args(guild, channel.id);
    args.extend([
        i64::from(channel.kind).into(),
        channel.name.clone().into(),
        channel.topic.clone().into(),
        channel.position.into(),
        channel.parent_id.into(),
        channel.nsfw.into(),
        i64::from(channel.rate_limit_per_user).into(),
        to_json(&channel.permission_overwrites),
    ]);
    Op::one(&CHANNEL_PUT, args)
}

/// Deletes a channel. Its messages are swept as for [`guild_delete`].
#[must_use]
pub fn channel_delete(guild: Id, channel: Id) -> Op {
    Op::one(&CHANNEL_DELETE, key_args(guild, channel))
}

/// Deletes the threads and webhooks of a channel.
#[must_use]
pub fn channel_contents_delete(guild: Id, channel: Id) -> [Op; 2] {
    [&DELETE_CHANNEL_THREADS, &DELETE_CHANNEL_WEBHOOKS].map(|sql| Op::any(sql, key_args(guild, channel)))
}

/// Upserts a member, with a copy of its profile.
#[must_use]
pub fn member_put(guild: Id, member: &Member) -> Op {
    let mut args = key_args(guild, member.user.id);
    args.extend([
        to_json(&member.user),
        member.nick.clone().into(),
        to_json(&member.roles),
        member.joined_at.as_str().into(),
        member.flags.cast_signed().into(),
    ]);
    Op::one(&MEMBER_PUT, args)
}

#[must_use]
pub fn member_delete(guild: Id, user: Id) -> Op {
    Op::one(&MEMBER_DELETE, key_args(guild, user))
}

/// Sets the end of a user's timeout, or removes the timeout.
#[must_use]
pub fn timeout_set(guild: Id, user: Id, until: Option<&str>) -> Op {
    let mut args = key_args(guild, user);
    let Some(until) = until else { return Op::any(&TIMEOUT_DELETE, args) };
    args.push(until.into());
    Op::one(&TIMEOUT_PUT, args)
}

/// Upserts a ban, with a copy of the user's profile.
#[must_use]
pub fn ban_put(guild: Id, ban: &Ban) -> Op {
    let mut args = key_args(guild, ban.user.id);
    args.extend([to_json(&ban.user), ban.reason.clone().into()]);
    Op::one(&BAN_PUT, args)
}

/// Removes a ban; conflicts if there is none.
#[must_use]
pub fn ban_delete(guild: Id, user: Id) -> Op {
    Op::one(&BAN_DELETE, key_args(guild, user))
}

fn key_args(guild: Id, id: Id) -> Vec<Value> {
    vec![hk_guild(guild).into(), guild.into(), id.into()]
}
