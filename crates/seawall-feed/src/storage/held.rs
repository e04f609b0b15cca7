//! Stores notifications that wait for the next batch. `hk` is the shard-key hash of the recipient.

use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Sql};

use super::notifications::{add_op, trim_op};
use super::{Scan, Storage, StorageError, StoredNotification, hk_user, range_of};
use crate::id::Id;

const HOLD: Sql = Sql {
    name: "hold a notification",
    text: "INSERT INTO feed_held_notifications (hk, user_id, id, body) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, user_id, id) DO NOTHING",
};
const DELETE: Sql = Sql {
    name: "delete a held notification",
    text: "DELETE FROM feed_held_notifications WHERE hk = $1 AND user_id = $2 AND id = $3",
};
const SCAN: Sql = Sql {
    name: "a page of held notifications",
    text: "SELECT hk, user_id, id, body FROM feed_held_notifications WHERE (hk, user_id, id) > ($1, $2, $3)
           ORDER BY hk, user_id, id LIMIT $4",
};

impl Storage {
    /// Stores a notification for the next batch, under a new id. A repeat is dropped when it is released.
    pub async fn hold_notification(
        &self,
        to: Id,
        notification: &StoredNotification,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        // Serialising our own types cannot fail.
        let (hk, body) = (hk_user(to), serde_json::to_string(notification).unwrap_or_default());
        // The sender's range is this process's, so no other process makes the same id.
        let id = self.next_job_id(range_of(notification.from));
        let row = vec![hk.into(), to.to_sql().into(), id.into(), body.into()];
        self.write(Batch::new(hk, vec![Op::any(&HOLD, row)]), deadline).await.map(drop)
    }

    /// Returns the next page, with the recipients. Each recipient's notifications are adjacent, oldest first.
    pub(crate) async fn scan_held(
        &self,
        scan: &mut Scan,
    ) -> Result<Option<Vec<(Id, StoredNotification)>>, StorageError> {
        let Some(page) = scan.next(self, &SCAN).await? else { return Ok(None) };
        let mut held = Vec::with_capacity(page.len());
        for (to, row) in page {
            match serde_json::from_str(row.text(3)?) {
                Ok(notification) => held.push((to, StoredNotification { id: row.int(2)?, ..notification })),
                Err(error) => tracing::error!(%error, "cannot parse a held notification; skipping it"),
            }
        }
        Ok(Some(held))
    }

    /// In one transaction, moves `released` to the recipient's list and drops `discarded`. Returns those that are not
    /// repeats.
    ///
    /// They get new ids, because an event stream continues after the newest id that it has sent.
    pub(crate) async fn release_notifications(
        &self,
        to: Id,
        released: Vec<StoredNotification>,
        discarded: Vec<StoredNotification>,
    ) -> Result<Vec<StoredNotification>, StorageError> {
        let hk = hk_user(to);
        let add = |held: &StoredNotification| {
            add_op(to, &StoredNotification { id: self.next_job_id(range_of(to)), ..*held })
        };
        let delete =
            |held: &StoredNotification| Op::any(&DELETE, vec![hk.into(), to.to_sql().into(), held.id.into()]);
        let mut ops: Vec<_> = released.iter().map(add).collect();
        ops.extend(released.iter().chain(&discarded).map(delete));
        ops.extend(released.iter().find_map(|held| trim_op(to, held)));
        let rows = self.write(Batch::new(hk, ops), self.background_deadline(hk)).await?;
        Ok(released
            .into_iter()
            .zip(rows)
            .filter(|(_, added)| !added.is_empty())
            .map(|(new, _)| new)
            .collect())
    }
}
