//! The records of deleted accounts, which are also the queue of a system's erasure. `hk` is the user's shard-key hash.

use std::time::Duration;

use seawall_policy::Wall;
use seawall_store::{Op, Row, ShardSet, Sql, StorageError};

use crate::directory::UserId;

const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The record of a deleted account. It is kept, so that deletions can be listed and repeated after a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deletion<Id> {
    pub user: Id,
    pub requested_at: Wall,
    pub finished_at: Option<Wall>,
    /// Items deleted; set when it finishes.
    pub items: u64,
    /// The name to release; removed when it finishes.
    pub name: Option<String>,
}

/// A system's table of deletions. [`deletions!`](crate::deletions) builds it.
pub struct Deletions<Id> {
    /// Takes `hk` and the user, and returns a row for [`Deletions::parse`].
    pub find: Sql,
    pub list: Sql,
    pub pending: Sql,
    pub begin: Sql,
    pub finish: Sql,
    /// Parses a column as the system's user id.
    pub user_at: fn(&Row, usize) -> Result<Id, StorageError>,
}

/// The [`Deletions`] for a table, given the names of its columns for the user's name and the count of items.
#[macro_export]
macro_rules! deletions {
    ($table:literal, $name:literal, $items:literal, $user_at:path) => {
        $crate::Deletions {
            find: $crate::Sql {
                name: "a deletion",
                text: concat!(
                    "SELECT user_id, requested_at, finished_at, ",
                    $items,
                    ", ",
                    $name,
                    " FROM ",
                    $table,
                    " WHERE hk = $1 AND user_id = $2"
                ),
            },
            list: $crate::Sql {
                name: "a page of deletions",
                text: concat!(
                    "SELECT user_id, requested_at, finished_at, ",
                    $items,
                    ", ",
                    $name,
                    " FROM ",
                    $table,
                    " WHERE user_id > $1 ORDER BY user_id LIMIT $2"
                ),
            },
            pending: $crate::Sql {
                name: "the unfinished deletions",
                text: concat!(
                    "SELECT requested_at, user_id FROM ",
                    $table,
                    " WHERE finished_at IS NULL ORDER BY requested_at LIMIT $1"
                ),
            },
            begin: $crate::Sql {
                name: "begin a deletion",
                text: concat!(
                    "INSERT INTO ",
                    $table,
                    " (hk, user_id, ",
                    $name,
                    ", requested_at, ",
                    $items,
                    ") VALUES ($1, $2, $3, $4, 0) ON CONFLICT (hk, user_id) DO NOTHING"
                ),
            },
            finish: $crate::Sql {
                name: "finish a deletion",
                text: concat!(
                    "UPDATE ",
                    $table,
                    " SET ",
                    $name,
                    " = NULL, finished_at = $3, ",
                    $items,
                    " = $4 WHERE hk = $1 AND user_id = $2"
                ),
            },
            user_at: $user_at,
        }
    };
}

impl<Id> Deletions<Id> {
    /// Records a deletion as pending. Idempotent.
    #[must_use]
    pub fn begin(&'static self, hk: i64, user: UserId, name: &str, now: Wall) -> Op {
        Op::any(&self.begin, vec![hk.into(), user.into(), name.into(), now.0.into()])
    }

    #[must_use]
    pub fn finish(&'static self, hk: i64, user: UserId, items: u64, now: Wall) -> Op {
        Op::any(&self.finish, vec![hk.into(), user.into(), now.0.into(), items.cast_signed().into()])
    }

    /// Lists at most `max` deletions, by user id.
    pub async fn list(
        &'static self,
        shards: &ShardSet,
        after: UserId,
        max: usize,
    ) -> Result<Vec<Deletion<Id>>, StorageError> {
        let rows = shards.query_merged(&self.list, vec![after.into()], max, READ_TIMEOUT).await?;
        rows.iter().map(|row| self.parse(row)).collect()
    }

    /// Lists at most `max` unfinished deletions with their times, the longest waiting first.
    pub async fn pending(
        &'static self,
        shards: &ShardSet,
        max: usize,
    ) -> Result<Vec<(Wall, Id)>, StorageError> {
        let rows = shards.query_merged(&self.pending, Vec::new(), max, READ_TIMEOUT).await?;
        rows.iter().map(|row| Ok((Wall(row.int(0)?), (self.user_at)(row, 1)?))).collect()
    }

    pub fn parse(&self, row: &Row) -> Result<Deletion<Id>, StorageError> {
        Ok(Deletion {
            user: (self.user_at)(row, 0)?,
            requested_at: Wall(row.int(1)?),
            finished_at: row.opt_int(2)?.map(Wall),
            items: row.int(3)?.cast_unsigned(),
            name: row.opt_text(4)?.map(str::to_owned),
        })
    }
}
