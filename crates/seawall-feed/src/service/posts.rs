//! Post operations: create, edit, delete, react, share, hide, and profile timelines.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::paging::{ListEntry, Pager};
use super::users::check_text;
use super::{ListCursor, Service, after_write};
use crate::cache::message::{Audience, Entry, Push};
use crate::error::FeedError;
use crate::graph::{End, Object, Post, RETRY_AFTER, RequestKey, Write, edge_time, edges, query};
use crate::home::hydrate::Celebrities;
use crate::id::Id;
use crate::model::{CachedItem, NewPicture, PICTURES_KIND, Reaction, Timeline};
use crate::pictures::{self, ALT_MAX, PICTURES_MAX};
use crate::storage::{Job, NotificationKind, Priority};
use crate::text::normalize_newlines;
use crate::time::Timestamp;

/// Maximum post length, in characters.
pub const TEXT_MAX: usize = 5_000;
/// Maximum length of a post's link, in characters.
pub const URL_MAX: usize = 2_048;

/// The content of a new or edited post.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewPost<'a> {
    pub text: &'a str,
    pub url: Option<&'a str>,
    /// In an edit, `None` keeps the pictures.
    pub pictures: Option<&'a [NewPicture]>,
}

impl NewPost<'_> {
    fn has_pictures(&self, had_pictures: bool) -> bool {
        self.pictures.map_or(had_pictures, |pictures| !pictures.is_empty())
    }

    fn check(&self, had_pictures: bool) -> Result<(), FeedError> {
        if !(self.text.is_empty() && self.has_pictures(had_pictures)) {
            check_text("text", self.text, TEXT_MAX)?;
        }
        let pictures = self.pictures.unwrap_or_default();
        if pictures.len() > PICTURES_MAX {
            return Err(FeedError::Invalid(format!("pictures: use at most {PICTURES_MAX}")));
        }
        for picture in pictures.iter().filter(|picture| !picture.alt.is_empty()) {
            check_text("alt", &picture.alt, ALT_MAX)?;
        }
        let Some(url) = self.url else { return Ok(()) };
        // Other schemes, such as `javascript:`, could run in the reader's browser.
        let is_http = url.starts_with("https://") || url.starts_with("http://");
        let is_well_formed =
            url.chars().count() <= URL_MAX && !url.contains(|c: char| c.is_whitespace() || c.is_control());
        if is_http && is_well_formed {
            return Ok(());
        }
        Err(FeedError::Invalid(format!(
            "url: use an http:// or https:// URL of at most {URL_MAX} characters, without spaces"
        )))
    }
}

impl Service {
    /// Creates a post. On return it is durable and its fan-out is enqueued.
    ///
    /// # Errors
    /// [`FeedError::Invalid`], [`FeedError::RateLimited`], or the write fails.
    pub async fn post(
        &self,
        author: Id,
        content: NewPost<'_>,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<CachedItem, FeedError> {
        let text: &str = &normalize_newlines(content.text);
        let content = NewPost { text, url: content.url, pictures: content.pictures };
        content.check(false)?;
        self.check_write(author)?;
        let key = self.idempotency_key(Some(author), "post", key);
        let post = self.write_post(author, content, key, deadline).await?;

        // A retry keeps the time of the first attempt.
        let at = after_write(self.added_at(author, "authored", post, deadline).await)?
            .ok_or(FeedError::PostNotFound(post))?;
        let entry = Entry::new(post, author, None, at);
        let deliver = async {
            let queued = self.deps.storage.enqueue(&[self.fan_out_job(entry)], Some(key), deadline).await;
            after_write(queued.map_err(FeedError::from))?;
            self.push_to_own_feed(author, entry);
            self.notify_mentioned(author, content.text, post, None, deadline).await
        };

        // A failed read must not cancel the delivery.
        let (delivered, item) = tokio::join!(deliver, self.hydrate_one(entry, Some(author), deadline));
        delivered?;
        after_write(item)
    }

    async fn write_post(
        &self,
        author: Id,
        content: NewPost<'_>,
        key: RequestKey,
        deadline: Deadline,
    ) -> Result<Id, FeedError> {
        let graph = &self.deps.graph;
        let id = author.to_string();
        let kind = content.has_pictures(false).then_some(PICTURES_KIND);
        let fields =
            [("text", Some(content.text)), ("url", content.url), ("author", Some(&*id)), ("kind", kind)];
        if kind.is_none() {
            let add = Write::Add { kind: "post", near: Some(author), fields: &fields };
            return graph.add_linked(add, Write::link(author, "authored", End::Added), key, deadline).await;
        }

        // The feed's own store claims the pictures by the post's id, before the association makes the post visible.
        let pictures = content.pictures.unwrap_or_default();
        self.check_pictures(author, pictures).await?;
        let post = graph.add("post", Some(author), &fields, key, deadline).await?;
        self.set_pictures(author, post, pictures).await?;
        after_write(graph.link(author, "authored", post, &[], key, deadline).await)?;
        Ok(post)
    }

    /// Pushes an entry to the user's own feed immediately (read-your-writes).
    fn push_to_own_feed(&self, user: Id, entry: Entry) {
        let push = Push { entry, readers: vec![user], to: Audience::All };
        let _ = self.deps.cache.push(&push);
    }

    /// The job that delivers an entry to followers.
    fn fan_out_job(&self, Entry { post, author, shared_by, at, .. }: Entry) -> (Priority, Job) {
        let (at, micros, at_ms) = (at.seconds(), at.subsec_micros(), self.deps.clock.wall().0);
        (Priority::Online, Job::FanOut { post, author, shared_by, at, micros, at_ms })
    }

    /// When a post was added to one of a user's lists; `None` if it is not there.
    async fn added_at(
        &self,
        user: Id,
        list: &str,
        post: Id,
        deadline: Deadline,
    ) -> Result<Option<Timestamp>, FeedError> {
        let mut pipeline = Pipeline::new();
        query::edge(&mut pipeline, user, list, post);
        edge_time(&mut self.deps.graph.read(&pipeline, deadline).await?.values())
    }

    /// Returns a post as `caller` sees it.
    ///
    /// # Errors
    /// [`FeedError::PostNotFound`], also if the caller may not read it.
    pub async fn get_post(
        &self,
        post: Id,
        caller: Option<Id>,
        deadline: Deadline,
    ) -> Result<CachedItem, FeedError> {
        let mut pipeline = Pipeline::new();
        query::range(&mut pipeline, post, "authored_by", 0, 1);
        let response = self.deps.graph.read(&pipeline, deadline).await?;
        let authored = edges(&mut response.values())?.pop().ok_or(FeedError::PostNotFound(post))?;
        let entry = Entry::new(post, authored.to, None, authored.at);
        self.hydrate_one(entry, caller, deadline).await
    }

    /// Like [`Service::get_post`], but a moderator also gets a public post across a block.
    pub(crate) async fn open_post(
        &self,
        post: Id,
        caller: Option<Id>,
        deadline: Deadline,
    ) -> Result<CachedItem, FeedError> {
        let reader = self.reader_of_post(caller, post, deadline).await?;
        self.get_post(post, reader, deadline).await
    }

    async fn hydrate_one(
        &self,
        entry: Entry,
        caller: Option<Id>,
        deadline: Deadline,
    ) -> Result<CachedItem, FeedError> {
        let hydrator = self.deps.home_feeds.hydrator();
        let hydrated = hydrator.hydrate(caller, &[entry], Celebrities::default(), deadline).await?;
        hydrated.into_complete()?.pop().ok_or(FeedError::PostNotFound(entry.post))
    }

    /// Edits one of the user's own posts.
    ///
    /// # Errors
    /// [`FeedError::NotAuthor`], [`FeedError::PostNotFound`], [`FeedError::Invalid`], or the write fails.
    pub async fn edit(
        &self,
        user: Id,
        post: Id,
        content: NewPost<'_>,
        deadline: Deadline,
    ) -> Result<CachedItem, FeedError> {
        let text: &str = &normalize_newlines(content.text);
        let content = NewPost { text, url: content.url, pictures: content.pictures };
        // Before the read, so that invalid content costs none. Whether the text may be empty is known only after it.
        content.check(true)?;
        self.check_write(user)?;
        let had_pictures = self.own_post(user, post, deadline).await?.has_pictures;
        content.check(had_pictures)?;
        if let Some(pictures) = content.pictures {
            self.check_pictures(user, pictures).await?;
            self.set_pictures(user, post, pictures).await?;
        }
        let kind = content.has_pictures(had_pictures).then_some(PICTURES_KIND);
        let now = self.now().to_string();
        let fields =
            [("text", Some(content.text)), ("url", content.url), ("edited", Some(&*now)), ("kind", kind)];
        if !self.deps.graph.update(post, &fields, deadline).await? {
            return Err(FeedError::PostNotFound(post));
        }
        self.notify_mentioned(user, content.text, post, None, deadline).await?;
        after_write(self.get_post(post, Some(user), deadline).await)
    }

    /// Deletes one of the user's own posts. It leaves every feed at once, because feeds store only ids.
    pub async fn delete(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        self.delete_post(user, post, deadline).await
    }

    /// Deletes a post by `user`, for that user or for a moderator.
    pub(super) async fn delete_post(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), FeedError> {
        let has_pictures = match self.own_post(user, post, deadline).await {
            Ok(found) => found.has_pictures,
            // An earlier release may have deleted only the object.
            Err(FeedError::PostNotFound(_)) => {
                self.deps.home_feeds.remove_post(user, post);
                return self.deps.graph.unlink(user, "authored", post, deadline).await.map(drop);
            }
            Err(error) => return Err(error),
        };

        let subject = pictures::subject(user, post);
        self.deps.storage.queue_deleted_post(user, post, deadline).await?;
        if has_pictures {
            self.write_pictures(user, vec![subject.check_at(self.check_time())]).await?;
        }

        // Not cascading yet: the erasure finds the comments through the post's list.
        let writes = [Write::Delete(post), Write::Unlink(user, "authored", post)];
        self.deps.graph.transact(&writes, None, deadline).await?;
        self.deps.home_feeds.remove_post(user, post);
        if has_pictures {
            after_write(self.write_pictures(user, vec![subject.release()]).await)?;
        }
        Ok(())
    }

    async fn own_post(&self, user: Id, post: Id, deadline: Deadline) -> Result<Post, FeedError> {
        match self.objects(&[post], deadline).await?.pop().flatten() {
            Some(Object::Post(found)) if found.author == user => Ok(found),
            Some(Object::Post(_)) => {
                self.visible_author(Some(user), post, deadline).await?;
                Err(FeedError::NotAuthor)
            }
            _ => Err(FeedError::PostNotFound(post)),
        }
    }

    /// Whether a post's creation has completed and its deletion has not begun.
    pub(crate) async fn is_published(
        &self,
        author: Id,
        post: Id,
        deadline: Deadline,
    ) -> Result<bool, FeedError> {
        match self.own_post(author, post, deadline).await {
            Err(FeedError::PostNotFound(_)) => Ok(false),
            Err(error) => Err(error),
            Ok(_) => self.is_linked(author, "authored", post, deadline).await,
        }
    }

    /// Adds or changes a reaction.
    pub async fn react(
        &self,
        user: Id,
        post: Id,
        reaction: Reaction,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.check_write(user)?;
        let author = self.visible_author(Some(user), post, deadline).await?;
        let key = self.idempotency_key(Some(user), "react", key);
        let fields = [("reaction", Some(reaction.name()))];
        if self.deps.graph.link(user, "likes", post, &fields, key, deadline).await? {
            after_write(self.notify(user, author, NotificationKind::Reacted { post }, key, deadline).await)?;
        }
        Ok(())
    }

    pub async fn unreact(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        self.deps.graph.unlink(user, "likes", post, deadline).await.map(|_| ())
    }

    /// Shares a post with the user's followers.
    pub async fn share(
        &self,
        user: Id,
        post: Id,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.check_write(user)?;
        let (Post { author, .. }, standing) = self.visible_post(Some(user), post, deadline).await?;
        if standing.is_locked {
            return Err(FeedError::Locked);
        }

        let key = self.idempotency_key(Some(user), "share", key);
        if self.deps.graph.link_once(user, "shares", post, &[], key, deadline).await? {
            // A retry with the same key can arrive after the share was withdrawn.
            let Some(at) = after_write(self.added_at(user, "shares", post, deadline).await)? else {
                return Ok(());
            };
            let entry = Entry::new(post, author, Some(user), at);
            let mut jobs = vec![self.fan_out_job(entry)];
            if author != user {
                let kind = NotificationKind::Shared { post };
                jobs.push((Priority::Online, Job::Notify { from: user, to: author, kind, at: at.seconds() }));
            }
            let queued = self.deps.storage.enqueue(&jobs, Some(key), deadline).await;
            after_write(queued.map_err(FeedError::from))?;
            self.push_to_own_feed(user, entry);
        }
        Ok(())
    }

    /// Withdraws a share. It leaves every feed at once, because each page validates its shares.
    pub async fn unshare(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        self.deps.graph.unlink(user, "shares", post, deadline).await?;
        self.deps.home_feeds.remove_post(user, post);
        Ok(())
    }

    /// Hides a post from this user's home feed and lowers the rank of its author's other posts.
    pub async fn hide(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        let author = self.visible_author(Some(user), post, deadline).await?.to_string();
        let fields = [("author", Some(&*author))];
        self.deps.graph.link_once(user, "hides", post, &fields, self.random_key(), deadline).await?;
        self.deps.home_feeds.remove_post(user, post);
        Ok(())
    }

    /// Undoes [`Service::hide`].
    pub async fn unhide(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        self.deps.graph.unlink(user, "hides", post, deadline).await.map(|_| ())
    }

    /// Lists a user's posts and shares as `caller` sees them, newest first.
    pub async fn timeline(
        &self,
        user: Id,
        caller: Option<Id>,
        after: ListCursor,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<CachedItem>, FeedError> {
        let caller = self.reader_of_user(caller, user, deadline).await?;
        if !self.standing(caller, user, deadline).await?.shows_posts() {
            return Ok(Timeline { items: Vec::new(), next: None });
        }

        let hydrator = self.deps.home_feeds.hydrator();
        let mut pager = Pager::new(user, &["authored", "shares"], after, limit);
        while let Some(listed) = pager.read(self, deadline).await? {
            let (listed, entries): (Vec<_>, Vec<_>) =
                self.timeline_entries(user, listed, deadline).await?.into_iter().unzip();
            let hydrated = hydrator.hydrate(caller, &entries, Celebrities::default(), deadline).await?;
            // The cursor would move past an unavailable post, and skip it for good.
            if !hydrated.unavailable.is_empty() {
                return Err(FeedError::Unavailable { retry_after: RETRY_AFTER });
            }
            for (index, item) in hydrated.items {
                pager.add(&listed[index], item);
            }
        }
        Ok(pager.finish())
    }

    /// Finds the author of each of a user's posts and shares. Leaves out the shares of deleted posts.
    async fn timeline_entries(
        &self,
        user: Id,
        listed: Vec<ListEntry>,
        deadline: Deadline,
    ) -> Result<Vec<(ListEntry, Entry)>, FeedError> {
        let shared: Vec<Id> =
            listed.iter().filter(|entry| entry.list == "shares").map(|entry| entry.edge.to).collect();
        let mut shared = self.objects(&shared, deadline).await?.into_iter();

        let mut entries = Vec::with_capacity(listed.len());
        for entry in listed {
            if entry.list != "shares" {
                entries.push((entry, Entry::new(entry.edge.to, user, None, entry.edge.at)));
            } else if let Some(Object::Post(post)) = shared.next().flatten() {
                entries.push((entry, Entry::new(entry.edge.to, post.author, Some(user), entry.edge.at)));
            }
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn post_links_must_be_http_urls() {
        let check = |url| NewPost { text: "x", url: Some(url), pictures: None }.check(false);
        assert_eq!(check("https://example.org/a?b=c"), Ok(()));
        let long = format!("https://{}", "a".repeat(URL_MAX));
        for invalid in
            ["javascript:alert(1)", "data:text/html,x", "//x", "https://a b", "", "HTTPS://x", &long]
        {
            assert!(check(invalid).is_err(), "{invalid}");
        }
    }
}
