//! A model of who may do and see what. Users, posts and comments are known by their index.

use std::collections::{BTreeMap, BTreeSet};

use super::OPERATOR;
use super::rules::{Act, Rule, Who};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Active,
    Deactivated,
    Deleted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Password {
    Unset,
    SetWithToken,
    SetWithLink,
}

pub(super) struct User {
    pub(super) state: State,
    pub(super) password: Password,
    /// The one that the user sends, valid or not.
    pub(super) token: String,
    pub(super) was_revoked: bool,
    pub(super) is_locked: bool,
    pub(super) is_moderator: bool,
}

/// A token, or the path of an invite or reset link.
#[derive(Debug)]
pub(super) struct Secret {
    pub(super) text: String,
    pub(super) owner: usize,
    pub(super) is_valid: bool,
}

/// A post, or a comment on `parent`.
pub(super) struct Text {
    pub(super) id: String,
    pub(super) author: usize,
    pub(super) parent: Option<usize>,
    pub(super) is_deleted: bool,
}

/// What a request names.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    /// `None` is a handle that no one has.
    pub(super) user: Option<usize>,
    pub(super) post: usize,
    /// One of the post's comments.
    pub(super) comment: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Invalid,
    Unauthenticated,
    Forbidden,
    NotFound,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) users: Vec<User>,
    pub(super) secrets: Vec<Secret>,
    pub(super) texts: Vec<Text>,
    /// The blocker and the blocked.
    pub(super) blocks: BTreeSet<(usize, usize)>,
    /// The sharer and the post.
    pub(super) shares: BTreeSet<(usize, usize)>,
    /// By the follower and the followed: whether that is approved, and not only requested.
    pub(super) follows: BTreeMap<(usize, usize), bool>,
    pub(super) suspended: Option<usize>,
    /// The posts and comments that were ever reported.
    pub(super) reported: BTreeSet<usize>,
}

impl Model {
    pub(super) fn user_of(&self, token: &str) -> Option<usize> {
        self.secrets.iter().find(|secret| secret.is_valid && secret.text == token).map(|secret| secret.owner)
    }

    pub(super) fn grant(&mut self, owner: usize, text: String) {
        self.secrets.push(Secret { text, owner, is_valid: true });
    }

    pub(super) fn revoke(&mut self, user: usize, keeps_reset_link: bool) {
        self.users[user].was_revoked = true;
        for secret in self.secrets.iter_mut().filter(|secret| secret.owner == user) {
            secret.is_valid &= keeps_reset_link && secret.text.starts_with("/reset/");
        }
    }

    pub(super) fn are_apart(&self, viewer: Option<usize>, other: usize) -> bool {
        viewer.is_some_and(|viewer| {
            self.blocks.contains(&(viewer, other)) || self.blocks.contains(&(other, viewer))
        })
    }

    fn is_in_audience(&self, viewer: Option<usize>, user: usize) -> bool {
        let is_approved = |viewer| viewer == user || self.follows.get(&(viewer, user)) == Some(&true);
        !self.users[user].is_locked || viewer.is_some_and(is_approved)
    }

    fn is_moderator(&self, viewer: Option<usize>) -> bool {
        viewer.is_some_and(|viewer| self.users[viewer].is_moderator)
    }

    pub(super) fn can_read(&self, viewer: Option<usize>, text: usize) -> bool {
        self.is_visible(viewer, text, false)
    }

    /// A moderator who opens a post or a profile reads across blocks.
    pub(super) fn can_read_by(&self, act: Act, viewer: Option<usize>, text: usize) -> bool {
        let opens = matches!(act, Act::OnPost | Act::Comments | Act::Timeline);
        self.is_visible(viewer, text, opens && self.is_moderator(viewer))
    }

    fn is_visible(&self, viewer: Option<usize>, text: usize, ignores_blocks: bool) -> bool {
        let Text { author, parent, is_deleted, .. } = self.texts[text];
        let owns_parent = parent.is_some_and(|post| viewer == Some(self.texts[post].author));
        !is_deleted
            && self.users[author].state != State::Deleted
            && self.suspended != Some(author)
            && parent.map_or(self.is_in_audience(viewer, author), |post| {
                self.is_visible(viewer, post, ignores_blocks)
            })
            && (ignores_blocks || owns_parent || !self.are_apart(viewer, author))
    }

    /// The readable comments of a post, or without one the readable posts.
    pub(super) fn readable(&self, viewer: Option<usize>, parent: Option<usize>) -> Vec<usize> {
        let ignores_blocks = parent.is_some() && self.is_moderator(viewer);
        (0..self.texts.len())
            .filter(|text| {
                self.texts[*text].parent == parent && self.is_visible(viewer, *text, ignores_blocks)
            })
            .collect()
    }

    /// The posts that a user has written or spreads.
    pub(super) fn timeline(&self, viewer: Option<usize>, user: usize) -> Vec<usize> {
        if self.are_apart(viewer, user) || !self.is_in_audience(viewer, user) || self.suspended == Some(user)
        {
            return Vec::new();
        }

        let mut posts = self.readable(viewer, None);
        posts.retain(|&post| self.texts[post].author == user || self.shares.contains(&(user, post)));
        posts.retain(|&post| !self.are_apart(Some(user), self.texts[post].author));
        posts
    }

    /// The timeline that a profile shows.
    pub(super) fn profile(&self, viewer: Option<usize>, user: usize) -> Vec<usize> {
        let is_anonymous = self.is_moderator(viewer) && self.are_apart(viewer, user);
        self.timeline(viewer.filter(|_| !is_anonymous), user)
    }

    /// The outcomes that a request may have.
    pub(super) fn expect(&self, token: &str, rule: Rule, target: Target) -> &'static [Outcome] {
        use Outcome::{Done, Forbidden, Invalid, NotFound, Unauthenticated};

        let caller = self.user_of(token);
        match rule.who {
            Who::Reader if caller.is_none() && !token.is_empty() => return &[Unauthenticated],
            Who::User | Who::Moderator if caller.is_none() => return &[Unauthenticated],
            Who::Moderator if !self.users[caller.unwrap()].is_moderator => return &[Forbidden],
            _ if caller.is_some() && caller == self.suspended => return &[Forbidden],
            Who::Operator if token != OPERATOR => return &[Unauthenticated, Forbidden],
            Who::Peer => return &[Unauthenticated],
            _ => {}
        }

        let is_readable = self.can_read_by(rule.act, caller, target.post);
        let is_author = caller == Some(self.texts[target.post].author);
        let names_user = rule.route.contains("{who}") || rule.route.contains("{user}");
        match rule.act {
            Act::Incomplete => &[Done, Invalid, NotFound],
            _ if names_user && target.user.is_none() => &[NotFound],
            Act::EditUser | Act::DeleteUser if target.user != caller => &[Forbidden],
            Act::Follow if self.are_apart(caller, target.user.unwrap()) => &[Forbidden],
            Act::OnPost
            | Act::Explain
            | Act::React
            | Act::Hide
            | Act::ReportPost
            | Act::EditPost
            | Act::Share
            | Act::Comments
            | Act::Comment
                if !is_readable =>
            {
                &[NotFound]
            }
            Act::Share if self.users[self.texts[target.post].author].is_locked => &[Forbidden],
            Act::ApproveFollower if !self.follows.contains_key(&(target.user.unwrap(), caller.unwrap())) => {
                &[NotFound]
            }
            Act::ReportPost if is_author => &[Invalid],
            Act::ReportComment => match target.comment.filter(|comment| self.can_read(caller, *comment)) {
                Some(comment) if caller == Some(self.texts[comment].author) => &[Invalid],
                Some(_) => &[Done],
                None => &[NotFound],
            },
            // A deleted post may still have reports to close.
            Act::RemovePost if !self.can_read(Some(self.texts[target.post].author), target.post) => {
                &[Done, NotFound]
            }
            Act::RemoveComment if target.comment.is_none() => &[NotFound],
            Act::Suspend if caller.is_some() && self.users[target.user.unwrap()].is_moderator => &[Forbidden],
            Act::Explain => &[Done, NotFound],
            // Deleting what is not there succeeds.
            Act::EditPost | Act::DeletePost if is_readable && !is_author => &[Forbidden],
            Act::DeleteComment => match target.comment {
                Some(comment) if !is_author && caller != Some(self.texts[comment].author) => {
                    if self.can_read(caller, comment) { &[Forbidden] } else { &[NotFound] }
                }
                _ => &[Done],
            },
            _ => &[Done],
        }
    }
}
