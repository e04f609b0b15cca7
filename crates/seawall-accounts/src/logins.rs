//! Issues and revokes the tokens of logins and programs.
//!
//! Every batch that issues a token also checks the credential that was shown for it. A login that races with a password
//! change or a revocation therefore fails, and leaves no valid token behind.

use std::time::Duration;

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_store::{Op, Sql};

use crate::attempts::Limit;
use crate::storage::{RECORDS_DELETE, UserRows, repeatable};
use crate::{Accounts, Revoked, UserId, internal, sha256};

/// A user's logins, and separately their API tokens. One more revokes the oldest.
const TOKENS_MAX: usize = 50;

const RECORD: Sql = Sql {
    name: "record a token",
    text: "INSERT INTO account_tokens (hk, user_id, hash, is_login, created_at) VALUES ($1, $2, $3, $4, $5)",
};
const RECORDS: Sql = Sql {
    name: "a user's token records",
    text: "SELECT hash FROM account_tokens WHERE hk = $1 AND user_id = $2 AND is_login = $3
           ORDER BY created_at DESC LIMIT 100",
};
const RECORD_DELETE: Sql = Sql {
    name: "delete a token's record",
    text: "DELETE FROM account_tokens WHERE hk = $1 AND user_id = $2 AND hash = $3 AND is_login = $4",
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Login,
    Api,
}

/// A user and the valid token that they presented. Not `Debug`.
pub(crate) struct Caller {
    pub(crate) user: UserId,
    pub(crate) token: String,
}

impl Accounts {
    pub(crate) fn rows_of(&self, user: UserId) -> UserRows {
        UserRows { hk: self.directory.hk(user), user }
    }

    pub(crate) async fn authenticate(&self, token: &str) -> Result<Option<Caller>, Problem> {
        Ok(self.directory.authenticate(token).await?.map(|user| Caller { user, token: token.to_owned() }))
    }

    /// Fails the batch if the caller's token has been revoked.
    pub(crate) fn require_token(&self, caller: &Caller) -> Op {
        self.rows_of(caller.user).one(&self.system.statements.token_require, [sha256(&caller.token).into()])
    }

    pub(crate) fn record_token(&self, user: UserId, token: &str, purpose: Purpose) -> Op {
        let (is_login, now) = (purpose == Purpose::Login, self.time(Duration::ZERO));
        self.rows_of(user).one(&RECORD, [sha256(token).into(), is_login.into(), now.into()])
    }

    /// A new token, and the statements that store it.
    fn new_token(&self, user: UserId, purpose: Purpose) -> Result<(String, [Op; 2]), Problem> {
        let token = self.directory.new_token(user)?;
        let row = [sha256(&token).into(), self.time(Duration::ZERO).into()];
        let insert = self.rows_of(user).one(&self.system.statements.token_insert, row);
        let record = self.record_token(user, &token, purpose);
        Ok((token, [insert, record]))
    }

    /// Issues a token if the statement `proof` holds.
    pub(crate) async fn issue_token(
        &self,
        user: UserId,
        purpose: Purpose,
        proof: Op,
    ) -> Result<String, Problem> {
        let hk = self.directory.hk(user);
        let records =
            self.store.read(&RECORDS, hk, vec![user.into(), (purpose == Purpose::Login).into()]).await?;
        for oldest in records.iter().skip(TOKENS_MAX - 1) {
            let hash = oldest.blob(0).map_err(internal)?.try_into().map_err(internal)?;
            self.revoke_one(user, hash, purpose).await?;
        }
        let (token, ops) = self.new_token(user, purpose)?;
        let is_issued = self.store.write(hk, [proof].into_iter().chain(ops).collect()).await?;
        if is_issued { Ok(token) } else { Err(credentials_changed()) }
    }

    /// Exchanges a token for a login of its own, so that logging out leaves the first one valid.
    pub(crate) async fn log_in_with_token(
        &self,
        token: &str,
        client: Option<u64>,
    ) -> Result<Caller, Problem> {
        let counters = self.address_counter(Limit::Address, client).await?;
        self.check_attempts(&counters).await?;
        let Some(caller) = self.authenticate(token).await? else {
            if !token.is_empty() {
                self.login_failures.inc();
                self.count_attempt(&counters).await?;
            }
            return Err(Problem::new(StatusCode::UNAUTHORIZED, "token_required", "this token is not valid"));
        };
        self.count_attempt(&self.address_counter(Limit::Logins, client).await?).await?;
        let token = self.issue_token(caller.user, Purpose::Login, self.require_token(&caller)).await?;
        Ok(Caller { token, ..caller })
    }

    /// Revokes a login. A token that the pages did not issue stays valid: it may be its user's only credential.
    pub(crate) async fn log_out(&self, token: &str) -> Result<(), Problem> {
        let Some(caller) = self.authenticate(token).await? else { return Ok(()) };
        self.revoke_one(caller.user, sha256(token), Purpose::Login).await
    }

    async fn revoke_one(&self, user: UserId, hash: [u8; 32], purpose: Purpose) -> Result<(), Problem> {
        let rows = self.rows_of(user);
        let ops = vec![
            rows.one(&RECORD_DELETE, [hash.into(), (purpose == Purpose::Login).into()]),
            rows.any(&self.system.statements.token_delete, [hash.into()]),
        ];
        self.directory.revoke(user, repeatable(rows.hk, ops)?, Revoked::One(hash)).await.map(drop)
    }

    /// Revokes all of the caller's tokens.
    pub(crate) async fn log_out_everywhere(&self, caller: &Caller) -> Result<(), Problem> {
        // No token has this hash.
        self.revoke_all(caller.user, vec![self.require_token(caller)], Vec::new(), [0; 32]).await
    }

    /// Runs `ops`, and replaces all of a user's tokens with one new login.
    pub(crate) async fn replace_tokens(&self, user: UserId, ops: Vec<Op>) -> Result<String, Problem> {
        let (token, inserts) = self.new_token(user, Purpose::Login)?;
        self.revoke_all(user, ops, inserts.into(), sha256(&token)).await?;
        Ok(token)
    }

    async fn revoke_all(
        &self,
        user: UserId,
        before: Vec<Op>,
        after: Vec<Op>,
        kept: [u8; 32],
    ) -> Result<(), Problem> {
        let rows = self.rows_of(user);
        let deletes =
            vec![rows.any(&self.system.statements.tokens_delete, []), rows.any(&RECORDS_DELETE, [])];
        let batch = repeatable(rows.hk, [before, deletes, after].concat())?;
        let is_committed = self.directory.revoke(user, batch, Revoked::AllExcept(kept)).await?;
        if is_committed { Ok(()) } else { Err(credentials_changed()) }
    }
}

/// The error for a batch whose precondition no longer holds.
pub(crate) fn credentials_changed() -> Problem {
    Problem::new(
        StatusCode::CONFLICT,
        "conflict",
        "the account's password or logins have just changed; try again",
    )
}
