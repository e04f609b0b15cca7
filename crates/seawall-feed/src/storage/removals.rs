//! What a restore needs to keep the later blocks and removals of followers. The blocks and follows themselves are in the graph.

use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Sql};

use super::people::user_at;
use super::{Storage, StorageError, hk_user, user_op};
use crate::id::Id;

pub(super) const SCHEMA: &str = "
    -- The last time that a user removed or blocked another. It only tells two removals apart.
    CREATE TABLE feed_removals (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        follower_id BIGINT NOT NULL,
        removed_at BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id, follower_id, removed_at)
    );
    CREATE INDEX feed_removals_follower ON feed_removals (follower_id, user_id);
    -- Filled by a restore, with the removals that the restored graph lacks.
    CREATE TABLE feed_pending_removals (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        follower_id BIGINT NOT NULL,
        removed_at BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id, follower_id, removed_at)
    );";

pub(super) const BLOCKS_SCHEMA: &str = "
    -- The blocks that are in force. Each also has a row in feed_removals, by which an erasure finds it.
    CREATE TABLE feed_blocks (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        blocked_id BIGINT NOT NULL,
        blocked_at BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id, blocked_id, blocked_at)
    );
    -- Filled by a restore, with the blocks that the restored graph lacks.
    CREATE TABLE feed_pending_blocks (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        blocked_id BIGINT NOT NULL,
        blocked_at BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id, blocked_id, blocked_at)
    );";

const ROWS_PER_READ: usize = 100;

const LIST_REMOVERS: Sql = Sql {
    name: "a page of the users that removed a follower",
    text: "SELECT user_id FROM feed_removals WHERE follower_id = $1 AND user_id > $2 ORDER BY user_id LIMIT $3",
};
const DELETE_EARLIER: Sql = Sql {
    name: "delete a follower's earlier removals",
    text: "DELETE FROM feed_removals WHERE hk = $1 AND user_id = $2 AND follower_id = $3",
};
const ADD: Sql = Sql {
    name: "record a follower's removal",
    text: "INSERT INTO feed_removals (hk, user_id, follower_id, removed_at) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, user_id, follower_id, removed_at) DO NOTHING",
};
const DELETE_PENDING: Sql = Sql {
    name: "delete a pending removal",
    text: "DELETE FROM feed_pending_removals WHERE hk = $1 AND user_id = $2 AND follower_id = $3",
};
const LIST_PENDING: Sql = Sql {
    name: "a page of pending removals",
    text: "SELECT user_id, follower_id FROM feed_pending_removals ORDER BY hk, user_id, follower_id LIMIT $1",
};

const ADD_BLOCK: Sql = Sql {
    name: "record a block",
    text: "INSERT INTO feed_blocks (hk, user_id, blocked_id, blocked_at) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, user_id, blocked_id, blocked_at) DO NOTHING",
};
const DELETE_BLOCK: Sql = Sql {
    name: "delete the record of a block",
    text: "DELETE FROM feed_blocks WHERE hk = $1 AND user_id = $2 AND blocked_id = $3",
};
const DELETE_PENDING_BLOCK: Sql = Sql {
    name: "delete a pending block",
    text: "DELETE FROM feed_pending_blocks WHERE hk = $1 AND user_id = $2 AND blocked_id = $3",
};
const LIST_PENDING_BLOCKS: Sql = Sql {
    name: "a page of pending blocks",
    text: "SELECT user_id, blocked_id FROM feed_pending_blocks ORDER BY hk, user_id, blocked_id LIMIT $1",
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Removal {
    pub(crate) user: Id,
    pub(crate) follower: Id,
    pub(crate) is_block: bool,
}

impl Storage {
    /// Call it once the graph has the change.
    pub(crate) async fn record_removal(
        &self,
        removal: Removal,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let Removal { user, follower, is_block } = removal;
        let Wall(now) = self.clock.wall();

        let mut ops = vec![
            user_op(&DELETE_EARLIER, user, [follower.to_sql().into()]),
            user_op(&ADD, user, [follower.to_sql().into(), now.into()]),
        ];
        if is_block {
            ops.push(user_op(&DELETE_BLOCK, user, [follower.to_sql().into()]));
            ops.push(user_op(&ADD_BLOCK, user, [follower.to_sql().into(), now.into()]));
        }
        self.write(Batch::new(hk_user(user), ops), deadline).await.map(drop)
    }

    /// Call it before the graph has the change. A concurrent block that wins there then keeps its record.
    pub(crate) async fn record_unblock(
        &self,
        user: Id,
        other: Id,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let ops = vec![
            user_op(&DELETE_BLOCK, user, [other.to_sql().into()]),
            user_op(&DELETE_PENDING_BLOCK, user, [other.to_sql().into()]),
        ];
        self.write(Batch::new(hk_user(user), ops), deadline).await.map(drop)
    }

    /// Deletes other users' records of a deleted user.
    pub(super) async fn erase_removals_of(&self, follower: Id) -> Result<(), StorageError> {
        let follower = follower.to_sql();
        let mut after = 0_i64;
        loop {
            let rows =
                self.merged(&LIST_REMOVERS, vec![follower.into(), after.into()], ROWS_PER_READ).await?;
            if rows.is_empty() {
                return Ok(());
            }

            for row in rows {
                let user = user_at(&row, 0)?;
                let ops = vec![
                    user_op(&DELETE_EARLIER, user, [follower.into()]),
                    user_op(&DELETE_BLOCK, user, [follower.into()]),
                ];
                self.write_background(hk_user(user), ops).await?;
                after = user.to_sql();
            }
        }
    }

    /// Blocks come in pages of their own: a block is also pending as a removal, and the two writes would conflict.
    pub(crate) async fn pending_removals(&self, max: usize) -> Result<Vec<Removal>, StorageError> {
        let blocks = self.merged(&LIST_PENDING_BLOCKS, Vec::new(), max).await?;
        let is_block = !blocks.is_empty();
        let rows = if is_block { blocks } else { self.merged(&LIST_PENDING, Vec::new(), max).await? };

        rows.iter()
            .map(|row| Ok(Removal { user: user_at(row, 0)?, follower: user_at(row, 1)?, is_block }))
            .collect()
    }

    pub(crate) async fn delete_pending_removal(
        &self,
        removal: Removal,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let sql = if removal.is_block { &DELETE_PENDING_BLOCK } else { &DELETE_PENDING };
        let delete = user_op(sql, removal.user, [removal.follower.to_sql().into()]);
        self.write(Batch::new(hk_user(removal.user), vec![delete]), deadline).await.map(drop)
    }
}
