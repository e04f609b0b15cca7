//! What somebody is told: who follows them, and what others did with their posts.

use seawall_store::{Sql, hk};
use serde::{Deserialize, Serialize};

use super::{Storage, Trouble, any, batch};
use crate::id::Id;

const ADD: Sql = Sql {
    name: "add a notice",
    text: "INSERT INTO feed_notices (hk, user_id, id, body, dedup_key) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT DO NOTHING RETURNING id",
};
/// Ids begin with the time, so that the newest are those with the highest.
const TRIM: Sql = Sql {
    name: "forget old notices",
    text: "DELETE FROM feed_notices WHERE hk = $1 AND user_id = $2 AND id <= COALESCE((
               SELECT id FROM feed_notices WHERE hk = $1 AND user_id = $2 ORDER BY id DESC LIMIT 1 OFFSET $3
           ), 0)",
};
const BEFORE: Sql = Sql {
    name: "a page of notices",
    text: "SELECT id, body FROM feed_notices WHERE hk = $1 AND user_id = $2 AND id < $3
           ORDER BY id DESC LIMIT $4",
};
const AFTER: Sql = Sql {
    name: "notices since",
    text: "SELECT id, body FROM feed_notices WHERE hk = $1 AND user_id = $2 AND id > $3 ORDER BY id LIMIT $4",
};

/// Notices a user can look back on; older ones are forgotten.
pub const NOTICES_KEPT: u32 = 1_000;

/// What somebody did towards somebody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Deed {
    /// Follows them.
    Followed,
    /// Reacted to a post of theirs.
    Reacted {
        /// Which.
        post: Id,
    },
    /// Commented on it.
    Commented {
        /// Which.
        post: Id,
        /// The comment.
        comment: Id,
    },
    /// Shared it.
    Shared {
        /// Which.
        post: Id,
    },
}

/// One thing somebody is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// Rises with time; the id of the job that made it.
    #[serde(skip)]
    pub id: i64,
    /// Who did it.
    pub from: Id,
    /// When, in seconds since 1970.
    pub at: u32,
    /// What.
    #[serde(flatten)]
    pub what: Deed,
}

impl Deed {
    /// The post and the comment that a notice of it links to.
    pub fn targets(self) -> impl Iterator<Item = Id> {
        let targets = match self {
            Deed::Followed => [None, None],
            Deed::Reacted { post } | Deed::Shared { post } => [Some(post), None],
            Deed::Commented { post, comment } => [Some(post), Some(comment)],
        };
        targets.into_iter().flatten()
    }
}

impl Notice {
    /// Identifies the action, however often it is undone and redone. Stored, so its form must not change.
    fn dedup_key(&self) -> String {
        let from = self.from;
        match self.what {
            Deed::Followed => format!("f:{from}"),
            Deed::Reacted { post } => format!("r:{from}:{post}"),
            Deed::Shared { post } => format!("s:{from}:{post}"),
            Deed::Commented { comment, .. } => format!("c:{comment}"),
        }
    }
}

impl Storage {
    /// Keeps a notice. False if the user already has one for the same action.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn notice_add(&self, to: Id, notice: &Notice) -> Result<bool, Trouble> {
        let (hk, user) = (hk(&to.get().to_be_bytes()), to.to_sql());
        // Our own types serialise.
        let body = serde_json::to_string(notice).unwrap_or_default();
        let row = vec![hk.into(), user.into(), notice.id.into(), body.into(), notice.dedup_key().into()];
        let mut ops = vec![any(&ADD, row)];
        // Not each time: it reads a whole list.
        if (notice.id >> 20) % 64 == 0 {
            ops.push(any(&TRIM, vec![hk.into(), user.into(), i64::from(NOTICES_KEPT).into()]));
        }
        let (rows, _) = self.write(batch(hk, None, ops), self.soon()).await?;
        Ok(rows.first().is_some_and(|added| !added.is_empty()))
    }

    /// Notices before an id, newest first.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn notices_before(&self, user: Id, id: i64, max: usize) -> Result<Vec<Notice>, Trouble> {
        self.notices(&BEFORE, user, id, max).await
    }

    /// Notices after an id, oldest first.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub async fn notices_after(&self, user: Id, id: i64, max: usize) -> Result<Vec<Notice>, Trouble> {
        self.notices(&AFTER, user, id, max).await
    }

    async fn notices(
        &self,
        sql: &'static Sql,
        user: Id,
        id: i64,
        max: usize,
    ) -> Result<Vec<Notice>, Trouble> {
        let args = vec![user.to_sql().into(), id.into(), i64::try_from(max).unwrap_or(i64::MAX).into()];
        let rows = self.read(sql, hk(&user.get().to_be_bytes()), args).await?;
        let read = rows.iter().map(|row| {
            let wrong = |e| Trouble::Failed(format!("a notice cannot be read: {e}"));
            let notice: Notice = serde_json::from_str(row.text(1)?).map_err(wrong)?;
            Ok(Notice { id: row.int(0)?, ..notice })
        });
        read.collect()
    }
}
