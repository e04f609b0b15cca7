//! Statements for users, usernames, tokens and guild lookup rows. `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_store::{Op, Sql};

use crate::id::Id;
use crate::model::User;
use crate::storage::{fold_case, hk_name, hk_user};

const INSERT: Sql = Sql {
    name: "insert a user",
    text: "INSERT INTO chat_users (hk, id, username, global_name, avatar, bot, flags, created_at)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8) RETURNING id",
};
const UPDATE: Sql = Sql {
    name: "update a user",
    text: "UPDATE chat_users SET username = $3, global_name = $4, avatar = $5, flags = $6
           WHERE hk = $1 AND id = $2",
};
const CLAIM: Sql = Sql {
    name: "claim a name",
    text: "INSERT INTO chat_names (hk, name, user_id) VALUES ($1, $2, $3)
           ON CONFLICT (hk, name) DO UPDATE SET user_id = $3 WHERE chat_names.user_id = $3 RETURNING user_id",
};
const TAKE_OVER: Sql = Sql {
    name: "take a name over",
    text: "UPDATE chat_names SET user_id = $4 WHERE hk = $1 AND name = $2 AND user_id = $3",
};
const RELEASE: Sql = Sql {
    name: "release a name",
    text: "DELETE FROM chat_names WHERE hk = $1 AND name = $2 AND user_id = $3",
};
const TOKEN: Sql = Sql {
    name: "put a token",
    text: "INSERT INTO chat_tokens (hk, user_id, hash, created_at) VALUES ($1, $2, $3, $4)",
};
const REVOKE: Sql =
    Sql { name: "revoke tokens", text: "DELETE FROM chat_tokens WHERE hk = $1 AND user_id = $2" };
const GUILD_PUT: Sql = Sql {
    name: "put a user's guild lookup row",
    text: "INSERT INTO chat_user_guilds (hk, user_id, guild_id) VALUES ($1, $2, $3)
           ON CONFLICT (hk, user_id, guild_id) DO NOTHING",
};
const GUILD_DELETE: Sql = Sql {
    name: "delete a user's guild lookup row",
    text: "DELETE FROM chat_user_guilds WHERE hk = $1 AND user_id = $2 AND guild_id = $3",
};

/// Inserts a user whose name is already claimed, and returns its id. Shard key: the user.
#[must_use]
pub fn user_insert(user: &User, now: Wall) -> Op {
    let args = vec![
        hk_user(user.id).into(),
        user.id.into(),
        user.username.as_str().into(),
        user.global_name.clone().into(),
        user.avatar.clone().into(),
        user.bot.into(),
        user.flags.cast_signed().into(),
        now.0.into(),
    ];
    Op::one(&INSERT, args)
}

/// Updates a profile. Claim a new name before, and release the old one after. Shard key: the user.
#[must_use]
pub fn user_update(user: &User) -> Op {
    let args = vec![
        hk_user(user.id).into(),
        user.id.into(),
        user.username.as_str().into(),
        user.global_name.clone().into(),
        user.avatar.clone().into(),
        user.flags.cast_signed().into(),
    ];
    Op::one(&UPDATE, args)
}

/// Claims a name; conflicts if another user holds it. Idempotent. Shard key: the name.
#[must_use]
pub fn name_claim(username: &str, user: Id) -> Op {
    Op::one(&CLAIM, vec![hk_name(username).into(), fold_case(username).into(), user.into()])
}

/// Takes over a name from a user that was never created. Shard key: the name.
#[must_use]
pub fn name_take_over(username: &str, from: Id, user: Id) -> Op {
    let args = vec![hk_name(username).into(), fold_case(username).into(), from.into(), user.into()];
    Op::one(&TAKE_OVER, args)
}

/// Releases a name if `user` holds it. Shard key: the name.
#[must_use]
pub fn name_release(username: &str, user: Id) -> Op {
    Op::any(&RELEASE, vec![hk_name(username).into(), fold_case(username).into(), user.into()])
}

/// Adds a valid token, as its [hash](crate::storage::token_hash). Shard key: the user.
#[must_use]
pub fn token_put(user: Id, hash: [u8; 32], now: Wall) -> Op {
    Op::one(&TOKEN, vec![hk_user(user).into(), user.into(), hash.into(), now.0.into()])
}

/// Revokes all tokens of a user. Shard key: the user.
#[must_use]
pub fn tokens_revoke(user: Id) -> Op {
    Op::any(&REVOKE, vec![hk_user(user).into(), user.into()])
}

/// Adds a guild lookup row; written before the user becomes a member. Shard key: the user.
#[must_use]
pub fn user_guild_put(user: Id, guild: Id) -> Op {
    Op::any(&GUILD_PUT, vec![hk_user(user).into(), user.into(), guild.into()])
}

/// Deletes that lookup row after the user has left. Shard key: the user.
#[must_use]
pub fn user_guild_delete(user: Id, guild: Id) -> Op {
    Op::any(&GUILD_DELETE, vec![hk_user(user).into(), user.into(), guild.into()])
}
