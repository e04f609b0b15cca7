//! Sets and removes avatars.
//!
//! No commit spans the graph and the table of files. A change therefore first schedules a check of the old file and the
//! new one. After a crash or a concurrent change, the clean-up keeps the one that the graph names.

use seawall_media::Key;
use seawall_media::table::Claim;
use seawall_policy::deadline::Deadline;

use super::{Service, after_write};
use crate::error::FeedError;
use crate::graph::Object;
use crate::id::Id;
use crate::model::Author;
use crate::visibility::approving;
use crate::{avatars, pictures};

impl Service {
    /// Makes one of a user's uploads their avatar.
    pub(crate) async fn set_avatar(
        &self,
        user: Id,
        upload: &str,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.check_write(user)?;
        // The clean-up of an earlier release would delete the file, because no post uses it.
        self.require_upgraded().await?;

        let unknown = || FeedError::Invalid("choose a picture to upload".to_owned());
        let key = pictures::upload_key(user, upload).ok_or_else(unknown)?;
        let found = self.deps.media.table().find(&key).await?;
        if found.is_none_or(|(file, _)| file.content.path != avatars::path(&key)) {
            return Err(unknown());
        }
        self.replace_avatar(user, Some(&key), deadline).await
    }

    pub(crate) async fn remove_avatar(&self, user: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        self.replace_avatar(user, None, deadline).await
    }

    pub(super) async fn replace_avatar(
        &self,
        user: Id,
        new: Option<&Key>,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let old = self.avatar(user, deadline).await?;
        if old.as_ref() == new {
            return Ok(());
        }

        let subject = pictures::subject(user, user);
        let mut ops = Vec::from_iter(new.map(|key| subject.claim(Claim { id: &key.id, ..Claim::default() })));
        ops.push(subject.check_at(self.check_time()));
        self.write_pictures(user, ops).await?;

        let path = new.map(avatars::path);
        if !self.deps.graph.update(user, &[("picture", path.as_deref())], deadline).await? {
            return Err(FeedError::UserNotFound);
        }

        // Only this one: another file may be that of a concurrent change, which comes later.
        let Some(old) = old else { return Ok(()) };
        after_write(self.write_pictures(user, vec![subject.release_file(&old.id)]).await)
    }

    /// A user's avatar, after every write that has completed in any process.
    pub(crate) async fn avatar(&self, user: Id, deadline: Deadline) -> Result<Option<Key>, FeedError> {
        self.deps.graph.sync(deadline).await?;
        match self.object(user, deadline).await? {
            Some(Object::User(profile)) => Ok(profile.avatar),
            _ => Ok(None),
        }
    }

    /// Looks up users, in input order, with the avatars that `viewer` may see.
    pub(crate) async fn authors_for(
        &self,
        viewer: Option<Id>,
        ids: &[Id],
        deadline: Deadline,
    ) -> Result<Vec<Option<Author>>, FeedError> {
        let found = self.objects(ids, deadline).await?;
        let mut locked = Vec::new();
        for (id, object) in ids.iter().zip(&found) {
            if matches!(object, Some(Object::User(profile)) if profile.is_locked && profile.avatar.is_some())
            {
                locked.push(*id);
            }
        }
        let approved = approving(&self.deps.graph, viewer, &locked, deadline).await?;

        let authors = ids.iter().zip(found).map(|(id, object)| {
            let Some(Object::User(mut profile)) = object else { return None };
            if self.is_suspended(*id) {
                profile.avatar = None;
            }
            Some(avatars::author(&self.deps.media, *id, &profile, approved.contains(id)))
        });
        Ok(authors.collect())
    }
}
