//! Checks, sets and resets users' passwords.

use std::ops::RangeInclusive;
use std::time::Duration;

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_store::{Op, Sql};
use tokio::sync::SemaphorePermit;

use crate::attempts::Limit;
use crate::identities::is_identity;
use crate::logins::{Caller, Purpose, credentials_changed};
use crate::{Accounts, Link, UserId, hasher, internal, random_code, sha256};

/// In characters. The templates state the minimum.
const PASSWORD_LEN: RangeInclusive<usize> = 8..=256;
/// Passwords of that length that are among the first few guesses, which no limit on attempts stops.
const COMMON: &[&str] = &[
    "password",
    "password1",
    "password123",
    "12345678",
    "123456789",
    "1234567890",
    "qwertyuiop",
    "qwerty123",
    "iloveyou",
];
/// Longer names are not looked up.
const NAME_BYTES_MAX: usize = 256;
const RESET_LIFETIME: Duration = Duration::from_secs(24 * 3600);

const HASH: Sql = Sql {
    name: "a password's hash",
    text: "SELECT hash FROM account_passwords WHERE hk = $1 AND user_id = $2 AND hash <> ''",
};
pub(crate) const REQUIRE: Sql = Sql {
    name: "require a password",
    text: "SELECT hk FROM account_passwords WHERE hk = $1 AND user_id = $2 AND hash = $3",
};
const REPLACE: Sql = Sql {
    name: "replace a password",
    text: "INSERT INTO account_passwords (hk, user_id, hash) VALUES ($1, $2, $3)
           ON CONFLICT (hk, user_id) DO UPDATE SET hash = $3, reset_hash = NULL, reset_expires_at = NULL
           WHERE account_passwords.hash = $4 RETURNING hk",
};
const RESET_PUT: Sql = Sql {
    name: "put a reset link",
    text: "INSERT INTO account_passwords (hk, user_id, hash, reset_hash, reset_expires_at) VALUES ($1, $2, '', $3, $4)
           ON CONFLICT (hk, user_id) DO UPDATE SET reset_hash = $3, reset_expires_at = $4",
};
const RESET_FIND: Sql = Sql {
    name: "a reset link",
    text: "SELECT hk FROM account_passwords WHERE hk = $1 AND user_id = $2 AND reset_hash = $3 AND reset_expires_at > $4",
};
const RESET_USE: Sql = Sql {
    name: "use a reset link",
    text: "UPDATE account_passwords SET hash = $4, reset_hash = NULL, reset_expires_at = NULL
           WHERE hk = $1 AND user_id = $2 AND reset_hash = $3",
};

fn check_new(password: &str, name: &str) -> Result<(), Problem> {
    let (min, max, lower) = (PASSWORD_LEN.start(), PASSWORD_LEN.end(), password.to_lowercase());
    if !PASSWORD_LEN.contains(&password.chars().count()) {
        return Err(Problem::bad_request(format!("use a password of {min} to {max} characters")));
    }
    let is_repeated = lower.chars().all(|c| lower.starts_with(c));
    if is_repeated || COMMON.contains(&lower.as_str()) || lower == name.to_lowercase() {
        return Err(Problem::bad_request("this password is too easy to guess; choose another"));
    }
    Ok(())
}

impl Accounts {
    fn wait_for_hasher(&self) -> Result<SemaphorePermit<'_>, Problem> {
        let permit = self.hashes_waiting.try_acquire();
        permit.map_err(|_| Problem::overloaded("too many people are logging in right now; try again"))
    }

    /// Validates and hashes the new password of the user `name`.
    pub(crate) async fn hash_new(&self, password: &str, name: &str) -> Result<String, Problem> {
        self.require_passwords()?;
        check_new(password, name)?;
        let _permit = self.wait_for_hasher()?;
        self.hasher.hash(password.to_owned()).await.map_err(internal)
    }

    pub(crate) async fn password_hash(&self, user: UserId) -> Result<Option<String>, Problem> {
        let rows = self.store.read(&HASH, self.directory.hk(user), vec![user.into()]).await?;
        rows.first().map(|row| row.text(0).map(str::to_owned).map_err(internal)).transpose()
    }

    /// Checks a password for the normalised `name`, within the limits on attempts.
    pub(crate) async fn verify(
        &self,
        name: &str,
        password: &str,
        hash: Option<String>,
        client: Option<u64>,
    ) -> Result<bool, Problem> {
        let _permit = self.wait_for_hasher()?;
        let counters = self.guess_counters(name, client).await?;
        self.count_attempt(&[self.address_counter(Limit::Logins, client).await?, counters.clone()].concat())
            .await?;
        let password = password.to_owned();
        let is_right =
            self.hasher.run(move || hasher::verify(&password, hash.as_deref())).await.map_err(internal)?;
        if is_right {
            self.refund_attempt(&counters).await;
        } else {
            self.login_failures.inc();
        }
        Ok(is_right)
    }

    /// The user with this name and password, and the password's hash.
    ///
    /// An unknown name, an account without a password and a wrong password take the same steps and get the same error.
    pub(crate) async fn check_password(
        &self,
        name: &str,
        password: &str,
        client: Option<u64>,
    ) -> Result<(UserId, String), Problem> {
        let name = self.directory.normalize(name);
        let is_storable = name.len() <= NAME_BYTES_MAX && !name.contains('\0');
        let user = if is_storable { self.directory.find(&name).await? } else { None };
        let hash = self.password_hash(user.unwrap_or(UserId::MAX)).await?.filter(|hash| !is_identity(hash));
        let is_right = self.verify(&name, password, hash.clone(), client).await?;
        let (true, Some(user), Some(hash)) = (is_right, user, hash) else {
            let message = format!("wrong {} or password", self.system.name_label.to_lowercase());
            return Err(Problem::new(StatusCode::UNAUTHORIZED, "wrong_password", message));
        };
        Ok((user, hash))
    }

    pub(crate) async fn log_in(
        &self,
        name: &str,
        password: &str,
        client: Option<u64>,
    ) -> Result<Caller, Problem> {
        self.require_passwords()?;
        let (user, hash) = self.check_password(name, password, client).await?;
        let proof = self.rows_of(user).one(&REQUIRE, [hash.into()]);
        Ok(Caller { user, token: self.issue_token(user, Purpose::Login, proof).await? })
    }

    /// Sets a password unless the user has one.
    pub(crate) fn first_password(&self, user: UserId, hash: String) -> Op {
        self.rows_of(user).any(&REPLACE, [hash.into(), "".into()])
    }

    /// Sets the caller's first password, or changes it. A change revokes all tokens, and returns a new login's.
    pub(crate) async fn change_password(
        &self,
        caller: &Caller,
        name: &str,
        (current, new): (&str, &str),
        client: Option<u64>,
    ) -> Result<Option<String>, Problem> {
        let (rows, old) = (self.rows_of(caller.user), self.password_hash(caller.user).await?);
        check_new(new, name)?;
        if old.is_some()
            && !self.verify(&self.directory.normalize(name), current, old.clone(), client).await?
        {
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                "wrong_password",
                "the current password is wrong",
            ));
        }
        let hashes = [self.hash_new(new, name).await?.into(), old.as_deref().unwrap_or_default().into()];
        let ops = vec![self.require_token(caller), rows.one(&REPLACE, hashes)];
        if old.is_some() {
            return self.replace_tokens(caller.user, ops).await.map(Some);
        }
        if self.store.write(rows.hk, ops).await? { Ok(None) } else { Err(credentials_changed()) }
    }

    /// Creates a link with which a user chooses a new password. It replaces any earlier one.
    ///
    /// # Errors
    /// 404 if there is no such user, or the store is unavailable.
    pub async fn reset_link(&self, user: UserId) -> Result<Link, Problem> {
        self.put_reset_link(user, format!("{user}-{}", random_code()?)).await
    }

    /// As [`Accounts::reset_link`], but the link works only while `administrator` is one.
    pub async fn reset_link_from(&self, administrator: UserId, user: UserId) -> Result<Link, Problem> {
        // The stored hash covers the whole code, so the administrator's id cannot be removed from it.
        self.put_reset_link(user, format!("{user}-{}-{administrator}", random_code()?)).await
    }

    async fn put_reset_link(&self, user: UserId, code: String) -> Result<Link, Problem> {
        let rows = self.rows_of(user);
        let ops = vec![
            rows.one(&self.system.statements.require_not_deleted, []),
            rows.any(&RESET_PUT, [sha256(&code).into(), self.time(RESET_LIFETIME).into()]),
        ];
        if self.directory.name(user).await?.is_none() || !self.store.write(rows.hk, ops).await? {
            return Err(Problem::not_found("there is no such user").with_code("no_user"));
        }
        tracing::info!(user, "password reset link created");
        Ok(Link { path: format!("/reset/{code}"), lifetime: RESET_LIFETIME })
    }

    /// The user of a valid reset link.
    pub(crate) async fn user_of_reset(&self, code: &str) -> Result<Option<UserId>, Problem> {
        let user = code.split_once('-').and_then(|(user, _)| user.parse::<UserId>().ok());
        let Some(user) = user.filter(|user| *user > 0) else { return Ok(None) };
        let args = vec![user.into(), sha256(code).into(), self.time(Duration::ZERO).into()];
        if self.store.read(&RESET_FIND, self.directory.hk(user), args).await?.is_empty() {
            return Ok(None);
        }

        let Some(issuer) = code.split('-').nth(2) else { return Ok(Some(user)) };
        let issuer = issuer.parse::<UserId>().map_err(internal)?;
        Ok(self.directory.is_administrator(issuer).await?.then_some(user))
    }

    /// Uses a reset link: replaces the password, revokes all tokens, and returns a new login's.
    pub(crate) async fn reset_password(
        &self,
        user: UserId,
        code: &str,
        hash: String,
    ) -> Result<String, Problem> {
        let reset = self.rows_of(user).one(&RESET_USE, [sha256(code).into(), hash.into()]);
        let token = self.replace_tokens(user, vec![reset]).await?;
        tracing::info!(user, "password reset");
        Ok(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_long_and_obvious_passwords_are_rejected() {
        for bad in ["", "seven77", "ééééabc", &"ab".repeat(129), "aaaaaaaaa", "Password1", "ada lovelace"]
        {
            assert!(check_new(bad, "Ada Lovelace").is_err(), "{bad}");
        }
        for good in ["eight888", " two  words ", &"ab".repeat(128)] {
            assert!(check_new(good, "Ada Lovelace").is_ok(), "{good}");
        }
    }
}
