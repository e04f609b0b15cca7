//! Locked accounts and their follow requests.
//!
//! A graph keeps the schema that it was created with, so these use types that every release's built-in schema has: the
//! user's field `private`, and `friend_requested`.

use seawall_policy::deadline::Deadline;

use super::{Service, after_write};
use crate::cluster::readers::Update;
use crate::error::FeedError;
use crate::graph::RequestKey;
use crate::graph::changes::FOLLOWS;
use crate::id::Id;
use crate::storage::{NotificationKind, Removal};

/// The locked accounts that a user has asked to follow.
pub(crate) const REQUESTED: &str = "friend_requested";
/// The users that wait for a locked account's approval.
pub(crate) const REQUESTED_BY: &str = "friend_requested_by";

impl Service {
    /// Call it once the graph has the change. A step that fails does not prevent the others.
    pub(super) async fn finish_lock_change(
        &self,
        user: Id,
        is_locked: bool,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let recorded = self.deps.storage.record_lock(user, is_locked, deadline).await;
        if is_locked {
            // After a restore, this line may be the only record of it.
            tracing::info!(%user, "account locked");
            let withdrawn = self.withdraw_posts(user).await;
            self.purge_pictures(user).await?;
            withdrawn?;
        }
        after_write(recorded.map_err(FeedError::from))
    }

    pub(super) async fn request_follow(
        &self,
        user: Id,
        other: Id,
        key: RequestKey,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.deps.graph.link_once(user, REQUESTED, other, &[], key, deadline).await?;
        // A repeat is deduplicated when it is stored.
        after_write(
            self.notify(user, other, NotificationKind::FollowRequested, self.random_key(), deadline).await,
        )
    }

    /// Lets `other` follow `user`. Repeating it succeeds.
    ///
    /// # Errors
    /// [`FeedError::NotFound`] unless `other` has asked to, or the write fails.
    pub async fn approve_follow(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        let graph = &self.deps.graph;
        // The request, or its withdrawal, may have gone through another graph follower.
        graph.sync(deadline).await?;
        let not_found = FeedError::NotFound("follow request");
        if !self.standing(Some(user), other, deadline).await?.shows_comments() {
            return Err(not_found);
        }
        if !self.is_linked(other, REQUESTED, user, deadline).await? {
            return if self.is_linked(other, FOLLOWS, user, deadline).await? {
                Ok(())
            } else {
                Err(not_found)
            };
        }

        // The request goes last, so that a retry completes the other steps.
        graph.link_once(other, FOLLOWS, user, &[], self.random_key(), deadline).await?;
        self.update_feed(other, Update::Invalidate, deadline).await?;
        after_write(
            self.notify(user, other, NotificationKind::FollowApproved, self.random_key(), deadline).await,
        )?;
        after_write(graph.unlink(other, REQUESTED, user, deadline).await).map(drop)
    }

    /// Rejects `other`'s request to follow `user`, or ends their following. They are not told.
    pub async fn remove_follower(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        self.check_rate(&self.follow_limiter, user)?;
        self.deps.graph.unlink(other, REQUESTED, user, deadline).await?;
        if after_write(self.deps.graph.unlink(other, FOLLOWS, user, deadline).await)? {
            // The first also drops their fallback page.
            self.update_feed(other, Update::RemoveAuthor(user), deadline).await?;
            self.update_feed(other, Update::Invalidate, deadline).await?;
        } else if !after_write(self.is_user(other, deadline).await)? {
            // Otherwise any number could become a record.
            return self.confirm_removal(user, deadline).await;
        }
        self.finish_removal(Removal { user, follower: other, is_block: false }, deadline).await
    }

    async fn is_user(&self, id: Id, deadline: Deadline) -> Result<bool, FeedError> {
        match self.author(id, deadline).await {
            Err(FeedError::UserNotFound) => Ok(self.is_suspended(id)),
            found => found.map(|_| true),
        }
    }

    /// Call it once the graph has the change. A step that fails does not prevent the other.
    pub(super) async fn finish_removal(&self, removal: Removal, deadline: Deadline) -> Result<(), FeedError> {
        let confirmed = self.confirm_removal(removal.user, deadline).await;
        let recorded = self.deps.storage.record_removal(removal, deadline).await;
        confirmed.and(after_write(recorded.map_err(FeedError::from)))
    }

    /// Waits until every process knows that a locked account has removed a follower. Its next post could otherwise
    /// overtake the removal, which is on another shard.
    async fn confirm_removal(&self, user: Id, deadline: Deadline) -> Result<(), FeedError> {
        if after_write(self.standing(None, user, deadline).await)?.is_locked {
            self.withdraw_posts(user).await?;
        }
        Ok(())
    }

    /// Costs no write in the usual case that there is no request.
    pub(super) async fn drop_request(&self, from: Id, to: Id, deadline: Deadline) -> Result<(), FeedError> {
        if self.is_linked(from, REQUESTED, to, deadline).await? {
            self.deps.graph.unlink(from, REQUESTED, to, deadline).await?;
        }
        Ok(())
    }
}
