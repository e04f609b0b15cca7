//! Records of deleted accounts, and the reads that find what such an account left in guilds and DMs.
//! `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_store::{Op, Row, Sql};

use super::rows::{id, opt_text};
use super::{ScanKey, Storage, StorageError, Subject, hk_direct, hk_guild, hk_user};
use crate::id::Id;
use crate::model::User;

const FIND: Sql = Sql {
    name: "a deletion",
    text: "SELECT user_id, requested_at, finished_at, messages, username FROM chat_deletions
           WHERE hk = $1 AND user_id = $2",
};
const LIST: Sql = Sql {
    name: "a page of deletions",
    text: "SELECT user_id, requested_at, finished_at, messages, username FROM chat_deletions
           WHERE user_id > $1 ORDER BY user_id LIMIT $2",
};
const PENDING: Sql = Sql {
    name: "the unfinished deletions",
    text: "SELECT requested_at, user_id FROM chat_deletions WHERE finished_at IS NULL
           ORDER BY requested_at LIMIT $1",
};
const BEGIN: Sql = Sql {
    name: "begin a deletion",
    text:
        "INSERT INTO chat_deletions (hk, user_id, username, requested_at, messages) VALUES ($1, $2, $3, $4, 0)
           ON CONFLICT (hk, user_id) DO NOTHING",
};
const FINISH: Sql = Sql {
    name: "finish a deletion",
    text: "UPDATE chat_deletions SET username = NULL, finished_at = $3, messages = $4
           WHERE hk = $1 AND user_id = $2",
};
const DELETE_USER: Sql =
    Sql { name: "delete a user", text: "DELETE FROM chat_users WHERE hk = $1 AND id = $2" };
const DELETE_DIRECT: Sql = Sql {
    name: "delete a direct message",
    text: "DELETE FROM chat_directs WHERE hk = $1 AND channel_id = $2",
};
const DELETE_DIRECT_LOOKUP: Sql = Sql {
    name: "delete a direct message's lookup row",
    text: "DELETE FROM chat_user_directs WHERE hk = $1 AND user_id = $2 AND other_id = $3",
};
const ANY_DIRECT: Sql = Sql {
    name: "any direct message of a user",
    text: "SELECT other_id, channel_id FROM chat_user_directs WHERE hk = $1 AND user_id = $2 LIMIT 1",
};
const OWNS: Sql = Sql {
    name: "whether a user owns a guild",
    text: "SELECT id FROM chat_guilds WHERE hk = $1 AND id = $2 AND owner_id = $3",
};
const INVITES_BY: Sql = Sql {
    name: "the invites of a user",
    text: "SELECT code, channel_id FROM chat_invites WHERE hk = $1 AND guild_id = $2 AND inviter LIKE $3 LIMIT $4",
};
const GUILDS_NAMING: Sql = Sql {
    name: "a page of guilds, and whether each names a user",
    text: "SELECT g.hk, g.id, CASE WHEN
               EXISTS (SELECT 1 FROM chat_members WHERE hk = g.hk AND guild_id = g.id AND user_id = $3)
               OR EXISTS (SELECT 1 FROM chat_bans WHERE hk = g.hk AND guild_id = g.id AND user_id = $3)
               OR EXISTS (SELECT 1 FROM chat_timeouts WHERE hk = g.hk AND guild_id = g.id AND user_id = $3)
               OR EXISTS (SELECT 1 FROM chat_invites WHERE hk = g.hk AND guild_id = g.id AND inviter LIKE $4)
               OR EXISTS (SELECT 1 FROM chat_channels WHERE hk = g.hk AND guild_id = g.id AND overwrites LIKE $4)
               THEN 1 ELSE 0 END
           FROM chat_guilds AS g WHERE (g.hk, g.id) > ($1, $2) ORDER BY g.hk, g.id LIMIT $5",
};

/// The record of a deleted account. It is kept, so that deletions can be listed and repeated after a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deletion {
    pub user: Id,
    pub requested_at: Wall,
    pub finished_at: Option<Wall>,
    /// Messages deleted; set when it finishes.
    pub messages: u64,
    /// The name to release; removed when it finishes.
    pub username: Option<String>,
}

impl Deletion {
    /// Deletes a user and its tokens, and queues the rest. Idempotent. Shard key: the user.
    pub(crate) fn begin(user: &User, now: Wall) -> Vec<Op> {
        let (hk, id) = (hk_user(user.id), user.id);
        let mut ops = vec![
            Op::any(&BEGIN, vec![hk.into(), id.into(), user.username.as_str().into(), now.0.into()]),
            Op::any(&DELETE_USER, vec![hk.into(), id.into()]),
            super::accounts::deactivation_delete(id),
            super::files::user(id).release(),
            super::bots::commands_delete(id),
            Subject::User(id).clear(),
            super::read_states::delete(id),
        ];
        ops.extend(super::credentials::revoke_all(id));
        ops
    }

    /// Shard key: the user.
    pub(crate) fn finish(user: Id, messages: u64, now: Wall) -> Op {
        Op::any(&FINISH, vec![hk_user(user).into(), user.into(), now.0.into(), messages.cast_signed().into()])
    }
}

/// Deletes a DM, which makes its messages unreachable. Shard key: the DM.
pub(crate) fn direct_delete(channel: Id) -> Op {
    Op::any(&DELETE_DIRECT, vec![hk_direct(channel).into(), channel.into()])
}

/// Shard key: `user`.
pub(crate) fn direct_lookup_delete(user: Id, other: Id) -> Op {
    Op::any(&DELETE_DIRECT_LOOKUP, vec![hk_user(user).into(), user.into(), other.into()])
}

/// A LIKE pattern for JSON that contains an object with this id.
pub(super) fn json_pattern(user: Id) -> String {
    format!("%\"id\":\"{user}\"%")
}

impl Storage {
    pub async fn deletion(&self, user: Id) -> Result<Option<Deletion>, StorageError> {
        self.read(&FIND, hk_user(user), vec![user.into()]).await?.rows.first().map(parse).transpose()
    }

    /// At most `max` deletions, by user id.
    pub async fn deletions(&self, after: Id, max: usize) -> Result<Vec<Deletion>, StorageError> {
        self.merged(&LIST, vec![after.into()], max).await?.iter().map(parse).collect()
    }

    /// At most `max` users whose deletion is unfinished, the longest waiting first.
    pub(crate) async fn pending_deletions(&self, max: usize) -> Result<Vec<Id>, StorageError> {
        self.merged(&PENDING, Vec::new(), max).await?.iter().map(|row| id(row, 1)).collect()
    }

    /// The other user and the channel of one of a user's DMs, open or closed.
    pub(crate) async fn any_direct(&self, user: Id) -> Result<Option<(Id, Id)>, StorageError> {
        let found = self.read(&ANY_DIRECT, hk_user(user), vec![user.into()]).await?;
        found.rows.first().map(|row| Ok((id(row, 0)?, id(row, 1)?))).transpose()
    }

    pub(crate) async fn owns_a_guild(&self, user: Id) -> Result<bool, StorageError> {
        for guild in self.guilds_of(user).await? {
            if !self.read(&OWNS, hk_guild(guild), vec![guild.into(), user.into()]).await?.rows.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The code and channel of at most `max` invites that a user created, including expired ones.
    pub(crate) async fn invites_by(
        &self,
        guild: Id,
        user: Id,
        max: u32,
    ) -> Result<Vec<(String, Id)>, StorageError> {
        let args = vec![guild.into(), json_pattern(user).into(), i64::from(max).into()];
        let found = self.read(&INVITES_BY, hk_guild(guild), args).await?;
        found.rows.iter().map(|row| Ok((row.text(0)?.to_owned(), id(row, 1)?))).collect()
    }

    /// The next `max` guilds, each with whether it has a member, ban, timeout, invite or overwrite of `user`.
    pub(crate) async fn guilds_naming(
        &self,
        user: Id,
        after: ScanKey,
        max: usize,
    ) -> Result<Vec<(ScanKey, bool)>, StorageError> {
        let args = vec![after.hk.into(), after.id.into(), user.into(), json_pattern(user).into()];
        let rows = self.merged(&GUILDS_NAMING, args, max).await?;
        rows.iter().map(|row| Ok((ScanKey::parse(row)?, row.int(2)? == 1))).collect()
    }
}

fn parse(row: &Row) -> Result<Deletion, StorageError> {
    Ok(Deletion {
        user: id(row, 0)?,
        requested_at: Wall(row.int(1)?),
        finished_at: row.opt_int(2)?.map(Wall),
        messages: row.int(3)?.cast_unsigned(),
        username: opt_text(row, 4)?,
    })
}
