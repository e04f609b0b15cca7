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
        let mut handles = crate::text::mentions(text);
        handles.truncate(MENTIONS_MAX);
        let notify_all = async move {
            if !handles.is_empty() {
                // A block may have gone through another graph follower.
                self.deps.graph.sync(deadline).await?;
            }
            try_join_all(
                handles.into_iter().map(|handle| self.notify_handle(from, handle, post, comment, deadline)),
            )
            .await
        };
        notify_all.map(|result| after_write(result.map(drop))).boxed()
    }

    async fn notify_handle(
        &self,
        from: Id,
        handle: String,
        post: Id,
        comment: Option<(Id, Id)>,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let (comment, post_author) = comment.unzip();
        let account = self.deps.storage.account(&handle).await?;
        let Some(to) = account.map(|account| account.id).filter(|to| Some(*to) != post_author) else {
            return Ok(());
        };

        // A mention that its user cannot read is not stored, or it would push out their other notifications.
        let standings = self.standings(Some(to), &[post_author.unwrap_or(from), from], deadline).await?;
        if !matches!(standings[..], [poster, writer] if poster.shows_posts() && writer.shows_comments()) {
            return Ok(());
        }

        self.notify(from, to, NotificationKind::Mentioned { post, comment }, self.random_key(), deadline)
            .await
    }
}
