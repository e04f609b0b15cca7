//! Who there is, and who follows or blocks whom.

use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;

use super::{After, Service, begun};
use crate::graph::{Key, Object, number, objects};
use crate::id::Id;
use crate::model::{Author, Relation, Timeline, User};
use crate::refusal::Refusal;
use crate::storage::{Claimed, Deed, Job, Priority, make_token};

/// Characters of a handle.
pub const HANDLE_LEN: std::ops::RangeInclusive<usize> = 2..=30;
/// Characters of a name.
pub const NAME_MAX: usize = 100;
/// Characters somebody may say of themselves.
const ABOUT_MAX: usize = 2_000;
/// Characters of a key under which somebody signs up, at least: sent again it gives another token.
const SECRET_MIN: usize = 22;
/// Handles that stand for something else in addresses.
const RESERVED: &[&str] =
    &["me", "admin", "api", "login", "logout", "signup", "assets", "post", "events", "notices"];

/// Somebody new.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedUp {
    /// Who.
    pub user: Author,
    /// What to show with every call. Kept by nobody but them.
    pub token: String,
    /// An earlier request with the same key had made them; its token is good, too.
    pub again: bool,
}

/// Whether a handle can be one.
///
/// # Errors
/// What it may be.
pub fn check_handle(handle: &str) -> Result<(), Refusal> {
    let is_plain = handle.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        && handle.starts_with(|c: char| c.is_ascii_lowercase());
    if !is_plain || !HANDLE_LEN.contains(&handle.len()) {
        let words = "handle: use 2 to 30 of a-z, 0-9 and _, beginning with a letter";
        return Err(Refusal::Invalid(words.to_owned()));
    }
    if RESERVED.contains(&handle) { Err(Refusal::HandleTaken(handle.to_owned())) } else { Ok(()) }
}

/// Text as people may write it: something, not too long, and nothing that only programs see.
pub(super) fn check_text(what: &str, text: &str, max: usize) -> Result<(), Refusal> {
    if text.trim().is_empty() {
        return Err(Refusal::Invalid(format!("{what}: write something")));
    }
    if text.chars().count() > max {
        return Err(Refusal::Invalid(format!("{what}: use at most {max} characters")));
    }
    if text.chars().any(|c| c.is_control() && c != '\n' && c != '\t') {
        return Err(Refusal::Invalid(format!("{what}: no control characters but new lines and tabs")));
    }
    Ok(())
}

impl Service {
    /// Makes a user, with a token.
    ///
    /// # Errors
    /// [`Refusal::HandleTaken`], [`Refusal::Invalid`], or it cannot be written.
    pub async fn sign_up(
        &self,
        handle: &str,
        name: &str,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<SignedUp, Refusal> {
        check_handle(handle)?;
        check_text("name", name, NAME_MAX)?;
        if self.parts.ladder.effects().read_only {
            return Err(Refusal::ReadOnly { retry: super::LEVEL_RETRY });
        }
        if key.is_some_and(|key| key.len() < SECRET_MIN) {
            let words = "Idempotency-Key: whoever knows it can get a token of this user; use 22 random characters or more";
            return Err(Refusal::Invalid(words.to_owned()));
        }
        let key = self.key(None, "sign-up", key);
        let storage = &self.parts.storage;
        let before = storage.account(handle).await?;
        if before.is_some_and(|account| account.made_by != key.bytes()) {
            return Err(Refusal::HandleTaken(handle.to_owned()));
        }
        let fields = [("name", Some(name)), ("handle", Some(handle))];
        let id = self.parts.graph.add("user", None, &fields, key, deadline).await?;
        let token = self.new_token(id, false, deadline).await?;
        match storage.claim(handle, id, key, deadline).await? {
            Claimed::Now => {
                let user = Author { id, handle: handle.to_owned(), name: name.to_owned() };
                Ok(SignedUp { user, token, again: before.is_some() })
            }
            // Somebody was faster. What was made is of no use to anybody.
            Claimed::Before(_) => {
                drop(self.parts.graph.delete(id, deadline).await);
                Err(Refusal::HandleTaken(handle.to_owned()))
            }
        }
    }

    /// Another token for a user. With `alone`, all earlier ones end.
    ///
    /// # Errors
    /// It cannot be written.
    pub async fn new_token(&self, user: Id, alone: bool, deadline: Deadline) -> Result<String, Refusal> {
        let secret = seawall_net::random::bytes::<24>().map_err(|e| Refusal::Broken(e.to_string()))?;
        let token = make_token(user, &secret);
        self.parts.storage.token_add(user, &token, alone, deadline).await?;
        if alone {
            self.round.fetch_add(1, std::sync::atomic::Ordering::AcqRel);
        }
        Ok(token)
    }

    /// The user of a handle or an id; `me` is the caller.
    ///
    /// # Errors
    /// [`Refusal::NoUser`].
    pub async fn who(&self, name: &str, caller: Option<Id>) -> Result<Id, Refusal> {
        if name == "me" {
            return caller.ok_or(Refusal::Nobody);
        }
        if let Ok(id) = name.parse() {
            return Ok(id);
        }
        let handle = name.strip_prefix('@').unwrap_or(name);
        check_handle(handle).map_err(|_| Refusal::NoUser)?;
        Ok(self.parts.storage.account(handle).await?.ok_or(Refusal::NoUser)?.id)
    }

    /// Somebody's profile, as `caller` sees it.
    ///
    /// # Errors
    /// [`Refusal::NoUser`], or the graph cannot be asked.
    pub async fn user(&self, id: Id, caller: Option<Id>, deadline: Deadline) -> Result<User, Refusal> {
        let other = caller.filter(|caller| *caller != id);
        let mut ask = Pipeline::new();
        ask.command(2).word("OBJ.MGET").number(id.get());
        for list in ["followed_by", "follows", "authored"] {
            ask.command(3).word("ASSOC.COUNT").number(id.get()).word(list);
        }
        if let Some(caller) = other {
            for (from, list, to) in [(caller, "follows", id), (id, "follows", caller), (caller, "blocks", id)]
            {
                ask.command(4).word("ASSOC.GET").number(from.get()).word(list).number(to.get());
            }
        }
        let answered = self.parts.graph.read(&ask, deadline).await?;
        let answers = &mut answered.values();
        let Some(Some(Object::Person(person))) = objects(answers)?.pop() else { return Err(Refusal::NoUser) };
        let mut count = || number(answers).map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let (followers, follows, posts) = (count()?, count()?, count()?);
        let mut is = || Ok::<bool, Refusal>(!crate::graph::tallies(answers)?.is_empty());
        let you = match other {
            Some(_) => Some(Relation { follow: is()?, followed: is()?, block: is()? }),
            None => None,
        };
        let author = Author { id, handle: person.handle, name: person.name };
        Ok(User { author, about: person.about, followers, follows, posts, you })
    }

    /// Changes what somebody says of themselves.
    ///
    /// # Errors
    /// [`Refusal::Invalid`], or it cannot be written.
    pub async fn describe(
        &self,
        user: Id,
        name: Option<&str>,
        about: Option<&str>,
        deadline: Deadline,
    ) -> Result<(), Refusal> {
        self.may_write(user)?;
        let mut fields = Vec::new();
        if let Some(name) = name {
            check_text("name", name, NAME_MAX)?;
            fields.push(("name", Some(name)));
        }
        if let Some(about) = about {
            if !about.is_empty() {
                check_text("about", about, ABOUT_MAX)?;
            }
            fields.push(("about", Some(about).filter(|about| !about.is_empty())));
        }
        if fields.is_empty() {
            return Err(Refusal::Invalid("name or about: send one of them".to_owned()));
        }
        let is_there = self.parts.graph.update(user, &fields, deadline).await?;
        if is_there { Ok(()) } else { Err(Refusal::NoUser) }
    }

    /// Follows somebody. Done twice, it is done once.
    ///
    /// # Errors
    /// [`Refusal::Apart`], [`Refusal::NoUser`], [`Refusal::TooMany`], or it cannot be written.
    pub async fn follow(
        &self,
        user: Id,
        other: Id,
        key: Option<&[u8]>,
        deadline: Deadline,
    ) -> Result<(), Refusal> {
        if user == other {
            return Err(Refusal::Invalid(
                "nobody can follow themselves; your own posts are in your feed".to_owned(),
            ));
        }
        self.may_write(user)?;
        self.within(&self.follows, user)?;
        self.together(user, other, deadline).await?;
        let key = self.key(Some(user), "follow", key);
        let is_new = self.parts.graph.link(user, "follows", other, &[], key, deadline).await?;
        // Their posts are to be there when the reader looks next.
        self.parts.homes.forget(user);
        if is_new { begun(self.tell(user, other, Deed::Followed, key, deadline).await) } else { Ok(()) }
    }

    /// Follows somebody no more.
    ///
    /// # Errors
    /// It cannot be written.
    pub async fn unfollow(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), Refusal> {
        self.may_write(user)?;
        self.parts.graph.unlink(user, "follows", other, deadline).await?;
        self.parts.homes.forget(user);
        Ok(())
    }

    /// Neither sees the other from now on, and neither follows the other.
    ///
    /// # Errors
    /// It cannot be written.
    pub async fn block(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), Refusal> {
        if user == other {
            return Err(Refusal::Invalid("nobody can block themselves".to_owned()));
        }
        self.may_write(user)?;
        self.within(&self.follows, user)?;
        let graph = &self.parts.graph;
        if self.authors(&[other], deadline).await?.pop().flatten().is_none() {
            return Err(Refusal::NoUser);
        }
        // Who wants it stands there before what follows from it: whoever lifts their own block looks here.
        graph.link(user, "blocks", other, &[], self.key(None, "", None), deadline).await?;
        begun(graph.link(user, "apart", other, &[], self.key(None, "", None), deadline).await)?;
        begun(graph.unlink(user, "follows", other, deadline).await)?;
        begun(graph.unlink(other, "follows", user, deadline).await)?;
        self.parts.homes.drop_author(user, other);
        self.parts.homes.drop_author(other, user);
        Ok(())
    }

    /// Lifts one's own block. The two stay apart while the other blocks, too.
    ///
    /// # Errors
    /// It cannot be written.
    pub async fn unblock(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), Refusal> {
        self.may_write(user)?;
        let was_blocking = self.parts.graph.unlink(user, "blocks", other, deadline).await?;
        let reunited = begun(self.reunite(user, other, deadline).await);
        if was_blocking {
            // Both cached feeds lack the other's posts, and may hold shares from before the block.
            self.parts.homes.forget(user);
            self.parts.homes.forget(other);
        }
        reunited
    }

    /// Lets the two see each other again, unless `other` blocks `user`.
    async fn reunite(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), Refusal> {
        let graph = &self.parts.graph;
        if !self.blocks(other, user, deadline).await? {
            graph.unlink(user, "apart", other, deadline).await?;
            // The other may have blocked in between, and found the two apart still.
            if self.blocks(other, user, deadline).await? {
                graph.link(user, "apart", other, &[], self.key(None, "", None), deadline).await?;
            }
        }
        Ok(())
    }

    async fn blocks(&self, user: Id, other: Id, deadline: Deadline) -> Result<bool, Refusal> {
        self.is_linked(user, "blocks", other, deadline).await
    }

    pub(super) async fn is_linked(
        &self,
        from: Id,
        list: &str,
        to: Id,
        deadline: Deadline,
    ) -> Result<bool, Refusal> {
        let mut ask = Pipeline::new();
        ask.command(4).word("ASSOC.GET").number(from.get()).word(list).number(to.get());
        let answered = self.parts.graph.read(&ask, deadline).await?;
        Ok(!crate::graph::tallies(&mut answered.values())?.is_empty())
    }

    /// Whether the other is there and neither blocks the other.
    pub(super) async fn together(&self, user: Id, other: Id, deadline: Deadline) -> Result<(), Refusal> {
        if user == other {
            return Ok(());
        }
        if self.is_linked(user, "apart", other, deadline).await? {
            return Err(Refusal::Apart);
        }
        self.authors(&[other], deadline).await?.pop().flatten().map(|_| ()).ok_or(Refusal::NoUser)
    }

    /// What follows from something somebody did towards somebody.
    pub(super) async fn tell(
        &self,
        from: Id,
        to: Id,
        what: Deed,
        key: Key,
        deadline: Deadline,
    ) -> Result<(), Refusal> {
        if from == to {
            return Ok(());
        }
        let job = Job::Tell { from, to, what, at: self.now() };
        Ok(self.parts.storage.jobs_add(&[(Priority::Online, job)], Some(key), deadline).await?)
    }

    /// Those who follow somebody, or whom they follow, newest first.
    ///
    /// # Errors
    /// The graph cannot be asked.
    pub async fn people(
        &self,
        of: Id,
        are_followers: bool,
        after: After,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Author>, Refusal> {
        let list = if are_followers { "followed_by" } else { "follows" };
        let (part, next) = self.list(of, &[list], after, limit, deadline).await?;
        let ids: Vec<Id> = part.iter().map(|(_, edge)| edge.to).collect();
        let items = self.authors(&ids, deadline).await?.into_iter().flatten().collect();
        Ok(Timeline { items, next: next.map(After::text) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_is_short_plain_and_never_a_number() {
        for good in ["ada", "a1", "grace_hopper_1906"] {
            assert_eq!(check_handle(good), Ok(()), "{good}");
        }
        let long = "a".repeat(31);
        for odd in ["", "a", "1a", "Ada", "a-b", "ä1", "a b", "_a", &long] {
            assert!(matches!(check_handle(odd), Err(Refusal::Invalid(_))), "{odd}");
        }
        assert!(matches!(check_handle("me"), Err(Refusal::HandleTaken(_))));
    }

    #[test]
    fn text_is_something_bounded_and_visible() {
        let says = |text: &str| check_text("text", text, 5);
        assert_eq!((says("ä\n\tbc"), says("12345")), (Ok(()), Ok(())));
        for odd in ["", " \n ", "123456", "a\0", "a\u{1b}[2J"] {
            assert!(says(odd).is_err(), "{odd:?}");
        }
    }
}
