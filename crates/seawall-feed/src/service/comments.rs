//! Comment and notification operations.

use std::collections::HashMap;

use seawall_policy::deadline::Deadline;

use super::paging::{ListEntry, Pager};
use super::users::check_text;
use super::{ListCursor, PAGE_SIZE_MAX, Service, after_write};
use crate::error::FeedError;
use crate::graph::{End, Object, Write};
use crate::id::Id;
use crate::model::{Author, Comment, Notification, Timeline};
use crate::storage::{self, NOTIFICATIONS_MAX, NotificationKind};
use crate::text::normalize_newlines;
use crate::visibility::Standing;

/// Maximum comment length, in characters.
const COMMENT_MAX: usize = 2_000;

impl Service {
    /// Comments on a post.
    ///
    /// # Errors
    /// [`FeedError::PostNotFound`], [`FeedError::Invalid`], or the write fails.
    pub async fn comment(
        &self,
        user: Id,
        post: Id,
        text: &str,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<Comment, FeedError> {
        let text: &str = &normalize_newlines(text);
        check_text("text", text, COMMENT_MAX)?;
        self.check_write(user)?;
        let author = self.visible_author(Some(user), post, deadline).await?;
        let (graph, key) = (&self.deps.graph, self.idempotency_key(Some(user), "comment", key));
        let (user_id, post_id) = (user.to_string(), post.to_string());
        let fields = [("text", Some(text)), ("author", Some(&*user_id)), ("post", Some(&*post_id))];
        let add = Write::Add { kind: "comment", near: Some(post), fields: &fields };
        let comment =
            graph.add_linked(add, Write::link(End::Added, "commented_on", post), key, deadline).await?;

        let kind = NotificationKind::Commented { post, comment };
        after_write(self.notify(user, author, kind, key, deadline).await)?;
        self.notify_mentioned(user, text, post, Some((comment, author)), deadline).await?;
        let commenter = after_write(self.author(user, deadline).await)?;
        Ok(Comment { id: comment, author: commenter, text: text.to_owned(), at: self.now() })
    }

    /// Deletes a comment. Allowed for its author and for the post's author.
    pub async fn delete_comment(
        &self,
        user: Id,
        post: Id,
        comment: Id,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.check_write(user)?;
        match self.objects(&[comment], deadline).await?.pop().flatten() {
            Some(Object::Comment(found)) => {
                if found.author != user && self.visible_author(Some(user), post, deadline).await? != user {
                    let is_visible =
                        self.standing(Some(user), found.author, deadline).await?.shows_comments();
                    return Err(if is_visible {
                        FeedError::NotAuthor
                    } else {
                        FeedError::PostNotFound(comment)
                    });
                }
                if !self.is_linked(comment, "commented_on", post, deadline).await? {
                    return Err(FeedError::PostNotFound(comment));
                }
                return self.erase_comment(post, comment, deadline).await;
            }
            // An earlier attempt may have deleted the object already.
            None => {}
            Some(_) => return Err(FeedError::NotAuthor),
        }
        after_write(self.deps.graph.unlink(comment, "commented_on", post, deadline).await).map(|_| ())
    }

    pub(super) async fn erase_comment(
        &self,
        post: Id,
        comment: Id,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let writes = [Write::Delete(comment), Write::Unlink(comment, "commented_on", post)];
        self.deps.graph.transact(&writes, None, deadline).await.map(drop)
    }

    /// Checks that the caller may read a post, and returns whose blocks apply to its comments. The post's author sees
    /// them despite any block, because everyone else reads them and the author must be able to remove them.
    pub(super) async fn comment_reader(
        &self,
        caller: Option<Id>,
        post: Id,
        deadline: Deadline,
    ) -> Result<Option<Id>, FeedError> {
        let author = self.visible_author(caller, post, deadline).await?;
        Ok(caller.filter(|caller| *caller != author))
    }

    /// Lists a post's comments, newest first.
    pub async fn comments(
        &self,
        post: Id,
        caller: Option<Id>,
        after: ListCursor,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Comment>, FeedError> {
        let post_reader = self.reader_of_post(caller, post, deadline).await?;
        let reader = self.comment_reader(post_reader, post, deadline).await?;
        let reader = reader.filter(|_| !self.reads_across_blocks(caller));

        let mut pager = Pager::new(post, &["has_comment"], after, limit);
        while let Some(entries) = pager.read(self, deadline).await? {
            for (entry, comment) in self.hydrate_comments(caller, reader, entries, deadline).await? {
                pager.add(&entry, comment);
            }
        }
        Ok(pager.finish())
    }

    /// Reads comments. Leaves out deleted ones, and those that `reader` may not see.
    async fn hydrate_comments(
        &self,
        caller: Option<Id>,
        reader: Option<Id>,
        entries: Vec<ListEntry>,
        deadline: Deadline,
    ) -> Result<Vec<(ListEntry, Comment)>, FeedError> {
        let ids: Vec<Id> = entries.iter().map(|entry| entry.edge.to).collect();
        let found = self.objects(&ids, deadline).await?;
        let comments: Vec<_> = entries
            .into_iter()
            .zip(found)
            .filter_map(|(entry, object)| match object {
                Some(Object::Comment(comment)) => Some((entry, comment)),
                _ => None,
            })
            .collect();

        let user_ids: Vec<Id> = comments.iter().map(|(_, comment)| comment.author).collect();
        let authors = self.authors_for(caller, &user_ids, deadline).await?;
        let standings = self.standings(reader, &user_ids, deadline).await?;

        let writers = authors.into_iter().zip(standings);
        let visible =
            comments.into_iter().zip(writers).filter_map(|((entry, comment), (author, standing))| {
                let author = author.filter(|_| standing.shows_comments())?;
                Some((
                    entry,
                    Comment { id: entry.edge.to, author, text: comment.text, at: entry.edge.at.seconds() },
                ))
            });
        Ok(visible.collect())
    }

    /// Lists a user's notifications with ids below `before`, newest first.
    pub async fn notifications(
        &self,
        user: Id,
        before: i64,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Notification>, FeedError> {
        let mut items = Vec::new();
        let mut next = Some(before);
        // One more shows whether there is another page.
        let mut batch = limit + 1;
        // Some are filtered out, so keep reading until the page is full, at most through all retained
        // notifications.
        for _ in 0..=NOTIFICATIONS_MAX as usize / PAGE_SIZE_MAX {
            let Some(before) = next.filter(|_| items.len() <= limit) else { break };
            let found = self.deps.storage.notifications_before(user, before, batch).await?;
            next = found.last().filter(|_| found.len() == batch).map(|last| last.id);
            items.extend(self.hydrate_notifications(user, found, deadline).await?);
            batch = PAGE_SIZE_MAX;
        }
        let is_truncated = items.len() > limit;
        items.truncate(limit);
        let next = if is_truncated {
            items.last().map(|last| last.id.clone())
        } else {
            next.map(|id| id.to_string())
        };
        Ok(Timeline { items, next })
    }

    /// Lists a user's notifications after an id, oldest first, and the id to continue from. A short page does
    /// not mean the end: notifications from blocked users or about deleted content are filtered out.
    pub async fn notifications_since(
        &self,
        user: Id,
        after: i64,
        limit: usize,
        deadline: Deadline,
    ) -> Result<(Vec<Notification>, Option<i64>), FeedError> {
        let found = self.deps.storage.notifications_after(user, after, limit).await?;
        let next = found.last().filter(|_| found.len() == limit).map(|last| last.id);
        Ok((self.hydrate_notifications(user, found, deadline).await?, next))
    }

    /// Adds user names, and drops notifications from blocked, muted or suspended users, or about posts and comments that
    /// the user cannot read.
    async fn hydrate_notifications(
        &self,
        user: Id,
        mut found: Vec<storage::StoredNotification>,
        deadline: Deadline,
    ) -> Result<Vec<Notification>, FeedError> {
        let targets: Vec<Id> = found.iter().flat_map(|notification| notification.kind.targets()).collect();
        let objects = self.objects(&targets, deadline).await?;
        let writers: HashMap<Id, Id> = targets
            .into_iter()
            .zip(objects)
            .filter_map(|(id, object)| match object? {
                Object::Post(post) => Some((id, post.author)),
                Object::Comment(comment) => Some((id, comment.author)),
                _ => None,
            })
            .collect();
        let involved: Vec<Id> =
            found.iter().map(|notification| notification.from).chain(writers.values().copied()).collect();
        let standings = self.standings(Some(user), &involved, deadline).await?;
        let standings: HashMap<Id, Standing> = involved.iter().copied().zip(standings).collect();
        let profiles = self.authors_for(Some(user), &involved, deadline).await?.into_iter().flatten();
        let authors: HashMap<Id, Author> = profiles.map(|author| (author.id, author)).collect();

        let standing = |user: Id| standings.get(&user).copied().unwrap_or_default();
        let of_writer = |target: Id| writers.get(&target).copied().map(standing).unwrap_or_default();
        found.retain(|notification| {
            let mut targets = notification.kind.targets().map(of_writer);
            !standing(notification.from).is_blocked
                && !self.is_suspended(notification.from)
                && targets.next().is_none_or(Standing::shows_posts)
                && targets.all(Standing::shows_comments)
        });

        let muted = if found.is_empty() { Vec::new() } else { self.muted(user, deadline).await? };
        let unknown_user =
            |id| Author { id, handle: String::new(), name: "Somebody".to_owned(), avatar_url: None };
        let visible = found.into_iter().filter(|notification| !muted.contains(&notification.from));
        let notifications = visible.map(|notification| Notification {
            id: notification.id.to_string(),
            from: authors.get(&notification.from).cloned().unwrap_or_else(|| unknown_user(notification.from)),
            at: notification.at,
            kind: notification.kind,
        });
        Ok(notifications.collect())
    }
}
