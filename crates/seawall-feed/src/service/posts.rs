//! Posts, and what one does with them besides talking.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::people::check_text;
use super::{After, Service, begun};
use crate::cache::message::{Audience, Entry, Push};
use crate::graph::{Object, Post, edge_time, edges, query};
use crate::home::fill::Celebrities;
use crate::id::Id;
use crate::model::{Reaction, Shown, Timeline};
use crate::refusal::Refusal;
use crate::storage::{Deed, Job, Priority};
use crate::time::Timestamp;

/// Characters of a post.
pub const TEXT_MAX: usize = 5_000;
/// Bytes of the address of a page it shows.
pub const URL_MAX: usize = 2_048;

/// What somebody wants to say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewPost<'a> {
    /// In words.
    pub text: &'a str,
    /// A page to show with it.
    pub url: Option<&'a str>,
}

impl NewPost<'_> {
    fn check(&self) -> Result<(), Refusal> {
        check_text("text", self.text, TEXT_MAX)?;
        let Some(url) = self.url else { return Ok(()) };
        // Whatever else can stand in a link runs in the reader's browser.
        let is_page = url.starts_with("https://") || url.starts_with("http://");
        let is_plain = url.len() <= URL_MAX && url.bytes().all(|b| b.is_ascii_graphic());
        if is_page && is_plain {
            return Ok(());
        }
        Err(Refusal::Invalid(format!(
            "url: use an address that begins with https://, at most {URL_MAX} bytes"
        )))
    }
}

impl Service {
    /// Posts something. It is on disk, and on its way to those who follow, when this returns.
    ///
    /// # Errors
    /// [`Refusal::Invalid`], [`Refusal::TooMany`], or it cannot be written.
    pub async fn post(
        &self,
        author: Id,
        new: NewPost<'_>,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<Shown, Refusal> {
        new.check()?;
        self.may_write(author)?;
        let (graph, key, id) = (&self.parts.graph, self.key(Some(author), "post", key), author.to_string());
        let fields = [("text", Some(new.text)), ("url", new.url), ("author", Some(&*id))];
        let post = graph.add("post", Some(author), &fields, key, deadline).await?;
        // From here on it is there for everybody who looks; its time is that of the first try.
        begun(graph.link(author, "authored", post, &[], key, deadline).await)?;
        let at =
            begun(self.added_at(author, "authored", post, deadline).await)?.ok_or(Refusal::NoPost(post))?;
        let entry = Entry { post, author, by: None, at, score: 0.0 };
        let queued = self.parts.storage.jobs_add(&[self.spread(entry)], Some(key), deadline).await;
        begun(queued.map_err(Refusal::from))?;
        self.bring_home(author, entry);
        begun(self.item(entry, Some(author), deadline).await)
    }

    /// Whoever posts sees it in their own feed at once.
    fn bring_home(&self, user: Id, entry: Entry) {
        let push = Push { entry, readers: vec![user], to: Audience::All };
        let _ = self.parts.cache.push(push);
    }

    /// The job that delivers an entry to followers.
    fn spread(&self, Entry { post, author, by, at, .. }: Entry) -> (Priority, Job) {
        let (at, micros, at_ms) = (at.seconds(), at.subsec_micros(), self.parts.clock.wall().0);
        (Priority::Online, Job::Spread { post, author, by, at, micros, at_ms })
    }

    /// When a post was added to one of a user's lists; `None` if it is not there.
    async fn added_at(
        &self,
        user: Id,
        list: &str,
        post: Id,
        deadline: Deadline,
    ) -> Result<Option<Timestamp>, Refusal> {
        let mut ask = Pipeline::new();
        query::edge(&mut ask, user, list, post);
        edge_time(&mut self.parts.graph.read(&ask, deadline).await?.values())
    }

    /// A post as `caller` sees it.
    ///
    /// # Errors
    /// [`Refusal::NoPost`], also where one of the two blocks the other.
    pub async fn show(&self, post: Id, caller: Option<Id>, deadline: Deadline) -> Result<Shown, Refusal> {
        let mut ask = Pipeline::new();
        query::range(&mut ask, post, "authored_by", 0, 1);
        let answered = self.parts.graph.read(&ask, deadline).await?;
        let by = edges(&mut answered.values())?.pop().ok_or(Refusal::NoPost(post))?;
        let entry = Entry { post, author: by.to, by: None, at: by.at, score: 0.0 };
        self.item(entry, caller, deadline).await
    }

    async fn item(&self, entry: Entry, caller: Option<Id>, deadline: Deadline) -> Result<Shown, Refusal> {
        let filled =
            self.parts.homes.filler().fill(caller, &[entry], Celebrities::default(), deadline).await?;
        filled.whole()?.pop().ok_or(Refusal::NoPost(entry.post))
    }

    /// Changes a post of one's own.
    ///
    /// # Errors
    /// [`Refusal::NotYours`], [`Refusal::NoPost`], [`Refusal::Invalid`], or it cannot be written.
    pub async fn edit(
        &self,
        user: Id,
        post: Id,
        new: NewPost<'_>,
        deadline: Deadline,
    ) -> Result<Shown, Refusal> {
        new.check()?;
        self.may_write(user)?;
        self.own(user, post, deadline).await?;
        let now = self.now().to_string();
        let fields = [("text", Some(new.text)), ("url", new.url), ("edited", Some(&*now))];
        if !self.parts.graph.update(post, &fields, deadline).await? {
            return Err(Refusal::NoPost(post));
        }
        begun(self.show(post, Some(user), deadline).await)
    }

    /// Deletes a post of one's own. It is gone from every feed at once, because feeds only say which posts.
    ///
    /// # Errors
    /// [`Refusal::NotYours`], or it cannot be written.
    pub async fn delete(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), Refusal> {
        self.may_write(user)?;
        match self.own(user, post, deadline).await {
            Ok(()) => drop(self.parts.graph.delete(post, deadline).await?),
            // A first try may have got so far.
            Err(Refusal::NoPost(_)) => {}
            Err(refusal) => return Err(refusal),
        }
        begun(self.parts.graph.unlink(user, "authored", post, deadline).await)?;
        self.parts.homes.drop_post(user, post);
        Ok(())
    }

    async fn own(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), Refusal> {
        let author = self.author_of(post, deadline).await?;
        if author == user { Ok(()) } else { Err(Refusal::NotYours) }
    }

    /// Whose post it is.
    pub(super) async fn author_of(&self, post: Id, deadline: Deadline) -> Result<Id, Refusal> {
        match self.objects(&[post], deadline).await?.pop().flatten() {
            Some(Object::Post(Post { author, .. })) => Ok(author),
            _ => Err(Refusal::NoPost(post)),
        }
    }

    /// Whose post it is, if `user` may have to do with them.
    pub(super) async fn reach(&self, user: Id, post: Id, deadline: Deadline) -> Result<Id, Refusal> {
        let author = self.author_of(post, deadline).await?;
        if author != user && self.is_linked(user, "apart", author, deadline).await? {
            return Err(Refusal::NoPost(post));
        }
        Ok(author)
    }

    /// Reacts to a post, or changes one's reaction.
    ///
    /// # Errors
    /// [`Refusal::NoPost`], or it cannot be written.
    pub async fn react(
        &self,
        user: Id,
        post: Id,
        reaction: Reaction,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<(), Refusal> {
        self.may_write(user)?;
        let author = self.reach(user, post, deadline).await?;
        let key = self.key(Some(user), "react", key);
        let fields = [("reaction", Some(reaction.name()))];
        if self.parts.graph.link(user, "likes", post, &fields, key, deadline).await? {
            begun(self.tell(user, author, Deed::Reacted { post }, key, deadline).await)?;
        }
        Ok(())
    }

    /// Takes one's reaction back.
    ///
    /// # Errors
    /// It cannot be written.
    pub async fn unreact(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), Refusal> {
        self.may_write(user)?;
        self.parts.graph.unlink(user, "likes", post, deadline).await.map(|_| ())
    }

    /// Shows a post to those who follow oneself.
    ///
    /// # Errors
    /// [`Refusal::NoPost`], or it cannot be written.
    pub async fn share(
        &self,
        user: Id,
        post: Id,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<(), Refusal> {
        self.may_write(user)?;
        let author = self.reach(user, post, deadline).await?;
        let key = self.key(Some(user), "share", key);
        if self.parts.graph.link(user, "shares", post, &[], key, deadline).await? {
            // A retry with the same key can arrive after the share was withdrawn.
            let Some(at) = begun(self.added_at(user, "shares", post, deadline).await)? else { return Ok(()) };
            let entry = Entry { post, author, by: Some(user), at, score: 0.0 };
            let mut jobs = vec![self.spread(entry)];
            if author != user {
                let tell =
                    Job::Tell { from: user, to: author, what: Deed::Shared { post }, at: at.seconds() };
                jobs.push((Priority::Online, tell));
            }
            begun(self.parts.storage.jobs_add(&jobs, Some(key), deadline).await.map_err(Refusal::from))?;
            self.bring_home(user, entry);
        }
        Ok(())
    }

    /// Takes a share back. It is gone from every feed at once, because each page checks its shares.
    ///
    /// # Errors
    /// It cannot be written.
    pub async fn unshare(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), Refusal> {
        self.may_write(user)?;
        self.parts.graph.unlink(user, "shares", post, deadline).await?;
        self.parts.homes.drop_post(user, post);
        Ok(())
    }

    /// Does not show a post to this user any more, and fewer of its author's.
    ///
    /// # Errors
    /// [`Refusal::NoPost`], or it cannot be written.
    pub async fn hide(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), Refusal> {
        self.may_write(user)?;
        let author = self.author_of(post, deadline).await?.to_string();
        let fields = [("author", Some(&*author))];
        self.parts.graph.link(user, "hides", post, &fields, self.key(None, "", None), deadline).await?;
        self.parts.homes.drop_post(user, post);
        Ok(())
    }

    /// Shows it again.
    ///
    /// # Errors
    /// It cannot be written.
    pub async fn unhide(&self, user: Id, post: Id, deadline: Deadline) -> Result<(), Refusal> {
        self.may_write(user)?;
        self.parts.graph.unlink(user, "hides", post, deadline).await.map(|_| ())
    }

    /// What somebody posted and shared, newest first, as `caller` sees it.
    ///
    /// # Errors
    /// The graph cannot be asked.
    pub async fn timeline(
        &self,
        of: Id,
        caller: Option<Id>,
        after: After,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Shown>, Refusal> {
        let (part, next) = self.list(of, &["authored", "shares"], after, limit, deadline).await?;
        let shared: Vec<Id> = part.iter().filter(|(kind, _)| *kind == 1).map(|(_, edge)| edge.to).collect();
        let mut authors = Vec::new();
        for object in self.objects(&shared, deadline).await? {
            authors.push(match object {
                Some(Object::Post(Post { author, .. })) => Some(author),
                _ => None,
            });
        }
        let mut authors = authors.into_iter();
        let entries: Vec<Entry> = part
            .iter()
            .filter_map(|(kind, edge)| {
                let (author, by) = if *kind == 1 { (authors.next()??, Some(of)) } else { (of, None) };
                Some(Entry { post: edge.to, author, by, at: edge.at, score: 0.0 })
            })
            .collect();
        let filled =
            self.parts.homes.filler().fill(caller, &entries, Celebrities::default(), deadline).await?;
        // The next page begins behind all of these: what is left out now would never come.
        Ok(Timeline { items: filled.whole()?, next: next.map(After::text) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_leads_to_a_page_and_never_runs() {
        let says = |url| NewPost { text: "x", url: Some(url) }.check();
        assert_eq!(says("https://example.org/a?b=c"), Ok(()));
        let long = format!("https://{}", "a".repeat(URL_MAX));
        for odd in ["javascript:alert(1)", "data:text/html,x", "//x", "https://a b", "", "HTTPS://x", &long] {
            assert!(says(odd).is_err(), "{odd}");
        }
    }
}
