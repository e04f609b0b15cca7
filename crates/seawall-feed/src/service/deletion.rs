//! Deleting an account: the part that happens before the response. [`crate::erasure`] does the rest.

use seawall_policy::deadline::Deadline;

use super::Service;
use crate::cluster::broadcast::{self, Message};
use crate::error::FeedError;
use crate::graph::RETRY_AFTER;
use crate::id::Id;
use crate::storage::StoredDeletion;

impl Service {
    /// Revokes a user's tokens, hides the account, reserves its handle and queues the erasure of its data.
    /// Repeating it succeeds.
    ///
    /// # Errors
    /// [`FeedError::UserNotFound`], or the write fails.
    pub async fn delete_account(&self, user: Id, deadline: Deadline) -> Result<StoredDeletion, FeedError> {
        self.begin_deletion(user, true, deadline).await
    }

    /// Deletes an account whose sign-up has failed. Its handle stays free for the next attempt.
    pub(crate) async fn discard_account(&self, user: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.begin_deletion(user, false, deadline).await.map(drop)
    }

    async fn begin_deletion(
        &self,
        user: Id,
        reserves_handle: bool,
        deadline: Deadline,
    ) -> Result<StoredDeletion, FeedError> {
        let storage = &self.deps.storage;
        if let Some(deletion) = storage.deletion(user).await? {
            return Ok(deletion);
        }
        let handle = self.author(user, deadline).await?.handle;
        if reserves_handle {
            storage.reserve_handle(&handle, deadline).await?;
        }

        let begun = storage.begin_deletion(user, &handle, deadline).await;
        // Also after an error, since the write may have committed.
        self.end_sessions(user);
        self.deletion_queued.notify_one();
        begun?;
        // After a restore, this line may be the only record of the deletion.
        tracing::info!(%user, "account deleted");
        let requested_at = self.deps.clock.wall();
        let deletion = StoredDeletion { user, requested_at, finished_at: None, items: 0, name: Some(handle) };
        if let Err(error) = self.remove_account(&deletion, deadline).await {
            tracing::debug!(%user, %error, "cannot remove the profile yet; the erasure will");
        }
        Ok(deletion)
    }

    /// Deletes the profile and the user's own rows. Posts, shares and comments are not shown without the profile.
    pub(crate) async fn remove_account(
        &self,
        deletion: &StoredDeletion,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        // The profile goes first: one of the rows may be the suspension that hides it.
        let deleted = match self.deps.graph.delete(deletion.user, deadline).await {
            Ok(_) => self.deps.storage.delete_account_rows(deletion).await.map_err(FeedError::from),
            Err(error) => Err(error),
        };

        // The sessions end even if the graph is unavailable.
        let forgotten = broadcast::send(self, Message::ForgetUser(deletion.user)).await;
        deleted?;
        forgotten.map_err(|_| FeedError::Unavailable { retry_after: RETRY_AFTER })
    }

    pub(crate) fn end_sessions(&self, user: Id) {
        self.forget_tokens();
        self.deps.cache.remove_reader(user);
    }
}
