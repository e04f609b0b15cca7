//! Stores whose credentials were revoked, and who is deactivated. `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Sql};

use super::accounts::DELETE_TOKENS;
use super::{Storage, StorageError, hk_user, read_shard, user_condition, user_op};
use crate::id::Id;

pub(super) const RECORD_REVOCATION: Sql = Sql {
    name: "record a revocation",
    text: "INSERT INTO feed_revocations (hk, user_id) VALUES ($1, $2) ON CONFLICT (hk, user_id) DO NOTHING",
};
pub(super) const REQUIRE_NO_REVOCATION: Sql = Sql {
    name: "require that there was no revocation",
    text: "SELECT COUNT(*) FROM feed_revocations WHERE hk = $1 AND user_id = $2 HAVING COUNT(*) = 0",
};
const DEACTIVATED_AT: Sql = Sql {
    name: "the time of a deactivation",
    text: "SELECT deactivated_at FROM feed_revocations WHERE hk = $1 AND user_id = $2 AND deactivated_at IS NOT NULL",
};
const DEACTIVATE: Sql = Sql {
    name: "deactivate a user",
    text: "UPDATE feed_revocations SET deactivated_at = $3,
               password_hash = (SELECT hash FROM account_passwords WHERE hk = $1 AND user_id = $2)
           WHERE hk = $1 AND user_id = $2 AND deactivated_at IS NULL",
};
const RESTORE_PASSWORD: Sql = Sql {
    name: "restore a deactivated user's password",
    text: "INSERT INTO account_passwords (hk, user_id, hash)
           SELECT hk, user_id, password_hash FROM feed_revocations WHERE hk = $1 AND user_id = $2 AND password_hash <> ''",
};
const REACTIVATE: Sql = Sql {
    name: "reactivate a user",
    text: "UPDATE feed_revocations SET deactivated_at = NULL, password_hash = NULL
           WHERE hk = $1 AND user_id = $2 AND deactivated_at IS NOT NULL",
};
/// A scan of at most a week's invite links.
const FIND_INVITE: Sql = Sql {
    name: "find an invite link of a user",
    text: "SELECT hk FROM account_invites WHERE inviter = $1 AND used_by = 0 LIMIT 1",
};
const DELETE_INVITES: Sql = Sql {
    name: "delete the invite links of a user",
    text: "DELETE FROM account_invites WHERE inviter = $1 AND used_by = 0",
};

impl Storage {
    pub(crate) async fn deactivated_at(&self, user: Id) -> Result<Option<Wall>, StorageError> {
        let rows = self.read(&DEACTIVATED_AT, hk_user(user), vec![user.to_sql().into()]).await?;
        Ok(rows.first().map(|row| row.int(0)).transpose()?.map(Wall))
    }

    /// Deactivates a user: deletes their tokens and reset link, and sets their password aside. Idempotent.
    pub(crate) async fn deactivate(&self, user: Id, deadline: Deadline) -> Result<(), StorageError> {
        let mut ops = vec![
            user_op(&RECORD_REVOCATION, user, []),
            user_op(&DEACTIVATE, user, [self.clock.wall().0.into()]),
            user_op(&DELETE_TOKENS, user, []),
        ];
        ops.extend(seawall_accounts::revoke_rows(hk_user(user), user.to_sql()));
        self.write(Batch::new(hk_user(user), ops), deadline).await.map(drop)
    }

    /// Reactivates a user with their password and no other credential. Leaves an active user as they are.
    pub(crate) async fn reactivate(&self, user: Id, deadline: Deadline) -> Result<(), StorageError> {
        let mut ops = Vec::from(seawall_accounts::delete_rows(hk_user(user), user.to_sql()));
        ops.push(user_op(&DELETE_TOKENS, user, []));
        ops.push(user_op(&RESTORE_PASSWORD, user, []));
        ops.push(user_condition(&REACTIVATE, user, []));
        match self.write(Batch::new(hk_user(user), ops), deadline).await {
            Ok(_) | Err(StorageError::Conflict { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes a user's unused invite links, which may be on any shard.
    pub(crate) async fn delete_invites(&self, user: Id, deadline: Deadline) -> Result<(), StorageError> {
        for shard in self.shards.iter() {
            if let Some(row) = read_shard(shard, &FIND_INVITE, vec![user.to_sql().into()]).await?.first() {
                let delete = Op::any(&DELETE_INVITES, vec![user.to_sql().into()]);
                self.write(Batch::new(row.int(0)?, vec![delete]), deadline).await?;
            }
        }
        Ok(())
    }
}
