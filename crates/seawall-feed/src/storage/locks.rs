//! What a restore needs to keep the later locks of accounts. The locks themselves are in the graph.

use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Sql};

use super::people::user_at;
use super::{Storage, StorageError, hk_user, user_op};
use crate::id::Id;

pub(super) const SCHEMA: &str = "
    -- A restore repeats only later deletions, so a lock deletes a row here.
    CREATE TABLE feed_unlocked (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id)
    );
    -- Filled by a restore, with the locks that the restored graph lacks.
    CREATE TABLE feed_pending_locks (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id)
    );
    INSERT INTO feed_unlocked (hk, user_id)
        SELECT hk, user_id FROM feed_unsuspended
        UNION SELECT hk, user_id FROM feed_suspensions;";

/// Must precede `ADD_UNSUSPENDED`, whose row shows that a sign-up is a repeat. The account may be locked by then.
pub(super) const ADD_UNLOCKED_IF_NEW: Sql = Sql {
    name: "record that a new account is not locked",
    text: "INSERT INTO feed_unlocked (hk, user_id) SELECT CAST($1 AS BIGINT), CAST($2 AS BIGINT)
           WHERE NOT EXISTS (SELECT 1 FROM feed_unsuspended WHERE hk = $1 AND user_id = $2)
             AND NOT EXISTS (SELECT 1 FROM feed_suspensions WHERE hk = $1 AND user_id = $2)
           ON CONFLICT (hk, user_id) DO NOTHING",
};
const ADD_UNLOCKED: Sql = Sql {
    name: "record that an account is not locked",
    text: "INSERT INTO feed_unlocked (hk, user_id) VALUES ($1, $2) ON CONFLICT (hk, user_id) DO NOTHING",
};
const REMOVE_UNLOCKED: Sql = Sql {
    name: "record a lock for restores",
    text: "DELETE FROM feed_unlocked WHERE hk = $1 AND user_id = $2",
};
const REMOVE_PENDING: Sql = Sql {
    name: "remove a pending lock",
    text: "DELETE FROM feed_pending_locks WHERE hk = $1 AND user_id = $2",
};
const LIST_PENDING: Sql = Sql {
    name: "a page of pending locks",
    text: "SELECT user_id FROM feed_pending_locks ORDER BY user_id LIMIT $1",
};

impl Storage {
    /// Call it once the graph has the change.
    pub(crate) async fn record_lock(
        &self,
        user: Id,
        is_locked: bool,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let sql = if is_locked { &REMOVE_UNLOCKED } else { &ADD_UNLOCKED };
        let ops = vec![user_op(sql, user, []), user_op(&REMOVE_PENDING, user, [])];
        self.write(Batch::new(hk_user(user), ops), deadline).await.map(drop)
    }

    pub(crate) async fn pending_locks(&self, max: usize) -> Result<Vec<Id>, StorageError> {
        let rows = self.merged(&LIST_PENDING, Vec::new(), max).await?;
        rows.iter().map(|row| user_at(row, 0)).collect()
    }
}
