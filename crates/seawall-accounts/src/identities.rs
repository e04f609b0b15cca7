//! Accounts that log in by single sign-on.
//!
//! Such an account has no password: its identity is stored in place of the hash. Whatever ends, sets aside or restores
//! a password therefore does the same to the identity, also in a release that knows nothing of it.
//!
//! An identity is found by an index on every shard. If a person creates two accounts at the same instant, the one with
//! the lower id is theirs.

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_oidc::Person;
use seawall_store::Sql;

use crate::logins::{Caller, Purpose};
use crate::passwords::REQUIRE;
use crate::{Accounts, UserId, internal};

/// No Argon2 hash starts with it.
const PREFIX: &str = "$oidc$";

const CONNECT: Sql = Sql {
    name: "replace a password with an identity",
    text: "UPDATE account_passwords SET hash = $3, reset_hash = NULL, reset_expires_at = NULL
           WHERE hk = $1 AND user_id = $2 AND hash = $4",
};

/// A migration for the system's schema: the indexes that find an identity. `$deactivations` is as for
/// [`statements!`](crate::statements).
#[macro_export]
macro_rules! identity_schema {
    ($deactivations:literal) => {
        concat!(
            "CREATE INDEX account_passwords_hash ON account_passwords (hash);\n",
            "CREATE INDEX ",
            $deactivations,
            "_password ON ",
            $deactivations,
            " (password_hash);"
        )
    };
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
    hash.starts_with(PREFIX)
}

fn stored(person: &Person) -> String {
    format!("{PREFIX}{}", person.id)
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

        if self.account_of(person).await?.is_some_and(|holder| Some(holder) != user) {
            let message = format!("another account already logs in as {}", person.label);
            return Err(Problem::new(StatusCode::CONFLICT, "identity_taken", message));
        }
        Ok(stored(person))
    }

    /// `None` if the person has no account.
    pub(crate) async fn log_in_as(&self, person: &Person) -> Result<Option<Caller>, Problem> {
        let Some(user) = self.account_of(person).await? else { return Ok(None) };
        if self.password_hash(user).await?.is_none() {
            let message = "your account is deactivated; ask the server's operator";
            return Err(Problem::new(StatusCode::FORBIDDEN, "deactivated", message));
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

    /// Also finds a deactivated account, whose holder must not get a new one.
    async fn account_of(&self, person: &Person) -> Result<Option<UserId>, Problem> {
        let rows =
            self.store.read_all(&self.system.statements.identity_find, vec![stored(person).into()]).await?;
        let users: Result<Vec<UserId>, _> = rows.iter().map(|row| row.int(0)).collect();
        Ok(users.map_err(internal)?.into_iter().min())
    }
}
