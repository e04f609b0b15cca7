//! What moderators and the operator do: remove posts, comments and avatars, and suspend accounts.

use seawall_policy::deadline::Deadline;

use super::{Service, after_write};
use crate::cluster::broadcast::{self, Message};
use crate::error::FeedError;
use crate::graph::Object;
use crate::id::Id;
use crate::model::{Author, Timeline};
use crate::report::Resolution;
use crate::storage::UserFlag;

/// Each is notified of every report.
const MODERATORS_MAX: usize = 100;
/// Every process holds them in memory.
const SUSPENSIONS_MAX: usize = 100_000;

/// Proof that the caller may moderate. It holds no user for the operator.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moderator(pub(super) Option<Id>);

impl Moderator {
    pub(crate) const OPERATOR: Moderator = Moderator(None);
}

impl Service {
    /// # Errors
    /// [`FeedError::NotModerator`], or the read fails.
    pub(crate) async fn moderator(&self, user: Id) -> Result<Moderator, FeedError> {
        let is_moderator = self.deps.storage.has_flag(UserFlag::Moderator, user).await?;
        if is_moderator { Ok(Moderator(Some(user))) } else { Err(FeedError::NotModerator) }
    }

    /// Deletes a post, or one of its comments, and closes its reports.
    pub(crate) async fn remove(
        &self,
        by: Moderator,
        post: Id,
        comment: Option<Id>,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let target = comment.unwrap_or(post);
        self.deps.graph.sync(deadline).await?;
        let is_listed = comment.is_some() && self.is_linked(target, "commented_on", post, deadline).await?;
        let is_reported = self.deps.storage.is_reported(post, comment).await?;

        match self.object(target, deadline).await? {
            Some(Object::Post(found)) if comment.is_none() => {
                self.delete_post(found.author, post, deadline).await?;
                // A process that misses this learns of the deletion from the graph.
                drop(self.withdraw_posts(found.author).await);
            }
            Some(Object::Comment(_)) | None if is_listed => {
                self.erase_comment(post, target, deadline).await?
            }
            // Its author, or an earlier attempt, has deleted it.
            None if is_reported => {}
            _ => return Err(FeedError::PostNotFound(target)),
        }

        tracing::info!(%post, comment = comment.map(Id::get), moderator = by.0.map(Id::get), "content removed");
        self.close_reports(by, Resolution::Removed, target, deadline).await
    }

    /// The account's reports stay open, because they may be about more than its avatar.
    pub(crate) async fn remove_any_avatar(
        &self,
        by: Moderator,
        user: Id,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.require_account(user).await?;
        self.replace_avatar(user, None, deadline).await?;
        tracing::info!(%user, moderator = by.0.map(Id::get), "avatar removed");
        Ok(())
    }

    /// Suspends an account and closes its reports, or lifts its suspension. It needs no graph. Repeating it succeeds.
    pub(crate) async fn set_suspended(
        &self,
        by: Moderator,
        user: Id,
        is_suspended: bool,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        if by.0.is_some() && self.deps.storage.has_flag(UserFlag::Moderator, user).await? {
            return Err(FeedError::TargetIsModerator);
        }

        self.set_flag(by, UserFlag::Suspended, user, is_suspended, deadline).await?;
        if is_suspended {
            self.purge_pictures(user).await?;
            self.close_reports(by, Resolution::Suspended, user, deadline).await?;
        }
        Ok(())
    }

    /// Only for the operator.
    pub(crate) async fn set_moderator(
        &self,
        user: Id,
        is_moderator: bool,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.set_flag(Moderator::OPERATOR, UserFlag::Moderator, user, is_moderator, deadline).await
    }

    async fn set_flag(
        &self,
        by: Moderator,
        flag: UserFlag,
        user: Id,
        is_set: bool,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.require_account(user).await?;
        self.require_upgraded().await?;
        let (max, advice) = match flag {
            UserFlag::Suspended => (SUSPENSIONS_MAX, "suspended accounts; delete some first"),
            UserFlag::Moderator => (MODERATORS_MAX, "moderators; remove one first"),
        };
        if is_set && !self.deps.flags.has(flag, user) && self.deps.flags.users(flag).len() >= max {
            return Err(FeedError::Invalid(format!("there can be at most {max} {advice}")));
        }

        self.deps.storage.set_flag(flag, user, is_set, deadline).await?;
        let change = match (flag, is_set) {
            (UserFlag::Suspended, true) => "account suspended",
            (UserFlag::Suspended, false) => "account unsuspended",
            (UserFlag::Moderator, true) => "moderator added",
            (UserFlag::Moderator, false) => "moderator removed",
        };
        tracing::info!(%user, moderator = by.0.map(Id::get), "{change}");

        broadcast::send(self, Message::SetFlag { flag, user, is_set })
            .await
            .map_err(|_| FeedError::OutcomeUnknown)
    }

    /// Lists the moderators or the suspended accounts, by id.
    pub(crate) async fn flagged_users(
        &self,
        _: Moderator,
        flag: UserFlag,
        after: Option<Id>,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Author>, FeedError> {
        let mut users = self.deps.storage.flagged_users(flag, after, limit + 1).await?;
        let has_more = users.len() > limit;
        users.truncate(limit);

        let items = self.authors(&users, deadline).await?.into_iter().flatten().collect();
        Ok(Timeline { items, next: users.last().filter(|_| has_more).map(Id::to_string) })
    }

    async fn close_reports(
        &self,
        by: Moderator,
        resolution: Resolution,
        subject: Id,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let closed = self.deps.storage.close_reports(resolution, subject, by.0, deadline).await;
        after_write(closed.map_err(FeedError::from))
    }
}
