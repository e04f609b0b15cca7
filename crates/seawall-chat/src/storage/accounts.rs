//! Lists, deactivates and reactivates accounts. `hk` is the shard-key hash.
//!
//! A deactivated account has no credential: its tokens are deleted, and its password's hash is moved to the record of
//! the deactivation. Authentication therefore needs no further check, and a login that races with the deactivation fails
//! as it does after a change of password.

use seawall_accounts::Revoked;
use seawall_policy::Wall;
use seawall_store::{Batch, Op, Row, Sql};

use super::rows::opt_id;
use super::users::parse_user;
use super::{Storage, StorageError, credentials, hk_guild, hk_user};
use crate::id::Id;
use crate::model::User;

pub(super) const SCHEMA: &str = "
    -- Placed with the user.
    CREATE TABLE chat_deactivations (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        deactivated_at BIGINT NOT NULL,
        password_hash TEXT,
        PRIMARY KEY (hk, user_id)
    );
    CREATE INDEX chat_users_id ON chat_users (id);";

macro_rules! accounts_where {
    ($condition:literal) => {
        concat!(
            "SELECT u.id, u.username, u.global_name, u.avatar, u.bot, u.flags, u.created_at, d.deactivated_at,
                 a.user_id, b.owner_id, b.is_public
             FROM chat_users AS u
             LEFT JOIN chat_deactivations AS d ON d.hk = u.hk AND d.user_id = u.id
             LEFT JOIN chat_administrators AS a ON a.hk = u.hk AND a.user_id = u.id
             LEFT JOIN chat_applications AS b ON b.hk = u.hk AND b.user_id = u.id WHERE ",
            $condition
        )
    };
}

const FIND: Sql = Sql { name: "an account", text: accounts_where!("u.hk = $1 AND u.id = $2") };
const LIST: Sql = Sql {
    name: "a page of accounts",
    text: accounts_where!(
        "u.id > $1 AND lower(u.username || ' ' || COALESCE(u.global_name, '')) LIKE lower(CAST($2 AS TEXT)) ESCAPE '!'
         ORDER BY u.id LIMIT $3"
    ),
};
const REACHABLE: Sql = Sql {
    name: "whether a user is active and in a guild with another",
    text: "SELECT id FROM chat_users WHERE hk = $1 AND id = $2
           AND NOT EXISTS (SELECT 1 FROM chat_deactivations WHERE hk = $1 AND user_id = $2)
           AND EXISTS (SELECT 1 FROM chat_members WHERE hk = $3 AND guild_id = $4 AND user_id = $2)
           AND EXISTS (SELECT 1 FROM chat_members WHERE hk = $3 AND guild_id = $4 AND user_id = $5)",
};
const DEACTIVATE: Sql = Sql {
    name: "deactivate an account",
    text: "INSERT INTO chat_deactivations (hk, user_id, deactivated_at, password_hash)
           SELECT u.hk, u.id, CAST($3 AS BIGINT), p.hash
           FROM chat_users AS u LEFT JOIN account_passwords AS p ON p.hk = u.hk AND p.user_id = u.id
           WHERE u.hk = $1 AND u.id = $2 ON CONFLICT (hk, user_id) DO NOTHING",
};
const RESTORE_PASSWORD: Sql = Sql {
    name: "restore a deactivated account's password",
    text: "INSERT INTO account_passwords (hk, user_id, hash)
           SELECT hk, user_id, password_hash FROM chat_deactivations
           WHERE hk = $1 AND user_id = $2 AND password_hash <> ''
           ON CONFLICT (hk, user_id) DO UPDATE SET hash = excluded.hash WHERE account_passwords.hash = '!' || excluded.hash",
};
const DELETE: Sql = Sql {
    name: "delete a deactivation",
    text: "DELETE FROM chat_deactivations WHERE hk = $1 AND user_id = $2",
};
const REQUIRE_ACTIVE: Sql = Sql {
    name: "require that an account is not deactivated",
    text: "SELECT COUNT(*) FROM chat_deactivations WHERE hk = $1 AND user_id = $2 HAVING COUNT(*) = 0",
};

/// A user or a bot, as the operator sees it.
pub(crate) struct Account {
    pub(crate) user: User,
    pub(crate) created_at: Wall,
    pub(crate) deactivated_at: Option<Wall>,
    /// Whether this person is a server administrator.
    pub(crate) is_administrator: bool,
    /// The person who owns this bot.
    pub(crate) owner: Option<Id>,
    /// Whether anyone who manages a guild may add this bot to it.
    pub(crate) is_public: bool,
}

impl Account {
    /// Whether `other` is a bot that this account may change, delete and add to guilds.
    pub(crate) fn manages(&self, other: &Account) -> bool {
        let has_right = self.is_administrator || other.owner == Some(self.user.id);
        has_right && other.user.bot && self.deactivated_at.is_none()
    }
}

/// Conflicts if the account is deactivated. Shard key: the user.
pub(crate) fn require_active(user: Id) -> Op {
    Op::one(&REQUIRE_ACTIVE, vec![hk_user(user).into(), user.into()])
}

/// Shard key: the user.
fn deactivation_delete(user: Id) -> Op {
    Op::any(&DELETE, vec![hk_user(user).into(), user.into()])
}

impl Storage {
    pub(crate) async fn account(&self, id: Id) -> Result<Option<Account>, StorageError> {
        self.read(&FIND, hk_user(id), vec![id.into()]).await?.rows.first().map(parse).transpose()
    }

    /// A user that is neither deleted nor deactivated.
    pub(crate) async fn active_user(&self, id: Id) -> Result<Option<User>, StorageError> {
        let account = self.account(id).await?;
        Ok(account.filter(|account| account.deactivated_at.is_none()).map(|account| account.user))
    }

    /// A statement that conflicts unless `recipient` is active and both users are in `guild`. `None` if `shard` does not
    /// have those rows.
    pub(crate) fn require_reachable(&self, shard: u32, guild: Id, sender: Id, recipient: Id) -> Option<Op> {
        let hk = hk_user(recipient);
        if self.shard_of(hk) != shard || self.shard_of_guild(guild) != shard {
            return None;
        }

        let args = vec![hk.into(), recipient.into(), hk_guild(guild).into(), guild.into(), sender.into()];
        Some(Op::one(&REACHABLE, args))
    }

    /// At most `max` accounts whose username or display name contains `part`, by id.
    pub(crate) async fn accounts(
        &self,
        after: Id,
        part: &str,
        max: usize,
    ) -> Result<Vec<Account>, StorageError> {
        let pattern = format!("%{}%", part.replace('!', "!!").replace('%', "!%").replace('_', "!_"));
        self.merged(&LIST, vec![after.into(), pattern.into()], max).await?.iter().map(parse).collect()
    }

    /// Ends all of an account's credentials and sessions, in one commit. Idempotent.
    pub(crate) async fn deactivate(&self, user: Id) -> Result<(), StorageError> {
        let hk = hk_user(user);
        let mut ops = vec![Op::any(&DEACTIVATE, vec![hk.into(), user.into(), self.now().0.into()])];
        ops.extend(credentials::revoke_all(user));

        // No token has this hash.
        self.revoke_tokens(user, Batch::new(hk, ops), Revoked::AllExcept([0; 32])).await
    }

    /// Restores the password, and no token. Idempotent.
    pub(crate) async fn reactivate(&self, user: Id) -> Result<(), StorageError> {
        let hk = hk_user(user);
        let restore = Op::any(&RESTORE_PASSWORD, vec![hk.into(), user.into()]);
        self.write_resolved(Batch::new(hk, vec![restore, deactivation_delete(user)])).await.map(drop)
    }
}

fn parse(row: &Row) -> Result<Account, StorageError> {
    Ok(Account {
        user: parse_user(row)?,
        created_at: Wall(row.int(6)?),
        deactivated_at: row.opt_int(7)?.map(Wall),
        is_administrator: !row.is_null(8),
        owner: opt_id(row, 9)?,
        is_public: !row.is_null(10) && row.bool(10)?,
    })
}
