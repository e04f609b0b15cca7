//! What a system tells this crate about its users.

use async_trait::async_trait;
use seawall_net::problem::Problem;
use seawall_store::Batch;

use crate::Statements;

/// A user's id, as in the system's tables. Always positive.
pub type UserId = i64;

/// A system's constants.
#[derive(Debug)]
pub struct System {
    /// Its name on the command line.
    pub name: &'static str,
    /// Its name in the pages' header.
    pub title: &'static str,
    /// The path at which a user arrives after logging in.
    pub home: &'static str,
    /// The cookie that holds the token.
    pub cookie: &'static str,
    /// What it calls a user's unique name.
    pub name_label: &'static str,
    /// The rules for that name.
    pub name_hint: &'static str,
    /// Whether users meet in groups that have their own invites. Set-up then creates the first group. Otherwise users
    /// create invite links on their account page.
    pub has_groups: bool,
    /// From [`statements!`](crate::statements).
    pub statements: &'static Statements,
}

/// The fields of a sign-up, not yet validated.
#[derive(Debug)]
pub struct NewUser<'a> {
    pub name: &'a str,
    pub display_name: Option<&'a str>,
    /// The name of a group to create for the user.
    pub group: Option<&'a str>,
    /// A secret idempotency key: a repeat must return the same user with a valid token.
    pub key: [u8; 32],
}

/// The tokens that a batch deletes, by their SHA-256.
#[derive(Debug, Clone, Copy)]
pub enum Revoked {
    One([u8; 32]),
    AllExcept([u8; 32]),
}

/// A valid invite to a group.
#[derive(Debug, Clone)]
pub struct GroupInvite {
    pub group: String,
    pub inviter: String,
}

/// A system's users. Lookups must read the store and not a cache. The message of an error is shown to the user.
#[async_trait]
pub trait Directory: Send + Sync {
    /// The shard-key hash of a user's rows.
    fn hk(&self, user: UserId) -> i64;

    /// Generates a token, without storing it.
    fn new_token(&self, user: UserId) -> Result<String, Problem>;

    /// The same text for all spellings of a name.
    fn normalize(&self, name: &str) -> String;

    /// The user with this normalised name.
    async fn find(&self, name: &str) -> Result<Option<UserId>, Problem>;

    /// A user's unique name, unless the account is deleted.
    async fn name(&self, user: UserId) -> Result<Option<String>, Problem>;

    /// The user of a valid token.
    async fn authenticate(&self, token: &str) -> Result<Option<UserId>, Problem>;

    /// Creates a user with one token.
    async fn create(&self, new: &NewUser<'_>) -> Result<(UserId, String), Problem>;

    /// Deletes a new user whose invite someone else has used first.
    async fn discard(&self, user: UserId) -> Result<(), Problem>;

    /// Commits a batch that deletes tokens, and ends their connections in all processes. False after a conflict.
    async fn revoke(&self, user: UserId, batch: Batch, revoked: Revoked) -> Result<bool, Problem>;

    /// The path and the title of each of the system's pages that the account page links to.
    fn pages(&self) -> &'static [(&'static str, &'static str)] {
        &[]
    }

    /// Whether the user may, right now, reset the passwords of others.
    async fn is_administrator(&self, _user: UserId) -> Result<bool, Problem> {
        Ok(false)
    }

    /// Runs after a login.
    async fn logged_in(&self, _user: UserId) {}

    /// Runs after the sign-up of the first account. `is_open` says that any visitor could have created it.
    async fn set_up(&self, _user: UserId, _is_open: bool) {}

    /// Runs after a sign-up with the invite link of another user.
    async fn invited(&self, _user: UserId, _inviter: UserId) {}

    async fn group_invite(&self, _code: &str) -> Result<Option<GroupInvite>, Problem> {
        Ok(None)
    }

    /// Adds a user to an invite's group and returns the group's path. `None` if the invite is no longer valid.
    async fn join_group(&self, _user: UserId, _code: &str) -> Result<Option<String>, Problem> {
        Ok(None)
    }
}
