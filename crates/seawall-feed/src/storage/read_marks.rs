//! Stores the newest notification that each user has seen on the notifications page. `hk` is the shard-key hash.

use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Sql};

use super::{Storage, StorageError, hk_user};
use crate::id::Id;

const FIND: Sql = Sql {
    name: "a read mark",
    text: "SELECT notification_id FROM feed_read_marks WHERE hk = $1 AND user_id = $2",
};
const ADVANCE: Sql = Sql {
    name: "advance a read mark",
    text: "INSERT INTO feed_read_marks (hk, user_id, notification_id) SELECT $1, $2, $3
           WHERE NOT EXISTS (SELECT 1 FROM feed_deletions WHERE hk = $1 AND user_id = $2)
           ON CONFLICT (hk, user_id) DO UPDATE SET notification_id = EXCLUDED.notification_id
           WHERE feed_read_marks.notification_id < EXCLUDED.notification_id",
};

impl Storage {
    /// 0 if the user has seen none.
    pub(crate) async fn read_mark(&self, user: Id) -> Result<i64, StorageError> {
        let rows = self.read(&FIND, hk_user(user), vec![user.to_sql().into()]).await?;
        Ok(rows.first().map_or(Ok(0), |row| row.int(0))?)
    }

    pub(crate) async fn mark_read(&self, user: Id, id: i64, deadline: Deadline) -> Result<(), StorageError> {
        let hk = hk_user(user);
        let advance = Op::any(&ADVANCE, vec![hk.into(), user.to_sql().into(), id.into()]);
        self.write(Batch::new(hk, vec![advance]), deadline).await.map(drop)
    }
}
