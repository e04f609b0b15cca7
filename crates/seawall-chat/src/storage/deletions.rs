//! Records of deleted accounts, and the reads that find what such an account left in guilds and DMs.
//! `hk` is the shard-key hash.

use seawall_accounts::Deletions;
use seawall_policy::Wall;
use seawall_store::{Op, Sql};

use super::rows::id;
use super::user_tables::USER_TABLES;
use super::{ScanKey, Storage, StorageError, hk_direct, hk_guild, hk_user};
use crate::id::Id;
use crate::model::User;

static DELETIONS: Deletions<Id> = seawall_accounts::deletions!("chat_deletions", "username", "messages", id);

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

pub type Deletion = seawall_accounts::Deletion<Id>;

/// Deletes a user's own rows, and queues the rest. Idempotent. Shard key: the user.
pub(crate) fn deletion_begin(user: &User, now: Wall) -> Vec<Op> {
    let hk = hk_user(user.id);
    let mut ops = vec![
        DELETIONS.begin(hk, user.id.to_sql(), &user.username, now),
        super::files::user(user.id).release(),
    ];
    ops.extend(USER_TABLES.delete(hk, user.id.to_sql()));
    ops
}

/// Shard key: the user.
pub(crate) fn deletion_finish(user: Id, messages: u64, now: Wall) -> Op {
    DELETIONS.finish(hk_user(user), user.to_sql(), messages, now)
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
        let rows = self.read(&DELETIONS.find, hk_user(user), vec![user.into()]).await?.rows;
        rows.first().map(|row| DELETIONS.parse(row)).transpose()
    }

    /// At most `max` deletions, by user id.
    pub async fn deletions(&self, after: Id, max: usize) -> Result<Vec<Deletion>, StorageError> {
        DELETIONS.list(&self.shards, after.to_sql(), max).await
    }

    /// At most `max` unfinished deletions with their times, the longest waiting first.
    pub(crate) async fn pending_deletions(&self, max: usize) -> Result<Vec<(Wall, Id)>, StorageError> {
        DELETIONS.pending(&self.shards, max).await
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
