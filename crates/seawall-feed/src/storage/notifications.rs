//! Stores notifications of follows, reactions, comments, shares and mentions. `hk` is the shard-key hash.

use seawall_store::{Batch, Op, ReadError, Sql};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{READ_TIMEOUT, Storage, StorageError, hk_user};
use crate::id::Id;

const ADD: Sql = Sql {
    name: "add a notification",
    text: "INSERT INTO feed_notices (hk, user_id, id, body, dedup_key) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT DO NOTHING RETURNING id",
};
/// Ids start with a timestamp, so the newest have the highest ids.
const TRIM: Sql = Sql {
    name: "delete old notifications",
    text: "DELETE FROM feed_notices WHERE hk = $1 AND user_id = $2 AND id <= COALESCE((
               SELECT id FROM feed_notices WHERE hk = $1 AND user_id = $2 ORDER BY id DESC LIMIT 1 OFFSET $3
           ), 0)",
};
const BEFORE: Sql = Sql {
    name: "a page of notifications",
    text: "SELECT id, body FROM feed_notices WHERE hk = $1 AND user_id = $2 AND id < $3
           ORDER BY id DESC LIMIT $4",
};
const AFTER: Sql = Sql {
    name: "notifications since",
    text: "SELECT id, body FROM feed_notices WHERE hk = $1 AND user_id = $2 AND id > $3 ORDER BY id LIMIT $4",
};

/// Notifications retained per user. Older ones are deleted.
pub const NOTIFICATIONS_MAX: u32 = 1_000;

/// The action that a notification reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum NotificationKind {
    /// Followed the recipient.
    Followed,
    /// Asked to follow the recipient's locked account.
    FollowRequested,
    /// Approved the recipient's request to follow them.
    FollowApproved,
    /// Filed a report. The recipient is a moderator.
    Reported {
        /// Report id.
        report: Id,
    },
    /// Reacted to the recipient's post.
    Reacted {
        /// Post id.
        post: Id,
    },
    /// Commented on the recipient's post.
    Commented {
        /// Post id.
        post: Id,
        /// Comment id.
        comment: Id,
    },
    /// Shared the recipient's post.
    Shared {
        /// Post id.
        post: Id,
    },
    /// Mentioned the recipient in a post, or in a comment on it.
    Mentioned {
        /// Post id.
        post: Id,
        /// Comment id.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        comment: Option<Id>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredNotification {
    /// The id of the job that created it. Increases with time.
    #[serde(skip)]
    pub id: i64,
    /// The user that performed the action.
    pub from: Id,
    /// Time of the action, in Unix seconds.
    pub at: u32,
    #[serde(flatten)]
    pub kind: NotificationKind,
}

impl NotificationKind {
    /// The post and comment that the notification links to.
    pub fn targets(self) -> impl Iterator<Item = Id> {
        let targets = match self {
            NotificationKind::Followed
            | NotificationKind::FollowRequested
            | NotificationKind::FollowApproved
            | NotificationKind::Reported { .. } => [None, None],
            NotificationKind::Reacted { post } | NotificationKind::Shared { post } => [Some(post), None],
            NotificationKind::Commented { post, comment } => [Some(post), Some(comment)],
            NotificationKind::Mentioned { post, comment } => [Some(post), comment],
        };
        targets.into_iter().flatten()
    }
}

impl StoredNotification {
    /// Identifies the action, however often it is undone and redone. Stored, so its form must not change.
    fn dedup_key(&self) -> String {
        let from = self.from;
        match self.kind {
            NotificationKind::Followed => format!("f:{from}"),
            NotificationKind::FollowRequested => format!("fr:{from}"),
            NotificationKind::FollowApproved => format!("fa:{from}"),
            NotificationKind::Reported { report } => format!("report:{report}"),
            NotificationKind::Reacted { post } => format!("r:{from}:{post}"),
            NotificationKind::Shared { post } => format!("s:{from}:{post}"),
            NotificationKind::Commented { comment, .. } => format!("c:{comment}"),
            NotificationKind::Mentioned { post, comment } => format!("m:{}", comment.unwrap_or(post)),
        }
    }
}

/// Returns a row unless the user already has a notification of the same action.
pub(super) fn add_op(to: Id, notification: &StoredNotification) -> Op {
    // Serialising our own types cannot fail.
    let body = serde_json::to_string(notification).unwrap_or_default();
    let (id, dedup_key) = (notification.id, notification.dedup_key());
    Op::any(&ADD, vec![hk_user(to).into(), to.to_sql().into(), id.into(), body.into(), dedup_key.into()])
}

/// Trims on about 1 insert in 64, because it scans the user's whole list.
pub(super) fn trim_op(to: Id, notification: &StoredNotification) -> Option<Op> {
    let args = || vec![hk_user(to).into(), to.to_sql().into(), i64::from(NOTIFICATIONS_MAX).into()];
    ((notification.id >> 20) % 64 == 0).then(|| Op::any(&TRIM, args()))
}

impl Storage {
    /// Stores a notification. Returns false if the user already has one for the same action.
    pub async fn add_notification(
        &self,
        to: Id,
        notification: &StoredNotification,
    ) -> Result<bool, StorageError> {
        let ops = [add_op(to, notification)].into_iter().chain(trim_op(to, notification)).collect();
        let hk = hk_user(to);
        let rows = self.write(Batch::new(hk, ops), self.background_deadline(hk)).await?;
        Ok(rows.first().is_some_and(|added| !added.is_empty()))
    }

    /// Lists notifications before an id, newest first.
    pub async fn notifications_before(
        &self,
        user: Id,
        id: i64,
        max: usize,
    ) -> Result<Vec<StoredNotification>, StorageError> {
        self.read_notifications(&BEFORE, user, id, max).await
    }

    /// Lists notifications after an id, oldest first.
    pub async fn notifications_after(
        &self,
        user: Id,
        id: i64,
        max: usize,
    ) -> Result<Vec<StoredNotification>, StorageError> {
        self.read_notifications(&AFTER, user, id, max).await
    }

    async fn read_notifications(
        &self,
        sql: &'static Sql,
        user: Id,
        id: i64,
        max: usize,
    ) -> Result<Vec<StoredNotification>, StorageError> {
        let (hk, max) = (hk_user(user), i64::try_from(max).unwrap_or(i64::MAX));
        let (shard, args) =
            (self.shards.of(hk), vec![hk.into(), user.to_sql().into(), id.into(), max.into()]);
        // From a standby if it has everything that the primary has now: any process may have added one.
        let read = async { shard.read(shard.freshness_now().await?, sql, args).await };
        let rows = shard.timeout(READ_TIMEOUT, read).await.unwrap_or(Err(ReadError::Deadline))?.rows;
        let parsed = rows.iter().map(|row| {
            let corrupt = |e| StorageError::Failed(format!("cannot parse a stored notification: {e}"));
            let notification: StoredNotification = serde_json::from_str(row.text(1)?).map_err(corrupt)?;
            Ok(StoredNotification { id: row.int(0)?, ..notification })
        });
        parsed.collect()
    }
}
