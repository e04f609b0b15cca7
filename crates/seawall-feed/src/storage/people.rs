//! The index for people search: one row per user and word. `hk` is the shard-key hash.
//!
//! The rows are on their user's shard, so a rename replaces them in one transaction. A search reads one index range on
//! each shard.

use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Row, Sql, Value, hk};

use super::{Storage, StorageError, hk_user, read_shard};
use crate::id::Id;

/// `is_indexed` is the version of the rules that made the words. Version 2 also folds letters such as `ł`.
pub(super) const REINDEX: &str =
    "CREATE INDEX feed_handles_outdated ON feed_handles (hk) WHERE is_indexed < 2;";

/// An existing row gains words and loses none, because they may be those of a concurrent rename.
const ADD: Sql = Sql {
    name: "index a word of a name",
    text: "INSERT INTO feed_people (hk, user_id, word, all_words) SELECT $1, $2, $3, $4
           WHERE NOT EXISTS (SELECT 1 FROM feed_deletions WHERE hk = $1 AND user_id = $2)
           ON CONFLICT (hk, user_id, word) DO UPDATE SET all_words = feed_people.all_words || excluded.all_words
           WHERE feed_people.all_words NOT LIKE '%' || excluded.all_words",
};
const DELETE_WORDS: Sql = Sql {
    name: "delete the indexed words of a user",
    text: "DELETE FROM feed_people WHERE hk = $1 AND user_id = $2",
};
/// The inner limit bounds the work for a short prefix.
const SEARCH: Sql = Sql {
    name: "search people",
    text: "SELECT user_id FROM (
               SELECT word, user_id, all_words FROM feed_people WHERE word >= $1 AND word < $2 ORDER BY word LIMIT 5000
           ) AS found WHERE all_words LIKE $3 ORDER BY word LIMIT $4",
};
const SEARCH_AFTER: Sql = Sql {
    name: "search people in the order of their ids",
    text: "SELECT DISTINCT user_id FROM feed_people
           WHERE word >= $1 AND word < $2 AND all_words LIKE $3 AND user_id > $4 ORDER BY user_id LIMIT $5",
};
const UNINDEXED: Sql = Sql {
    name: "handles that are not indexed",
    text: "SELECT hk, user_id, handle FROM feed_handles WHERE is_indexed < 2 ORDER BY hk LIMIT $1",
};
const MARK_INDEXED: Sql = Sql {
    name: "mark a handle as indexed",
    text: "UPDATE feed_handles SET is_indexed = 2 WHERE hk = $1 AND handle = $2 AND user_id = $3",
};
const SAMPLE: Sql = Sql {
    name: "a sample of users",
    text: "SELECT hk, user_id FROM feed_handles WHERE hk >= $1 ORDER BY hk LIMIT $2",
};

pub(super) fn user_at(row: &Row, column: usize) -> Result<Id, StorageError> {
    Id::try_from(row.int(column)?).map_err(|e| StorageError::Failed(format!("a user's row is corrupt: {e}")))
}

fn search_args(prefix: &str, other: &str, last: i64) -> Vec<Value> {
    let end = format!("{prefix}{}", char::MAX);
    let pattern = format!("% {other}%");
    vec![prefix.into(), end.as_str().into(), pattern.as_str().into(), last.into()]
}

impl Storage {
    /// Indexes a user under `words`. With `replace`, removes their other words.
    pub(crate) async fn index_user(
        &self,
        user: Id,
        words: &[String],
        replace: bool,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let (hk, id, all) = (hk_user(user), user.to_sql(), format!(" {}", words.join(" ")));
        let delete = replace.then(|| Op::any(&DELETE_WORDS, vec![hk.into(), id.into()]));
        let add = |word: &String| {
            Op::any(&ADD, vec![hk.into(), id.into(), word.as_str().into(), all.as_str().into()])
        };
        self.write(Batch::new(hk, delete.into_iter().chain(words.iter().map(add)).collect()), deadline)
            .await
            .map(drop)
    }

    /// Up to `max` users of each shard with a word that starts with `prefix` and one that starts with `other`. Both must
    /// be alphanumeric. A user may be listed twice.
    pub(crate) async fn search_users(
        &self,
        prefix: &str,
        other: &str,
        max: u32,
    ) -> Result<Vec<Id>, StorageError> {
        let mut users = Vec::new();
        for shard in self.shards.iter() {
            let args = search_args(prefix, other, i64::from(max));
            for row in &read_shard(shard, &SEARCH, args).await? {
                users.push(user_at(row, 0)?);
            }
        }
        Ok(users)
    }

    /// The `max` such users with the lowest ids above `after`. It reads the whole range of `prefix`.
    pub(crate) async fn search_users_after(
        &self,
        prefix: &str,
        other: &str,
        after: Option<Id>,
        max: usize,
    ) -> Result<Vec<Id>, StorageError> {
        let args = search_args(prefix, other, after.map_or(0, Id::to_sql));
        self.merged(&SEARCH_AFTER, args, max).await?.iter().map(|row| user_at(row, 0)).collect()
    }

    /// Up to `max` users that are not indexed by the current rules, with their handles.
    pub(crate) async fn unindexed_users(&self, max: usize) -> Result<Vec<(Id, String)>, StorageError> {
        let rows = self.merged(&UNINDEXED, Vec::new(), max).await?;
        rows.iter().map(|row| Ok((user_at(row, 1)?, row.text(2)?.to_owned()))).collect()
    }

    pub(crate) async fn mark_indexed(&self, user: Id, handle: &str) -> Result<(), StorageError> {
        let hk = hk(handle.as_bytes());
        let mark = Op::any(&MARK_INDEXED, vec![hk.into(), handle.into(), user.to_sql().into()]);
        self.write(Batch::new(hk, vec![mark]), self.background_deadline(hk)).await.map(drop)
    }

    /// Up to `max` users, a different uniform sample for each viewer: neighbours in the order of the hashes.
    pub(crate) async fn sample_users(&self, viewer: Id, max: usize) -> Result<Vec<Id>, StorageError> {
        let mut rows = self.merged(&SAMPLE, vec![hk_user(viewer).into()], max).await?;
        if rows.len() < max {
            rows.extend(self.merged(&SAMPLE, vec![i64::MIN.into()], max - rows.len()).await?);
        }
        let mut users = rows.iter().map(|row| user_at(row, 1)).collect::<Result<Vec<_>, _>>()?;
        users.sort_unstable();
        users.dedup();
        Ok(users)
    }
}
