//! Reads, edits and deletes one link.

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
        let link = self.storage.find(id).await?.map(|link| self.abuse.with_blocklist(link));
        let link = link.filter(|link| caller.may_access(link, self.clock.wall()));
        match link.ok_or(LinkError::NotFound)? {
            StoredLink { deleted_at: Some(_), .. } => Err(LinkError::Deleted),
            link => Ok(link),
        }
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

    /// Reads a link, changes it, and writes it back unless another edit came first; then it starts again.
    pub async fn modify(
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
            if before.deleted_at.is_some() {
                return Err(LinkError::Deleted);
            }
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
            match self.storage.update(&after, also, deadline).await {
                Ok(written) => {
                    if has_new_targets {
                        self.abuse.record(&after, Some(&before), caller);
                    }
                    self.recache(&id.code, &written.same_code.unwrap_or_default(), written.position);
                    return Ok(written.link);
                }
                Err(StorageError::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(StorageError::Busy.into())
    }
}
