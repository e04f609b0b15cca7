//! Decides who may sign up, and creates their accounts.
//!
//! The user and the invite are on different shards. The user is created first, so that a taken name does not use up
//! the invite, and is deleted again if someone else used it meanwhile.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_net::problem::Problem;
use seawall_store::{Op, Sql, hk};
use tokio::sync::oneshot;

use crate::attempts::Limit;
use crate::identities::LoginMethod;
use crate::logins::{Caller, Purpose, credentials_changed};
use crate::{Accounts, GroupInvite, Link, NewUser, SignUp, UserId, internal, random_code, sha256};

const LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// Values of the column `inviter` that are not users.
const OPERATOR: UserId = 0;
const SET_UP: UserId = -1;

const PRUNE: Sql =
    Sql { name: "delete expired invite links", text: "DELETE FROM account_invites WHERE expires_at <= $1" };
const INSERT: Sql = Sql {
    name: "insert an invite link",
    text: "INSERT INTO account_invites (hk, hash, inviter, used_by, expires_at) VALUES ($1, $2, $3, 0, $4)",
};
const FIND: Sql = Sql {
    name: "an invite link",
    text: "SELECT inviter FROM account_invites WHERE hk = $1 AND hash = $2 AND used_by = 0 AND expires_at > $3",
};
const USE: Sql = Sql {
    name: "use an invite link",
    text: "UPDATE account_invites SET used_by = $3 WHERE hk = $1 AND hash = $2 AND (used_by = 0 OR used_by = $3)",
};

/// Why a visitor may sign up.
#[derive(Debug, Clone)]
pub(crate) enum Invite {
    /// This is the first account.
    SetUp,
    /// Sign-up is open, or the link is the operator's.
    Plain,
    FromUser {
        user: UserId,
        name: String,
    },
    Group(GroupInvite),
}

impl Accounts {
    /// Creates a link with which one person signs up, whatever [`SignUp`] says.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn invite_link(&self) -> Result<Link, Problem> {
        self.create_invite(OPERATOR).await
    }

    /// The path that the operator should open. If the first account cannot be created from this machine without a
    /// code, it is a link that works until there is an account.
    pub async fn start_path(&self) -> String {
        let is_local = self.listen.ip().is_loopback() && self.host.node().tokens.is_empty();
        if is_local || self.sign_up == SignUp::Open || self.has_users().await != Ok(false) {
            return "/".to_owned();
        }
        self.create_invite(SET_UP).await.map_or_else(|_| "/".to_owned(), |link| link.path)
    }

    pub(crate) async fn create_invite(&self, inviter: UserId) -> Result<Link, Problem> {
        let code = random_code()?;
        let (hash, hk) = placement(&code);
        let insert =
            Op::any(&INSERT, vec![hk.into(), hash.into(), inviter.into(), self.time(LIFETIME).into()]);
        self.store.write(hk, vec![Op::any(&PRUNE, vec![self.time(Duration::ZERO).into()]), insert]).await?;
        Ok(Link { path: format!("/invite/{code}"), lifetime: LIFETIME })
    }

    pub(crate) async fn has_users(&self) -> Result<bool, Problem> {
        if !self.has_users.load(Ordering::Relaxed)
            && self.store.exists(&self.system.statements.any_user).await?
        {
            self.has_users.store(true, Ordering::Relaxed);
        }
        Ok(self.has_users.load(Ordering::Relaxed))
    }

    /// What a visitor without a code may do. `is_operator` says whether they are on the server's own machine, and
    /// `is_admitted` whether single sign-on gives them an account, though never the first.
    pub(crate) async fn invite_without_code(
        &self,
        is_operator: bool,
        is_admitted: bool,
    ) -> Result<Option<Invite>, Problem> {
        let is_open = self.sign_up == SignUp::Open;
        if (is_open || is_operator) && !self.has_users().await? {
            return Ok(Some(Invite::SetUp));
        }
        let may_join = is_open || is_admitted && self.has_users().await?;
        Ok(may_join.then_some(Invite::Plain))
    }

    /// The valid invite with this code.
    pub(crate) async fn find_invite(&self, code: &str) -> Result<Option<Invite>, Problem> {
        let (hash, hk) = placement(code);
        let found = self.store.read(&FIND, hk, vec![hash.into(), self.time(Duration::ZERO).into()]).await?;
        Ok(match found.first().map(|row| row.int(0)).transpose().map_err(internal)? {
            None => self.directory.group_invite(code).await?.map(Invite::Group),
            Some(SET_UP | OPERATOR) if !self.has_users().await? => Some(Invite::SetUp),
            Some(SET_UP) => None,
            Some(OPERATOR) => Some(Invite::Plain),
            Some(_) if self.sign_up == SignUp::Closed => None,
            Some(user) => self.directory.name(user).await?.map(|name| Invite::FromUser { user, name }),
        })
    }

    /// Creates an account, and returns its login and the path at which it starts. `None` if the invite is used up.
    pub(crate) async fn sign_up(
        self: &Arc<Self>,
        new: &NewUser<'_>,
        method: LoginMethod<'_>,
        (invite, code): (&Invite, Option<&str>),
        client: Option<u64>,
    ) -> Result<Option<(Caller, String)>, Problem> {
        // A whole office may arrive at once, and an identity gets only one account.
        let limit = if matches!(method, LoginMethod::Identity(_)) { Limit::Logins } else { Limit::SignUps };
        self.count_attempt(&self.address_counter(limit, client).await?).await?;
        let hash = self.stored_form(method, new.name, None).await?;
        let (user, token) = self.directory.create(new).await?;
        let (accounts, invite, code) = (Arc::clone(self), invite.clone(), code.map(str::to_owned));
        let (sender, admitted) = oneshot::channel();
        // The task outlives a cancelled request, which could otherwise keep the account and leave the invite unused.
        self.host.tasks.connection("sign-up", async move {
            drop(sender.send(accounts.admit(Caller { user, token }, hash, &invite, code.as_deref()).await));
        });
        admitted.await.map_err(internal)?
    }

    /// Sets a new user's password and uses the invite. Deletes the user if that is used up.
    async fn admit(
        &self,
        caller: Caller,
        hash: String,
        invite: &Invite,
        code: Option<&str>,
    ) -> Result<Option<(Caller, String)>, Problem> {
        let user = caller.user;
        let record = self.record_token(user, &caller.token, Purpose::Login);
        let ops = vec![self.require_token(&caller), self.first_password(user, hash), record];
        if !self.store.write(self.directory.hk(user), ops).await? {
            return Err(credentials_changed());
        }
        let home = self.system.home.to_owned();
        let path = match (invite, code) {
            (_, None) => Some(home),
            (Invite::Group(_), Some(code)) => match self.directory.join_group(user, code).await {
                // The group is full.
                Err(problem) if problem.status.is_client_error() => None,
                result => result?,
            },
            (_, Some(code)) => self.use_invite(code, user).await?.then_some(home),
        };
        match (&path, invite) {
            (None, _) => self.directory.discard(user).await?,
            (_, Invite::FromUser { user: inviter, .. }) => self.directory.invited(user, *inviter).await,
            (_, Invite::SetUp) => self.directory.set_up(user, self.sign_up == SignUp::Open).await,
            _ => {}
        }
        Ok(path.map(|path| (caller, path)))
    }

    async fn use_invite(&self, code: &str, user: UserId) -> Result<bool, Problem> {
        let (hash, hk) = placement(code);
        self.store.write(hk, vec![Op::one(&USE, vec![hk.into(), hash.into(), user.into()])]).await
    }
}

/// A code's stored form, and its shard-key hash.
fn placement(code: &str) -> ([u8; 32], i64) {
    let hash = sha256(code);
    (hash, hk(&hash))
}
