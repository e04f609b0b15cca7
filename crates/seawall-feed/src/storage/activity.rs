//! Stores the hours in which each user read their home feed: one row per user and day.
//!
//! A write only sets a bit, so it needs no fence and may be repeated, and a range's new owner needs no hand-over.

use seawall_store::{Batch, Op, Sql};

use super::{Scan, Storage, StorageError, hk_user};
use crate::id::Id;

const ADD: Sql = Sql {
    name: "record an active hour",
    text: "INSERT INTO feed_activity (hk, user_id, day, hours) SELECT $1, $2, $3, $4
           WHERE NOT EXISTS (SELECT 1 FROM feed_deletions WHERE hk = $1 AND user_id = $2)
           ON CONFLICT (hk, user_id, day) DO UPDATE SET hours = feed_activity.hours | EXCLUDED.hours",
};
const TRIM: Sql = Sql {
    name: "delete old activity",
    text: "DELETE FROM feed_activity WHERE hk = $1 AND user_id = $2 AND day < $3",
};
const SCAN: Sql = Sql {
    name: "a page of activity",
    text: "SELECT hk, user_id, day, hours FROM feed_activity WHERE (hk, user_id, day) > ($1, $2, $3)
           ORDER BY hk, user_id, day LIMIT $4",
};

/// Days of activity that are kept before the current one.
pub(crate) const ACTIVITY_DAYS: u32 = 28;

/// One user's activity on one day.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ActiveDay {
    pub(crate) user: Id,
    /// Days since 1970, in UTC.
    pub(crate) day: u32,
    /// Bit N is set if the user read their feed in hour N of the day.
    pub(crate) hours: u32,
}

impl Storage {
    /// Records activity in an hour since 1970, unless the user was deleted, and drops their expired days.
    pub async fn add_activity(&self, user: Id, hour: u32) -> Result<(), StorageError> {
        let (hk, day) = (hk_user(user), i64::from(hour / 24));
        let add = vec![hk.into(), user.to_sql().into(), day.into(), (1_i64 << (hour % 24)).into()];
        let trim = vec![hk.into(), user.to_sql().into(), (day - i64::from(ACTIVITY_DAYS)).into()];
        let ops = vec![Op::any(&ADD, add), Op::any(&TRIM, trim)];
        self.write(Batch::new(hk, ops), self.background_deadline(hk)).await.map(drop)
    }

    /// Drops a user's activity before `day`.
    pub(crate) async fn trim_activity(&self, user: Id, day: u32) -> Result<(), StorageError> {
        let hk = hk_user(user);
        let trim = Op::any(&TRIM, vec![hk.into(), user.to_sql().into(), i64::from(day).into()]);
        self.write(Batch::new(hk, vec![trim]), self.background_deadline(hk)).await.map(drop)
    }

    /// Returns the next page. Each user's days are adjacent and ascending.
    pub(crate) async fn scan_activity(
        &self,
        scan: &mut Scan,
    ) -> Result<Option<Vec<ActiveDay>>, StorageError> {
        let Some(page) = scan.next(self, &SCAN).await? else { return Ok(None) };
        let days = page.into_iter().map(|(user, row)| {
            Ok(Some(ActiveDay { user, day: row.int(2)? as u32, hours: row.int(3)? as u32 }))
        });
        days.collect()
    }
}
