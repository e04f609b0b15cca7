//! Stores the records of deleted accounts and the progress of their erasure. `hk` is the shard-key hash.

use seawall_accounts::Deletions;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Row, Sql, Value, hk};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::accounts::DELETE_TOKENS;
use super::user_tables::USER_TABLES;
use super::{Storage, StorageError, StoredNotification, hk_user, user_op};
use crate::id::Id;

static DELETIONS: Deletions<Id> = seawall_accounts::deletions!("feed_deletions", "handle", "items", id_at);

const RELEASE_HANDLE: Sql = Sql {
    name: "release a handle",
    text: "DELETE FROM feed_handles WHERE hk = $1 AND handle = $2 AND user_id = $3",
};
const ALL_NOTIFICATIONS: Sql = Sql {
    name: "a page of all notifications",
    text: "SELECT hk, user_id, id, body FROM feed_notices WHERE (hk, user_id, id) > ($1, $2, $3)
           ORDER BY hk, user_id, id LIMIT $4",
};
const DELETE_NOTIFICATION: Sql = Sql {
    name: "delete a notification",
    text: "DELETE FROM feed_notices WHERE hk = $1 AND user_id = $2 AND id = $3",
};
const PROGRESS: Sql =
    Sql { name: "the erasure's progress", text: "SELECT state FROM feed_erasure WHERE hk = $1" };
const SAVE_PROGRESS: Sql = Sql {
    name: "save the erasure's progress",
    text: "INSERT INTO feed_erasure (hk, state) VALUES ($1, $2) ON CONFLICT (hk) DO UPDATE SET state = $2",
};
const DELETE_PROGRESS: Sql =
    Sql { name: "delete the erasure's progress", text: "DELETE FROM feed_erasure WHERE hk = $1" };

pub type StoredDeletion = seawall_accounts::Deletion<Id>;

/// A notification's primary key. A scan in this order spans all shards, so its position survives a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NotificationKey([i64; 3]);

impl NotificationKey {
    pub(crate) const START: NotificationKey = NotificationKey([i64::MIN, 0, 0]);

    fn args(self) -> Vec<Value> {
        self.0.map(Value::from).into()
    }
}

impl Storage {
    /// Records a deletion and revokes the user's tokens. Idempotent.
    pub async fn begin_deletion(
        &self,
        user: Id,
        handle: &str,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let begin = DELETIONS.begin(hk_user(user), user.to_sql(), handle, self.clock.wall());
        let mut ops = vec![begin, user_op(&DELETE_TOKENS, user, [])];
        ops.extend(seawall_accounts::delete_rows(hk_user(user), user.to_sql()));
        self.write(Batch::new(hk_user(user), ops), deadline).await.map(drop)
    }

    /// Deletes a deleted user's handle, tokens, activity, reports and own notifications.
    pub(crate) async fn delete_account_rows(&self, deletion: &StoredDeletion) -> Result<(), StorageError> {
        let user = deletion.user;
        if let Some(handle) = deletion.name.as_deref() {
            let hk = hk(handle.as_bytes());
            let release = Op::any(&RELEASE_HANDLE, vec![hk.into(), handle.into(), user.to_sql().into()]);
            self.write_background(hk, vec![release]).await?;
        }

        self.erase_reports(user).await?;
        self.write_background(hk_user(user), USER_TABLES.delete(hk_user(user), user.to_sql())).await
    }

    pub(crate) async fn finish_deletion(&self, user: Id, items: u64) -> Result<(), StorageError> {
        self.erase_removals_of(user).await?;

        let finish = DELETIONS.finish(hk_user(user), user.to_sql(), items, self.clock.wall());
        self.write_background(hk_user(user), vec![finish]).await
    }

    pub async fn deletion(&self, user: Id) -> Result<Option<StoredDeletion>, StorageError> {
        let rows = self.read(&DELETIONS.find, hk_user(user), vec![user.to_sql().into()]).await?;
        rows.first().map(|row| DELETIONS.parse(row)).transpose()
    }

    /// Lists at most `max` deletions, by user id.
    pub async fn deletions(
        &self,
        after: Option<Id>,
        max: usize,
    ) -> Result<Vec<StoredDeletion>, StorageError> {
        DELETIONS.list(&self.shards, after.map_or(0, Id::to_sql), max).await
    }

    /// Lists at most `max` unfinished deletions with their times, the longest waiting first.
    pub(crate) async fn pending_deletions(&self, max: usize) -> Result<Vec<(Wall, Id)>, StorageError> {
        DELETIONS.pending(&self.shards, max).await
    }

    /// Lists the next `max` notifications of all users; `None` for one that cannot be parsed.
    pub(crate) async fn scan_notifications(
        &self,
        after: NotificationKey,
        max: usize,
    ) -> Result<Vec<(NotificationKey, Option<StoredNotification>)>, StorageError> {
        let parse = |row: &Row| {
            let notification = serde_json::from_str::<StoredNotification>(row.text(3)?).ok();
            Ok((NotificationKey([row.int(0)?, row.int(1)?, row.int(2)?]), notification))
        };
        self.merged(&ALL_NOTIFICATIONS, after.args(), max).await?.iter().map(parse).collect()
    }

    pub(crate) async fn delete_notification(&self, key: NotificationKey) -> Result<(), StorageError> {
        self.write_background(key.0[0], vec![Op::any(&DELETE_NOTIFICATION, key.args())]).await
    }

    /// The saved progress of the pass called `name`, which is the shard key of its row.
    pub(crate) async fn erasure_progress<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, StorageError> {
        let rows = self.read(&PROGRESS, hk(name.as_bytes()), Vec::new()).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        serde_json::from_str(row.text(0)?)
            .map_err(|e| StorageError::Failed(format!("cannot parse the erasure's progress: {e}")))
    }

    /// Saves the erasure's progress; `None` deletes it.
    pub(crate) async fn save_erasure_progress(
        &self,
        name: &str,
        state: Option<String>,
    ) -> Result<(), StorageError> {
        let hk = hk(name.as_bytes());
        let op = match state {
            Some(state) => Op::any(&SAVE_PROGRESS, vec![hk.into(), state.into()]),
            None => Op::any(&DELETE_PROGRESS, vec![hk.into()]),
        };
        self.write_background(hk, vec![op]).await
    }

    pub(super) async fn write_background(&self, hk: i64, ops: Vec<Op>) -> Result<(), StorageError> {
        self.write(Batch::new(hk, ops), self.background_deadline(hk)).await.map(drop)
    }
}

pub(super) fn id_at(row: &Row, column: usize) -> Result<Id, StorageError> {
    Id::try_from(row.int(column)?).map_err(|e| StorageError::Failed(format!("a stored id is corrupt: {e}")))
}
