//! Reads, edits, deletes and restores one link.

use seawall_policy::deadline::Deadline;

use super::{LinkError, Service};
use crate::caller::Caller;
use crate::edit::{Edit, LinkUpdate};
use crate::link::{LinkId, StoredLink};
use crate::storage::StorageError;

/// Each failed attempt means that another edit has succeeded.
const EDIT_ATTEMPTS_MAX: usize = 16;

/// Changes a link in memory. It may be called again, on a newer version.
pub type Change<'a> = dyn Fn(&mut StoredLink) -> Result<(), LinkError> + Sync + 'a;

impl Service {
    /// Reads a link from the store, bypassing the cache.
    pub async fn get(&self, id: &LinkId, caller: &Caller) -> Result<StoredLink, LinkError> {
        match self.get_even_deleted(id, caller).await? {
            StoredLink { deleted_at: Some(_), .. } => Err(LinkError::Deleted),
            link => Ok(link),
        }
    }

    pub(crate) async fn get_even_deleted(
        &self,
        id: &LinkId,
        caller: &Caller,
    ) -> Result<StoredLink, LinkError> {
        let link = self.storage.find(id).await?.map(|link| self.abuse.with_blocklist(link));
        link.filter(|link| caller.may_access(link, self.clock.wall())).ok_or(LinkError::NotFound)
    }

    /// Applies an update. One that changes nothing succeeds whatever its `version`, so that it can be repeated.
    pub async fn update(
        &self,
        id: &LinkId,
        update: &LinkUpdate,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<StoredLink, LinkError> {
        let edit = Edit::prepare(update, self).await?;
        let change = |link: &mut StoredLink| {
            let before = link.clone();
            edit.apply(link, self)?;
            match update.version {
                Some(version) if version != before.version && *link != before => {
                    Err(LinkError::VersionConflict(before.version))
                }
                _ => Ok(()),
            }
        };
        self.modify(id, caller, deadline, &change).await
    }

    /// Deletes a link. Idempotent.
    pub async fn delete(&self, id: &LinkId, caller: &Caller, deadline: Deadline) -> Result<(), LinkError> {
        let change = |link: &mut StoredLink| {
            link.deleted_at = Some(self.clock.wall());
            Ok(())
        };
        match self.modify(id, caller, deadline, &change).await {
            Ok(link) => {
                link.deleted_at.into_iter().for_each(|at| self.analytics.on_delete(at));
                Ok(())
            }
            Err(LinkError::Deleted) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Brings a deleted link back. Idempotent. The caller must have the admin level, because a delete may have been a
    /// takedown.
    pub async fn restore(
        &self,
        id: &LinkId,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<StoredLink, LinkError> {
        let change = |link: &mut StoredLink| {
            link.deleted_at = None;
            Ok(())
        };
        let link = self.rewrite(id, caller, deadline, &change).await?;
        tracing::info!(link = %id, key = caller.key_id.as_deref(), "link restored");
        Ok(link)
    }

    /// Changes a link that is not deleted.
    pub async fn modify(
        &self,
        id: &LinkId,
        caller: &Caller,
        deadline: Deadline,
        change: &Change<'_>,
    ) -> Result<StoredLink, LinkError> {
        let unless_deleted = |link: &mut StoredLink| {
            if link.deleted_at.is_some() { Err(LinkError::Deleted) } else { change(link) }
        };
        self.rewrite(id, caller, deadline, &unless_deleted).await
    }

    /// Reads a link, changes it, and writes it back unless another edit came first; then it starts again.
    async fn rewrite(
        &self,
        id: &LinkId,
        caller: &Caller,
        deadline: Deadline,
        change: &Change<'_>,
    ) -> Result<StoredLink, LinkError> {
        for _ in 0..EDIT_ATTEMPTS_MAX {
            let (links, position) = self.storage.find_all(&id.code, None).await?;
            // This may repeat an edit whose outcome was unknown, and then nothing is written.
            self.recache(&id.code, &links, position);
            let now = self.clock.wall();
            let before = links.into_iter().find(|link| link.id == *id && caller.may_access(link, now));
            let before = before.ok_or(LinkError::NotFound)?;
            let mut after = before.clone();
            change(&mut after)?;
            if after == before {
                return Ok(before);
            }
            let has_new_targets = after.targets().ne(before.targets());
            if has_new_targets {
                self.abuse.screen(&mut after, Some(&before), caller)?;
                self.abuse.look_up(&mut after, deadline).await;
            }
            (after.version, after.updated_at) = (before.version + 1, Some(now));
            let also = self.notifications.on_change(self.storage.hk(&id.code), Some(&before), &after);
            match self.storage.update(&after, before.deleted_at.is_some(), also, deadline).await {
                Ok(written) => {
                    if has_new_targets {
                        self.abuse.record(&after, Some(&before), caller);
                    }
                    self.recache(&id.code, &written.same_code.unwrap_or_default(), written.position);
                    return Ok(written.link);
                }
                Err(StorageError::Conflict { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(StorageError::Busy.into())
    }
}
