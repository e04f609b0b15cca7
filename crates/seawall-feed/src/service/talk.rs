//! Comments, and what one is told.

use std::collections::HashSet;

use seawall_policy::deadline::Deadline;

use super::people::check_text;
use super::{After, PAGE_MAX, Service, begun};
use crate::graph::Object;
use crate::id::Id;
use crate::model::{Author, Comment, Notice, Timeline};
use crate::refusal::Refusal;
use crate::storage::{self, Deed, NOTICES_KEPT};

/// Characters of a comment.
const COMMENT_MAX: usize = 2_000;

impl Service {
    /// Comments on a post.
    ///
    /// # Errors
    /// [`Refusal::NoPost`], [`Refusal::Invalid`], or it cannot be written.
    pub async fn comment(
        &self,
        user: Id,
        post: Id,
        text: &str,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<Comment, Refusal> {
        check_text("text", text, COMMENT_MAX)?;
        self.may_write(user)?;
        let author = self.reach(user, post, deadline).await?;
        let (graph, key) = (&self.parts.graph, self.key(Some(user), "comment", key));
        let (from, about) = (user.to_string(), post.to_string());
        let fields = [("text", Some(text)), ("author", Some(&*from)), ("post", Some(&*about))];
        let comment = graph.add("comment", Some(post), &fields, key, deadline).await?;
        begun(graph.link(comment, "commented_on", post, &[], key, deadline).await)?;
        begun(self.tell(user, author, Deed::Commented { post, comment }, key, deadline).await)?;
        let named = begun(self.authors(&[user], deadline).await)?.pop().flatten().ok_or(Refusal::NoUser)?;
        Ok(Comment { id: comment, author: named, text: text.to_owned(), at: self.now() })
    }

    /// Deletes a comment: its author may, and the author of the post.
    ///
    /// # Errors
    /// [`Refusal::NotYours`], or it cannot be written.
    pub async fn uncomment(
        &self,
        user: Id,
        post: Id,
        comment: Id,
        deadline: Deadline,
    ) -> Result<(), Refusal> {
        self.may_write(user)?;
        match self.objects(&[comment], deadline).await?.pop().flatten() {
            Some(Object::Comment(found)) => {
                if found.author != user && self.author_of(post, deadline).await? != user {
                    return Err(Refusal::NotYours);
                }
                if !self.is_linked(comment, "commented_on", post, deadline).await? {
                    return Err(Refusal::NoPost(comment));
                }
                self.parts.graph.delete(comment, deadline).await?;
            }
            // A first try may have got so far.
            None => {}
            Some(_) => return Err(Refusal::NotYours),
        }
        begun(self.parts.graph.unlink(comment, "commented_on", post, deadline).await).map(|_| ())
    }

    /// Comments on a post, newest first.
    ///
    /// # Errors
    /// [`Refusal::NoPost`], or the graph cannot be asked.
    pub async fn comments(
        &self,
        post: Id,
        caller: Option<Id>,
        after: After,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Comment>, Refusal> {
        match caller {
            Some(caller) => self.reach(caller, post, deadline).await?,
            None => self.author_of(post, deadline).await?,
        };
        let (part, next) = self.list(post, &["has_comment"], after, limit, deadline).await?;
        let ids: Vec<Id> = part.iter().map(|(_, edge)| edge.to).collect();
        let found = self.objects(&ids, deadline).await?;
        let comments: Vec<_> = part
            .iter()
            .zip(found)
            .filter_map(|((_, edge), object)| match object {
                Some(Object::Comment(comment)) => Some((*edge, comment)),
                _ => None,
            })
            .collect();
        let people: Vec<Id> = comments.iter().map(|(_, comment)| comment.author).collect();
        let authors = self.authors(&people, deadline).await?;
        let apart = match caller {
            Some(caller) => self.apart(caller, &people, deadline).await?,
            None => Vec::new(),
        };
        let shown = comments.into_iter().zip(authors).filter_map(|((edge, comment), author)| {
            let author = author.filter(|author| !apart.contains(&author.id));
            Some(Comment { id: edge.to, author: author?, text: comment.text, at: edge.at.seconds() })
        });
        Ok(Timeline { items: shown.collect(), next: next.map(After::text) })
    }

    /// What somebody was told before a notice, newest first.
    ///
    /// # Errors
    /// The store or the graph cannot be asked.
    pub async fn notices(
        &self,
        user: Id,
        before: i64,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Notice>, Refusal> {
        let (mut items, mut next, mut batch) = (Vec::new(), Some(before), limit);
        // Some are left out, so it reads on until the page is full, over at most all that are kept.
        for _ in 0..=NOTICES_KEPT as usize / PAGE_MAX {
            let Some(before) = next.filter(|_| items.len() < limit) else { break };
            let found = self.parts.storage.notices_before(user, before, batch).await?;
            next = found.last().filter(|_| found.len() == batch).map(|last| last.id);
            items.extend(self.named(user, found, deadline).await?);
            batch = PAGE_MAX;
        }
        let is_cut = items.len() > limit;
        items.truncate(limit);
        let next =
            if is_cut { items.last().map(|last| last.id.clone()) } else { next.map(|id| id.to_string()) };
        Ok(Timeline { items, next })
    }

    /// What somebody was told since a notice, oldest first; and after which there may be more. That there are fewer than
    /// `limit` says nothing: those of blocked people and of deleted posts and comments are left out.
    ///
    /// # Errors
    /// The store or the graph cannot be asked.
    pub async fn notices_since(
        &self,
        user: Id,
        after: i64,
        limit: usize,
        deadline: Deadline,
    ) -> Result<(Vec<Notice>, Option<i64>), Refusal> {
        let found = self.parts.storage.notices_after(user, after, limit).await?;
        let next = found.last().filter(|_| found.len() == limit).map(|last| last.id);
        Ok((self.named(user, found, deadline).await?, next))
    }

    /// Adds the names of users, and leaves out notices from blocked users or about deleted posts and comments.
    async fn named(
        &self,
        user: Id,
        mut found: Vec<storage::Notice>,
        deadline: Deadline,
    ) -> Result<Vec<Notice>, Refusal> {
        let targets: Vec<Id> = found.iter().flat_map(|notice| notice.what.targets()).collect();
        let objects = self.objects(&targets, deadline).await?;
        let deleted: HashSet<Id> = targets
            .into_iter()
            .zip(objects)
            .filter_map(|(id, object)| object.is_none().then_some(id))
            .collect();
        found.retain(|notice| !notice.what.targets().any(|id| deleted.contains(&id)));
        let people: Vec<Id> = found.iter().map(|notice| notice.from).collect();
        let authors = self.authors(&people, deadline).await?;
        let apart = self.apart(user, &people, deadline).await?;
        let somebody = |id| Author { id, handle: String::new(), name: "Somebody".to_owned() };
        let seen = found.into_iter().zip(authors).filter(|(notice, _)| !apart.contains(&notice.from));
        let notices = seen.map(|(notice, author)| Notice {
            id: notice.id.to_string(),
            from: author.unwrap_or_else(|| somebody(notice.from)),
            at: notice.at,
            what: notice.what,
        });
        Ok(notices.collect())
    }
}
