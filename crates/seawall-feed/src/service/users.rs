//! User operations: sign-up, profiles, follows and blocks.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::paging::Pager;
use super::{ListCursor, REQUESTED, Service, after_write};
use crate::cluster::readers::Update;
use crate::error::FeedError;
use crate::graph::{Object, RequestKey, Write, interaction_counts, number, objects, query};
use crate::id::Id;
use crate::model::{Author, Relation, Timeline, User};
use crate::storage::{Account, ClaimResult, Job, NotificationKind, Priority, Removal};

/// Allowed handle length, in characters.
pub const HANDLE_LEN: std::ops::RangeInclusive<usize> = 2..=30;
/// Maximum display name length, in characters.
pub const NAME_MAX: usize = 100;
/// Maximum bio length, in characters.
const ABOUT_MAX: usize = 2_000;
/// Minimum length of a sign-up idempotency key. Replaying the key yields another token, so it must be
/// unguessable.
const SIGN_UP_KEY_MIN: usize = 22;
/// Handles that would collide with routes.
const RESERVED: &[&str] =
    &["me", "admin", "api", "login", "logout", "signup", "assets", "post", "events", "notices"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewAccount {
    pub user: Author,
    /// The bearer token. The server stores only its hash.
    pub token: String,
    /// An earlier request with the same key created the user. Its token also remains valid.
    pub is_replay: bool,
}

pub fn check_handle(handle: &str) -> Result<(), FeedError> {
    let is_well_formed = handle.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        && handle.starts_with(|c: char| c.is_ascii_lowercase());
    if !is_well_formed || !HANDLE_LEN.contains(&handle.len()) {
        let message = "handle: use 2 to 30 characters of a-z, 0-9 and _, beginning with a letter";
        return Err(FeedError::Invalid(message.to_owned()));
    }
    if RESERVED.contains(&handle) { Err(FeedError::HandleTaken(handle.to_owned())) } else { Ok(()) }
}

/// Validates user text: not blank, not too long, and without control characters.
pub(super) fn check_text(field: &str, text: &str, max: usize) -> Result<(), FeedError> {
    if text.trim().is_empty() {
        return Err(FeedError::Invalid(format!("{field}: must not be empty")));
    }
    if text.chars().count() > max {
        return Err(FeedError::Invalid(format!("{field}: use at most {max} characters")));
    }
    if text.chars().any(|c| c.is_control() && c != '\n' && c != '\t') {
        return Err(FeedError::Invalid(format!(
            "{field}: control characters other than newline and tab are not allowed"
        )));
    }
    Ok(())
}

impl Service {
    /// Creates a user and issues a token.
    ///
    /// # Errors
    /// [`FeedError::HandleTaken`], [`FeedError::Invalid`], or the write fails.
    pub async fn sign_up(
        &self,
        handle: &str,
        name: &str,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<NewAccount, FeedError> {
        self.create_account(handle, name, key, false, deadline).await
    }

    /// Like [`Service::sign_up`]. An operator may also assign the handle of a deleted account.
    pub(crate) async fn create_account(
        &self,
        handle: &str,
        name: &str,
        key: Option<&[u8]>,
        is_operator: bool,
        deadline: Deadline,
    ) -> Result<NewAccount, FeedError> {
        check_handle(handle)?;
        check_text("name", name, NAME_MAX)?;
        if self.deps.degradation.effects().read_only {
            return Err(FeedError::ReadOnly { retry_after: super::READ_ONLY_RETRY_AFTER });
        }
        if key.is_some_and(|key| key.len() < SIGN_UP_KEY_MIN) {
            let message = "Idempotency-Key: use 22 random characters or more, because replaying this key yields a \
                 token for the user";
            return Err(FeedError::Invalid(message.to_owned()));
        }
        let key = self.idempotency_key(None, "sign-up", key);
        let storage = &self.deps.storage;
        let existing = self.handle_owner(handle, deadline).await?;
        let is_taken = match existing {
            Some(account) => account.sign_up_key != key.bytes(),
            // A handle is reserved before it is released, so one of the two reads finds it.
            None => !is_operator && storage.is_handle_reserved(handle).await?,
        };
        if is_taken {
            return Err(FeedError::HandleTaken(handle.to_owned()));
        }
        let fields = [("name", Some(name)), ("handle", Some(handle))];
        let id = self.deps.graph.add("user", None, &fields, key, deadline).await?;
        // The graph remembers the key for a day, so a replay would bring back a deleted account's id.
        if storage.deletion(id).await?.is_some() {
            return Err(FeedError::KeyReused);
        }
        let token = self
            .sign_up_token(id, deadline)
            .await?
            .ok_or_else(|| FeedError::HandleTaken(handle.to_owned()))?;
        match storage.claim_handle(handle, id, key, deadline).await? {
            ClaimResult::Claimed => {
                let user = Author { id, handle: handle.to_owned(), name: name.to_owned(), avatar_url: None };
                Ok(NewAccount { user, token, is_replay: existing.is_some() })
            }
            // A concurrent sign-up claimed the handle first. Delete the orphaned user object.
            ClaimResult::Taken(_) => {
                drop(self.deps.graph.delete(id, deadline).await);
                Err(FeedError::HandleTaken(handle.to_owned()))
            }
        }
    }

    /// The owner of a handle. An account that the graph has lost is removed, or its handle would be taken for good.
    async fn handle_owner(&self, handle: &str, deadline: Deadline) -> Result<Option<Account>, FeedError> {
        let Some(account) = self.deps.storage.account(handle).await? else { return Ok(None) };
        // Otherwise a feed that was pointed at an empty graph by mistake would give away every handle.
        if !self.deps.graph.may_have_lost_commits()
            || self.objects(&[account.id], deadline).await?.pop().flatten().is_some()
        {
            return Ok(Some(account));
        }
        tracing::warn!(user = %account.id, "the graph has lost this user; releasing the handle");
        self.deps.storage.remove_lost_account(handle, account.id, deadline).await?;
        self.forget_tokens();
        Ok(None)
    }

    /// Resolves a handle, an id, or `me` (the caller) to a user id.
    pub async fn resolve_user(&self, name: &str, caller: Option<Id>) -> Result<Id, FeedError> {
        if name == "me" {
            return caller.ok_or(FeedError::Unauthenticated);
        }
        if let Ok(id) = name.parse() {
            return Ok(id);
        }
        let handle = &name.strip_prefix('@').unwrap_or(name).to_ascii_lowercase();
        check_handle(handle).map_err(|_| FeedError::UserNotFound)?;
        Ok(self.deps.storage.account(handle).await?.ok_or(FeedError::UserNotFound)?.id)
    }

    pub async fn profile(&self, id: Id, caller: Option<Id>, deadline: Deadline) -> Result<User, FeedError> {
        if self.is_suspended(id) && caller != Some(id) {
            return Err(FeedError::UserNotFound);
        }

        let other = caller.filter(|caller| *caller != id);
        let mut pipeline = Pipeline::new();
        pipeline.command(2).arg("OBJ.MGET").number(id.get());
        for list in ["followed_by", "follows", "authored"] {
            pipeline.command(3).arg("ASSOC.COUNT").number(id.get()).arg(list);
        }
        if let Some(caller) = other {
            for (from, list, to) in [
                (caller, "follows", id),
                (id, "follows", caller),
                (caller, "blocks", id),
                (caller, "mutes", id),
                (caller, REQUESTED, id),
            ] {
                query::get(&mut pipeline, from, list, &[to]);
            }
        }
        let response = self.deps.graph.read(&pipeline, deadline).await?;
        let replies = &mut response.values();
        let Some(Some(Object::User(stored))) = objects(replies)?.pop() else {
            return Err(FeedError::UserNotFound);
        };
        let mut count = || number(replies).map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let (followers, follows, posts) = (count()?, count()?, count()?);
        let mut has_edge = || Ok::<bool, FeedError>(!interaction_counts(replies)?.is_empty());
        let relation = match other {
            Some(_) => Some(Relation {
                follow: has_edge()?,
                followed: has_edge()?,
                block: has_edge()?,
                mute: has_edge()?,
                requested: has_edge()?,
            }),
            None => None,
        };
        let is_approved = caller == Some(id) || relation.is_some_and(|you| you.follow);
        let author = crate::avatars::author(&self.deps.media, id, &stored, is_approved);
        Ok(User {
            author,
            about: stored.about,
            locked: stored.is_locked,
            followers,
            follows,
            posts,
            you: relation,
        })
    }

    /// Updates a user's name, bio or lock.
    pub async fn update_profile(
        &self,
        user: Id,
        name: Option<&str>,
        about: Option<&str>,
        locked: Option<bool>,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        self.check_write(user)?;
        let about = about.map(crate::text::normalize_newlines);
        let mut fields = Vec::new();
        if let Some(name) = name {
            check_text("name", name, NAME_MAX)?;
            fields.push(("name", Some(name)));
        }
        if let Some(about) = about.as_deref() {
            if !about.is_empty() {
                check_text("about", about, ABOUT_MAX)?;
            }
            fields.push(("about", Some(about).filter(|about| !about.is_empty())));
        }
        if let Some(locked) = locked {
            fields.push(("private", locked.then_some("true")));
        }
        if fields.is_empty() {
            return Err(FeedError::Invalid("name, about or locked: send one of them".to_owned()));
        }

        if locked == Some(true) {
            self.check_rate(&self.follow_limiter, user)?;
            self.require_upgraded().await?;
        }
        if !self.deps.graph.update(user, &fields, deadline).await? {
            return Err(FeedError::UserNotFound);
        }
        if let Some(is_locked) = locked {
            self.finish_lock_change(user, is_locked, deadline).await?;
        }

        if name.is_none() {
            return Ok(());
        }
        let author = after_write(self.author(user, deadline).await)?;
        let words = super::index_words(&author.handle, &author.name);
        after_write(self.deps.storage.index_user(user, &words, true, deadline).await.map_err(FeedError::from))
    }

    /// Follows a user, or asks to if their account is locked. Idempotent.
    ///
    /// # Errors
    /// [`FeedError::Blocked`], [`FeedError::UserNotFound`], [`FeedError::RateLimited`], or the write fails.
    pub async fn follow(
        &self,
        user: Id,
        other: Id,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        if user == other {
            return Err(FeedError::Invalid(
                "you cannot follow yourself; your own posts are already in your feed".to_owned(),
            ));
        }
        self.check_write(user)?;
        self.check_rate(&self.follow_limiter, user)?;
        // The other user's block may have gone through another graph follower.
        self.deps.graph.sync(deadline).await?;
        let standing = self.standing(Some(user), other, deadline).await?;
        if !standing.is_present {
            return Err(FeedError::UserNotFound);
        }
        if standing.is_blocked {
            return Err(FeedError::Blocked);
        }

        let key = self.idempotency_key(Some(user), "follow", key);
        if standing.is_locked {
            // Writing an approved follow again could undo its concurrent removal.
            return if standing.is_approved {
                Ok(())
            } else {
                self.request_follow(user, other, key, deadline).await
            };
        }

        let is_new = self.deps.graph.link_once(user, "follows", other, &[], key, deadline).await?;
        // The next read must include the followed user's posts.
        self.deps.home_feeds.invalidate(user);
        if is_new {
            after_write(self.notify(user, other, NotificationKind::Followed, key, deadline).await)?;
        }
        // The account may have been locked earlier.
        after_write(self.drop_request(user, other, deadline).await)
    }

    pub async fn unfollow(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        self.deps.graph.unlink(user, "follows", other, deadline).await?;
        self.deps.home_feeds.invalidate(user);
        after_write(self.drop_request(user, other, deadline).await)
    }

    /// Blocks a user: hides the two from each other and removes follows and requests in both directions.
    pub async fn block(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), FeedError> {
        if user == other {
            return Err(FeedError::Invalid("you cannot block yourself".to_owned()));
        }
        self.check_write(user)?;
        self.check_rate(&self.follow_limiter, user)?;
        let graph = &self.deps.graph;
        self.author(other, deadline).await?;
        graph.transact(&block_writes(user, other), Some(self.random_key()), deadline).await?;

        self.deps.home_feeds.remove_author(user, other);
        self.update_feed(other, Update::RemoveAuthor(user), deadline).await?;
        self.finish_removal(Removal { user, follower: other, is_block: true }, deadline).await
    }

    /// Changes another user's cached feed. If its owner is not reached, a job discards that feed later.
    pub(super) async fn update_feed(
        &self,
        reader: Id,
        update: Update,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        if !self.deps.readers.update(update, vec![reader]).await.is_incomplete {
            return Ok(());
        }
        let job = [(Priority::Online, Job::Invalidate { reader })];
        after_write(self.deps.storage.enqueue(&job, None, deadline).await.map_err(FeedError::from))
    }

    /// Removes the user's block. The two stay hidden from each other while the other user also blocks.
    pub async fn unblock(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), FeedError> {
        self.check_write(user)?;
        self.deps.storage.record_unblock(user, other, deadline).await?;

        let was_blocking = self.deps.graph.unlink(user, "blocks", other, deadline).await?;
        let result = after_write(self.clear_block_edge(user, other, deadline).await);
        if was_blocking {
            // Both cached feeds lack the other's posts, and may hold shares from before the block.
            self.deps.home_feeds.invalidate(user);
            self.update_feed(other, Update::Invalidate, deadline).await?;
        }
        result
    }

    /// Removes the symmetric `apart` edge, unless `other` blocks `user`.
    async fn clear_block_edge(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), FeedError> {
        let graph = &self.deps.graph;
        graph.sync(deadline).await?;
        if !self.is_linked(other, "blocks", user, deadline).await? {
            graph.unlink(user, "apart", other, deadline).await?;
            // Check again: `other` may have blocked meanwhile, just before the edge was removed.
            graph.sync(deadline).await?;
            if self.is_linked(other, "blocks", user, deadline).await? {
                graph.link(user, "apart", other, &[], self.random_key(), deadline).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn is_linked(
        &self,
        from: Id,
        list: &str,
        to: Id,
        deadline: Deadline,
    ) -> Result<bool, FeedError> {
        let mut pipeline = Pipeline::new();
        query::get(&mut pipeline, from, list, &[to]);
        let response = self.deps.graph.read(&pipeline, deadline).await?;
        Ok(!interaction_counts(&mut response.values())?.is_empty())
    }

    /// Looks up the names of a user that must exist.
    pub(crate) async fn author(&self, user: Id, deadline: Deadline) -> Result<Author, FeedError> {
        self.authors(&[user], deadline).await?.pop().flatten().ok_or(FeedError::UserNotFound)
    }

    /// Enqueues a notification, unless the user acted on their own content.
    pub(super) async fn notify(
        &self,
        from: Id,
        to: Id,
        kind: NotificationKind,
        key: RequestKey,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        if from == to {
            return Ok(());
        }
        if self.deps.degradation.effects().level > 0 {
            let held = crate::storage::StoredNotification { id: 0, from, at: self.now(), kind };
            return Ok(self.deps.storage.hold_notification(to, &held, deadline).await?);
        }
        let job = Job::Notify { from, to, kind, at: self.now() };
        Ok(self.deps.storage.enqueue(&[(Priority::Online, job)], Some(key), deadline).await?)
    }

    /// Lists the users in one of a user's lists, such as `follows`, newest first.
    pub async fn list_users(
        &self,
        user: Id,
        list: &'static str,
        after: ListCursor,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Author>, FeedError> {
        // A deleted account's lists exist until they are erased.
        if !self.standing(None, user, deadline).await?.is_present {
            return Ok(Timeline { items: Vec::new(), next: None });
        }

        let lists = [list];
        let mut pager = Pager::new(user, &lists, after, limit);
        while let Some(entries) = pager.read(self, deadline).await? {
            let ids: Vec<Id> = entries.iter().map(|entry| entry.edge.to).collect();
            let authors = self.authors(&ids, deadline).await?;
            for (entry, author) in entries.iter().zip(authors) {
                if let Some(author) = author.filter(|author| !self.is_suspended(author.id)) {
                    pager.add(entry, author);
                }
            }
        }
        Ok(pager.finish())
    }
}

/// `blocks` comes before the derived `apart` edge: a concurrent unblock by the other user checks `blocks`.
pub(crate) fn block_writes(user: Id, other: Id) -> [Write<'static>; 6] {
    [
        Write::link(user, "blocks", other),
        Write::link(user, "apart", other),
        Write::Unlink(user, "follows", other),
        Write::Unlink(other, "follows", user),
        Write::Unlink(user, REQUESTED, other),
        Write::Unlink(other, REQUESTED, user),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handle_validation_checks_length_charset_and_reserved_names() {
        for valid in ["ada", "a1", "grace_hopper_1906"] {
            assert_eq!(check_handle(valid), Ok(()), "{valid}");
        }
        let long = "a".repeat(31);
        for invalid in ["", "a", "1a", "Ada", "a-b", "ä1", "a b", "_a", &long] {
            assert!(matches!(check_handle(invalid), Err(FeedError::Invalid(_))), "{invalid}");
        }
        assert!(matches!(check_handle("me"), Err(FeedError::HandleTaken(_))));
    }

    #[test]
    fn text_validation_rejects_blank_long_and_control_characters() {
        let check = |text: &str| check_text("text", text, 5);
        assert_eq!((check("ä\n\tbc"), check("12345")), (Ok(()), Ok(())));
        for invalid in ["", " \n ", "123456", "a\0", "a\u{1b}[2J"] {
            assert!(check(invalid).is_err(), "{invalid:?}");
        }
    }
}
