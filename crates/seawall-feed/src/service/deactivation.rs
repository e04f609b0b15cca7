//! Listing, deactivating and reactivating accounts.
//!
//! A deactivated account keeps its handle and everything in the graph. Its tokens are deleted and its password is moved
//! to the record of the deactivation, so that no process accepts either, whatever its release.

use seawall_policy::deadline::Deadline;

use super::{Service, after_write};
use crate::cluster::broadcast::{self, Message};
use crate::error::FeedError;
use crate::id::Id;
use crate::model::{Account, Author, Timeline};
use crate::time::unix_seconds;

impl Service {
    /// Lists accounts by id.
    pub async fn accounts(
        &self,
        after: Option<Id>,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Account>, FeedError> {
        let mut page = self.deps.storage.accounts(after, limit + 1).await?;
        let has_more = page.len() > limit;
        page.truncate(limit);

        let ids: Vec<Id> = page.iter().map(|(id, _)| *id).collect();
        let profiles = self.authors(&ids, deadline).await?;
        let mut items = Vec::with_capacity(page.len());
        for ((id, handle), profile) in page.into_iter().zip(profiles) {
            let name = profile.map(|profile| profile.name).unwrap_or_default();
            let deactivated_at = self.deps.storage.deactivated_at(id).await?.map(unix_seconds);
            items.push(Account {
                user: Author { id, handle, name, avatar_url: None },
                deactivated_at,
                suspended: self.is_suspended(id),
            });
        }
        Ok(Timeline { items, next: ids.last().filter(|_| has_more).map(Id::to_string) })
    }

    /// Ends all of a user's access. Repeating it succeeds.
    ///
    /// # Errors
    /// [`FeedError::UserNotFound`], the write fails, or a process does not confirm it.
    pub async fn deactivate(&self, user: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.require_account(user).await?;

        let written = self.deps.storage.deactivate(user, deadline).await;
        // Also after an error, since the write may have committed.
        let announced = broadcast::send(self, Message::EndSessions(user)).await;
        written?;
        // After a restore, this line may be the only record of the deactivation.
        tracing::info!(%user, "account deactivated");

        after_write(self.deps.storage.delete_invites(user, deadline).await.map_err(FeedError::from))?;
        announced.map_err(|_| FeedError::OutcomeUnknown)
    }

    /// Lets a deactivated user log in again. Repeating it succeeds.
    pub async fn reactivate(&self, user: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.require_account(user).await?;
        if !self.is_deactivated(user).await? {
            return Ok(());
        }

        // An interrupted deactivation may have left some.
        self.deps.storage.delete_invites(user, deadline).await?;
        self.deps.storage.reactivate(user, deadline).await?;
        tracing::info!(%user, "account reactivated");
        Ok(())
    }

    pub(crate) async fn is_deactivated(&self, user: Id) -> Result<bool, FeedError> {
        Ok(self.deps.storage.deactivated_at(user).await?.is_some())
    }

    /// Does not ask the graph, so that access can be ended while that is down.
    pub(super) async fn require_account(&self, user: Id) -> Result<(), FeedError> {
        if self.deps.storage.has_account(user).await? { Ok(()) } else { Err(FeedError::UserNotFound) }
    }
}
