//! Statements for invites and their lookup rows. `hk` is the shard-key hash.

use std::time::Duration;

use seawall_policy::Wall;
use seawall_store::{Op, Sql};

use crate::id::Id;
use crate::model::Invite;
use crate::storage::rows::to_json;
use crate::storage::{hk_guild, hk_invite};

const LOOKUP_PUT: Sql = Sql {
    name: "put an invite's lookup row",
    text: "INSERT INTO chat_invite_codes (hk, code, guild_id) VALUES ($1, $2, $3)
           ON CONFLICT (hk, code) DO UPDATE SET guild_id = $3 WHERE chat_invite_codes.guild_id = $3
           RETURNING guild_id",
};
const LOOKUP_DELETE: Sql = Sql {
    name: "delete an invite's lookup row",
    text: "DELETE FROM chat_invite_codes WHERE hk = $1 AND code = $2",
};
const PUT: Sql = Sql {
    name: "put an invite",
    text:
        "INSERT INTO chat_invites (hk, guild_id, code, channel_id, inviter, created_at, expires_at, max_age,
               max_uses, uses, temporary)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)",
};
const USE: Sql = Sql {
    name: "use an invite",
    text: "UPDATE chat_invites SET uses = uses + 1
           WHERE hk = $1 AND guild_id = $2 AND code = $3 AND (expires_at IS NULL OR expires_at > $4)
               AND (max_uses = 0 OR uses < max_uses)",
};
const DELETE: Sql = Sql {
    name: "delete an invite",
    text: "DELETE FROM chat_invites WHERE hk = $1 AND guild_id = $2 AND code = $3",
};

/// Maps a code to its guild; conflicts if it maps to another. Written before the invite. Shard key: the code.
#[must_use]
pub fn invite_lookup_put(code: &str, guild: Id) -> Op {
    Op::one(&LOOKUP_PUT, vec![hk_invite(code).into(), code.into(), guild.into()])
}

/// Deletes a code's lookup row, after the invite. Shard key: the code.
#[must_use]
pub fn invite_lookup_delete(code: &str) -> Op {
    Op::any(&LOOKUP_DELETE, vec![hk_invite(code).into(), code.into()])
}

/// Inserts an invite created at `now`. Shard key: the guild.
#[must_use]
pub fn invite_put(invite: &Invite, now: Wall) -> Op {
    let age = Duration::from_secs(u64::from(invite.max_age));
    let expires = (invite.max_age > 0).then(|| now.0 + age.as_millis() as i64);
    let args = vec![
        hk_guild(invite.guild_id).into(),
        invite.guild_id.into(),
        invite.code.as_str().into(),
        invite.channel_id.into(),
        to_json(&invite.inviter),
        now.0.into(),
        expires.into(),
        i64::from(invite.max_age).into(),
        i64::from(invite.max_uses).into(),
        i64::from(invite.uses).into(),
        invite.temporary.into(),
    ];
    Op::one(&PUT, args)
}

/// Counts one use; conflicts if the invite has expired or is used up. Batched with the new member. Shard key:
/// the guild.
#[must_use]
pub fn invite_use(guild: Id, code: &str, now: Wall) -> Op {
    Op::one(&USE, vec![hk_guild(guild).into(), guild.into(), code.into(), now.0.into()])
}

/// Deletes an invite; conflicts if there is none. Shard key: the guild.
#[must_use]
pub fn invite_delete(guild: Id, code: &str) -> Op {
    Op::one(&DELETE, vec![hk_guild(guild).into(), guild.into(), code.into()])
}
