//! Accounts that log in by single sign-on.
//!
//! Such an account has no password: its identity is stored in place of the hash, and so is restored and erased like one.
//! What revokes a password only locks an identity, with a leading `!` as in `/etc/shadow`. If it were deleted, its
//! holder could sign up again.
//!
//! An identity is found by an index on every shard. If a person creates two accounts at the same instant, the one with
//! the lower id is theirs.

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_oidc::Person;
use seawall_store::{Op, Sql};

use crate::logins::{Caller, Purpose};
use crate::passwords::REQUIRE;
use crate::storage::{RECORDS_DELETE, UserRows};
use crate::{Accounts, UserId, internal};

/// No Argon2 hash starts with it.
const PREFIX: &str = "$oidc$";

const CONNECT: Sql = Sql {
    name: "replace a password with an identity",
    text: "UPDATE account_passwords SET hash = $3, reset_hash = NULL, reset_expires_at = NULL
           WHERE hk = $1 AND user_id = $2 AND hash = $4",
};
const FIND: Sql = Sql {
    name: "the account of an identity",
    text: "SELECT user_id FROM account_passwords WHERE hash IN ($1, $2)",
};
const LOCK: Sql = Sql {
    name: "lock an identity",
    text: "UPDATE account_passwords SET hash = '!' || ltrim(hash, '!'), reset_hash = NULL, reset_expires_at = NULL
           WHERE hk = $1 AND user_id = $2",
};
const DELETE_PASSWORD: Sql = Sql {
    name: "delete a password that is no identity",
    text: "DELETE FROM account_passwords WHERE hk = $1 AND user_id = $2 AND ltrim(hash, '!') NOT LIKE $3",
};

/// A migration for the system's schema.
pub const IDENTITY_SCHEMA: &str = "CREATE INDEX account_passwords_hash ON account_passwords (hash);";

/// Ends a user's password or identity, reset link and token records. `hk` is the user's shard-key hash.
#[must_use]
pub fn revoke_rows(hk: i64, user: UserId) -> [Op; 3] {
    let rows = UserRows { hk, user };
    [
        rows.any(&DELETE_PASSWORD, [format!("{PREFIX}%").into()]),
        rows.any(&LOCK, []),
        rows.any(&RECORDS_DELETE, []),
    ]
}

/// What a user will log in with. Not `Debug`.
#[derive(Clone, Copy)]
pub(crate) enum LoginMethod<'a> {
    Password(&'a str),
    Identity(&'a Person),
}

impl<'a> LoginMethod<'a> {
    pub(crate) fn as_str(self) -> &'a str {
        match self {
            LoginMethod::Password(password) => password,
            LoginMethod::Identity(person) => &person.id,
        }
    }
}

pub(crate) fn is_identity(hash: &str) -> bool {
    hash.trim_start_matches('!').starts_with(PREFIX)
}

pub(crate) fn is_locked(hash: &str) -> bool {
    hash.starts_with('!')
}

fn stored(person: &Person) -> String {
    format!("{PREFIX}{}", person.id)
}

fn locked_out() -> Problem {
    let message =
        "your account is deactivated or suspended, or needs a reset link; ask the server's operator";
    Problem::new(StatusCode::FORBIDDEN, "deactivated", message)
}

impl Accounts {
    /// False if people may sign up and log in only by single sign-on.
    #[must_use]
    pub fn has_passwords(&self) -> bool {
        self.sso.as_ref().is_none_or(|sso| sso.config().passwords)
    }

    pub(crate) fn require_passwords(&self) -> Result<(), Problem> {
        if self.has_passwords() {
            return Ok(());
        }
        Err(Problem::new(
            StatusCode::FORBIDDEN,
            "sso_required",
            "this server has no passwords; use single sign-on",
        ))
    }

    /// Validates a method for the user `name`, and returns its stored form. `user` is `None` for a new account.
    pub(crate) async fn stored_form(
        &self,
        method: LoginMethod<'_>,
        name: &str,
        user: Option<UserId>,
    ) -> Result<String, Problem> {
        let person = match method {
            LoginMethod::Password(password) => return self.hash_new(password, name).await,
            LoginMethod::Identity(person) => person,
        };

        let Some(holder) = self.account_of(person).await?.filter(|holder| Some(*holder) != user) else {
            return Ok(stored(person));
        };

        let other = self.directory.name(holder).await?.ok_or_else(locked_out)?;
        let message = format!(
            "the account {other} already logs in as {}; to connect this one instead, have {other} deleted first",
            person.label
        );
        Err(Problem::new(StatusCode::CONFLICT, "identity_taken", message))
    }

    /// `None` if the person has no account.
    pub(crate) async fn log_in_as(&self, person: &Person) -> Result<Option<Caller>, Problem> {
        let Some(user) = self.account_of(person).await? else { return Ok(None) };
        // A restore can bring back a deactivation and keep the later, unlocked identity.
        let is_active = self.directory.name(user).await?.is_some();
        if !is_active || self.password_hash(user).await?.as_deref().is_none_or(is_locked) {
            return Err(locked_out());
        }

        let proof = self.rows_of(user).one(&REQUIRE, [stored(person).into()]);
        Ok(Some(Caller { user, token: self.issue_token(user, Purpose::Login, proof).await? }))
    }

    /// Logs in with a password for the last time, and replaces it with the person's identity.
    pub(crate) async fn connect(
        &self,
        person: &Person,
        name: &str,
        password: &str,
        client: Option<u64>,
    ) -> Result<Caller, Problem> {
        let (user, hash) = self.check_password(name, password, client).await?;
        let identity = self.stored_form(LoginMethod::Identity(person), name, Some(user)).await?;

        let replace = self.rows_of(user).one(&CONNECT, [identity.into(), hash.into()]);
        let token = self.issue_token(user, Purpose::Login, replace).await?;
        tracing::info!(user, "account connected to single sign-on");
        Ok(Caller { user, token })
    }

    /// Also finds a locked identity.
    async fn account_of(&self, person: &Person) -> Result<Option<UserId>, Problem> {
        let forms = vec![stored(person).into(), format!("!{}", stored(person)).into()];
        let rows = self.store.read_all(&FIND, forms).await?;
        let users: Result<Vec<UserId>, _> = rows.iter().map(|row| row.int(0)).collect();
        Ok(users.map_err(internal)?.into_iter().min())
    }
}
