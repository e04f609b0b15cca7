//! Notifies the users that a post or comment mentions.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use seawall_policy::deadline::Deadline;

use super::{Service, after_write};
use crate::error::FeedError;
use crate::id::Id;
use crate::storage::NotificationKind;

/// Handles of one text that are notified. Further ones are only links.
const MENTIONS_MAX: usize = 10;

impl Service {
    /// `comment` is the comment that holds the text, with the post's author, who is told of it anyway. A retry or an edit
    /// notifies no user twice, because notifications are deduplicated.
    pub(super) fn notify_mentioned<'a>(
        &'a self,
        from: Id,
        text: &str,
        post: Id,
        comment: Option<(Id, Id)>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<(), FeedError>> {
        let (comment, post_author) = comment.unzip();
        let notify = move |handle: String| async move {
            match self.deps.storage.account(&handle).await? {
                Some(account) if Some(account.id) != post_author => {
                    let kind = NotificationKind::Mentioned { post, comment };
                    self.notify(from, account.id, kind, self.random_key(), deadline).await
                }
                _ => Ok(()),
            }
        };
        let all = try_join_all(crate::text::mentions(text).into_iter().take(MENTIONS_MAX).map(notify));
        all.map(|result| after_write(result.map(drop))).boxed()
    }
}
