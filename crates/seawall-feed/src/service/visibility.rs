//! Reads what the [decision on visibility](crate::visibility) needs, and makes changes to it take effect everywhere.

use std::sync::atomic::Ordering;

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::Service;
use crate::cluster::broadcast::{self, Message};
use crate::error::FeedError;
use crate::graph::changes::APART;
use crate::graph::{Object, Post, interaction_counts, objects, query};
use crate::id::Id;
use crate::storage::UserFlag;
use crate::visibility::{Standing, approving};

impl Service {
    pub(crate) fn is_suspended(&self, user: Id) -> bool {
        self.deps.flags.is_suspended(user)
    }

    /// Whether no block hides from the viewer what every other user can open.
    pub(super) fn reads_across_blocks(&self, viewer: Option<Id>) -> bool {
        viewer.is_some_and(|viewer| self.deps.flags.has(UserFlag::Moderator, viewer))
    }

    /// As whom a viewer opens a writer's posts. Across a block, a moderator does so as an anonymous reader.
    pub(super) async fn reader_of_user(
        &self,
        viewer: Option<Id>,
        writer: Id,
        deadline: Deadline,
    ) -> Result<Option<Id>, FeedError> {
        let is_anonymous =
            self.reads_across_blocks(viewer) && self.standing(viewer, writer, deadline).await?.is_blocked;
        Ok(viewer.filter(|_| !is_anonymous))
    }

    /// Like [`Service::reader_of_user`], for a post's author.
    pub(crate) async fn reader_of_post(
        &self,
        viewer: Option<Id>,
        post: Id,
        deadline: Deadline,
    ) -> Result<Option<Id>, FeedError> {
        if !self.reads_across_blocks(viewer) {
            return Ok(viewer);
        }
        let Some(Object::Post(found)) = self.object(post, deadline).await? else { return Ok(viewer) };
        self.reader_of_user(viewer, found.author, deadline).await
    }

    pub(crate) async fn standing(
        &self,
        viewer: Option<Id>,
        writer: Id,
        deadline: Deadline,
    ) -> Result<Standing, FeedError> {
        Ok(self.standings(viewer, &[writer], deadline).await?.pop().unwrap_or_default())
    }

    /// In input order.
    pub(crate) async fn standings(
        &self,
        viewer: Option<Id>,
        writers: &[Id],
        deadline: Deadline,
    ) -> Result<Vec<Standing>, FeedError> {
        if writers.is_empty() {
            return Ok(Vec::new());
        }

        let mut pipeline = Pipeline::new();
        pipeline.command(1 + writers.len()).arg("OBJ.MGET").numbers(writers.iter().map(|id| id.get()));
        if let Some(viewer) = viewer {
            query::get(&mut pipeline, viewer, APART, writers);
        }
        let response = self.deps.graph.read_requiring(pipeline.len(), &pipeline, deadline).await?;
        let replies = &mut response.values();
        let found = objects(replies)?;
        let blocked = if viewer.is_some() { interaction_counts(replies)? } else { Vec::new() };

        let mut locked = Vec::new();
        for (writer, object) in writers.iter().zip(&found) {
            if matches!(object, Some(Object::User(profile)) if profile.is_locked) {
                locked.push(*writer);
            }
        }
        let approved = approving(&self.deps.graph, viewer, &locked, deadline).await?;

        let standings = writers.iter().zip(found).map(|(writer, object)| Standing {
            is_present: matches!(object, Some(Object::User(_))) && !self.is_suspended(*writer),
            is_blocked: blocked.iter().any(|(other, _)| other == writer),
            is_locked: locked.contains(writer),
            is_approved: approved.contains(writer),
        });
        Ok(standings.collect())
    }

    /// A post with its author's standing. One that the caller may not read looks deleted.
    pub(super) async fn visible_post(
        &self,
        caller: Option<Id>,
        post: Id,
        deadline: Deadline,
    ) -> Result<(Post, Standing), FeedError> {
        let Some(Object::Post(found)) = self.object(post, deadline).await? else {
            return Err(FeedError::PostNotFound(post));
        };
        let standing = self.standing(caller, found.author, deadline).await?;
        if standing.shows_posts() { Ok((found, standing)) } else { Err(FeedError::PostNotFound(post)) }
    }

    /// The author of a post that the caller may read.
    pub(crate) async fn visible_author(
        &self,
        caller: Option<Id>,
        post: Id,
        deadline: Deadline,
    ) -> Result<Id, FeedError> {
        Ok(self.visible_post(caller, post, deadline).await?.0.author)
    }

    /// Whether a viewer may read the files of a post or a profile. Moderators may read those of a reported one.
    pub(crate) async fn shows_files_of(
        &self,
        viewer: Option<Id>,
        subject: Id,
        deadline: Deadline,
    ) -> Result<bool, FeedError> {
        let is_shown = match self.object(subject, deadline).await? {
            Some(Object::Post(post)) => {
                let reader = self.reader_of_user(viewer, post.author, deadline).await?;
                self.standing(reader, post.author, deadline).await?.shows_posts()
            }
            Some(Object::User(_)) => self.standing(viewer, subject, deadline).await?.shows_avatar(),
            _ => return Ok(false),
        };
        if is_shown {
            return Ok(true);
        }

        let Some(viewer) = viewer else { return Ok(false) };
        let storage = &self.deps.storage;
        Ok(storage.has_flag(UserFlag::Moderator, viewer).await? && storage.is_reported(subject, None).await?)
    }

    /// Fails while a process of release 0.2.0 or earlier may be serving, which would ignore locks and suspensions. One
    /// success is enough, because such a process cannot start on the migrated store.
    pub(crate) async fn require_upgraded(&self) -> Result<(), FeedError> {
        if self.is_upgraded.load(Ordering::Relaxed) {
            return Ok(());
        }

        let has_single_leader = crate::cluster::route::has_single_leader(&self.deps.ownership);
        if has_single_leader || broadcast::send(self, Message::CheckRelease).await.is_err() {
            return Err(FeedError::Upgrading);
        }
        self.is_upgraded.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Call it after a write to the graph that takes an author's posts from some readers. On return no process shows them.
    pub(super) async fn withdraw_posts(&self, author: Id) -> Result<(), FeedError> {
        broadcast::send(self, Message::WithdrawPosts(author)).await.map_err(|_| FeedError::OutcomeUnknown)
    }

    /// Has the CDNs drop the pictures of a user whose posts are no longer public.
    pub(super) async fn purge_pictures(&self, user: Id) -> Result<(), FeedError> {
        let purged = self.deps.media.purge_owner(&self.deps.outbox, crate::pictures::owner(user)).await;
        super::after_write(purged.map_err(FeedError::from))
    }
}
