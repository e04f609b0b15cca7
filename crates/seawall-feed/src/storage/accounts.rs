//! Stores handles and token hashes. `hk` is the shard-key hash.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Sql, hk};
use sha2::{Digest, Sha256};

use super::locks::ADD_UNLOCKED_IF_NEW;
use super::people::user_at;
use super::revocations::{RECORD_REVOCATION, REQUIRE_NO_REVOCATION};
use super::user_flags::ADD_UNSUSPENDED;
use super::{Storage, StorageError, hk_user, user_condition, user_op};
use crate::graph::RequestKey;
use crate::id::Id;

const CLAIM: Sql = Sql {
    name: "claim a handle",
    text: "INSERT INTO feed_handles (hk, handle, user_id, made_by) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk, handle) DO NOTHING",
};
const UNCLAIM: Sql = Sql {
    name: "release the handle of a lost user",
    text: "DELETE FROM feed_handles WHERE hk = $1 AND handle = $2 AND user_id = $3",
};
const FIND_HANDLE: Sql = Sql {
    name: "find a handle",
    text: "SELECT user_id, made_by FROM feed_handles WHERE hk = $1 AND handle = $2",
};
const ADD_TOKEN: Sql = Sql {
    name: "add a token",
    text:
        "INSERT INTO feed_tokens (hk, user_id, hash, created_at, is_from_password) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk, user_id, hash) DO NOTHING",
};
pub(super) const DELETE_TOKENS: Sql = Sql {
    name: "delete the tokens of a user",
    text: "DELETE FROM feed_tokens WHERE hk = $1 AND user_id = $2",
};
const FIND_TOKEN: Sql = Sql {
    name: "find a token",
    text: "SELECT user_id FROM feed_tokens WHERE hk = $1 AND user_id = $2 AND hash = $3 AND NOT EXISTS (
               SELECT 1 FROM feed_revocations WHERE hk = $1 AND user_id = $2 AND deactivated_at IS NOT NULL
           )",
};
/// Finds a token that descends from a sign-up without a password. The account pages record each token of theirs, and
/// changing or resetting a password revokes all tokens. So if there is one, any password was set with a token.
const FIND_SIGN_UP_TOKEN: Sql = Sql {
    name: "find a token that no password led to",
    text: "SELECT user_id FROM feed_tokens WHERE hk = $1 AND user_id = $2 AND is_from_password = 0
           AND hash NOT IN (SELECT hash FROM account_tokens WHERE hk = $1 AND user_id = $2) LIMIT 1",
};
/// Keeps a reset link, which is the operator's and may be the user's way back in.
const CLEAR_PASSWORD: Sql = Sql {
    name: "clear a password",
    text: "UPDATE account_passwords SET hash = '' WHERE hk = $1 AND user_id = $2",
};
const LIST_HANDLES: Sql = Sql {
    name: "a page of handles",
    text: "SELECT user_id, handle FROM feed_handles WHERE user_id > $1 ORDER BY user_id LIMIT $2",
};
const HANDLE_OF: Sql =
    Sql { name: "the handle of a user", text: "SELECT handle FROM feed_handles WHERE user_id = $1 LIMIT $2" };

/// Random bytes in a token.
const SECRET_LEN: usize = 24;

/// The owner of a handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Account {
    pub id: Id,
    /// Idempotency key of the sign-up request.
    pub sign_up_key: [u8; 16],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimResult {
    /// The handle belongs to the claiming user.
    Claimed,
    /// Another user already has it.
    Taken(Account),
}

/// Formats a token: `base64url(id).base64url(24 random bytes)`.
#[must_use]
pub fn format_token(user: Id, secret: &[u8; SECRET_LEN]) -> String {
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    format!("{}.{}", encode(&user.get().to_be_bytes()), encode(secret))
}

/// Extracts the user id from a token without verifying it. Returns `None` if the token is malformed.
#[must_use]
pub fn token_user(token: &str) -> Option<Id> {
    let (user, secret) = token.split_once('.')?;
    // 8 and 24 bytes encode to 11 and 32 characters.
    if user.len() != 11 || secret.len() != 32 {
        return None;
    }
    let bytes: [u8; 8] = URL_SAFE_NO_PAD.decode(user).ok()?.try_into().ok()?;
    Id::try_from(u64::from_be_bytes(bytes)).ok()
}

/// The stored form of a token. An unsalted hash is enough, because 24 random bytes cannot be guessed.
pub(super) fn hash(token: &str) -> [u8; 32] {
    Sha256::digest(token.as_bytes()).into()
}

impl Storage {
    /// Looks up the owner of a handle.
    pub async fn account(&self, handle: &str) -> Result<Option<Account>, StorageError> {
        let rows = self.read(&FIND_HANDLE, hk(handle.as_bytes()), vec![handle.into()]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let corrupt = || StorageError::Failed(format!("the row for handle {handle} is corrupt"));
        let id = Id::try_from(row.int(0)?).map_err(|_| corrupt())?;
        Ok(Some(Account { id, sign_up_key: row.blob(1)?.try_into().map_err(|_| corrupt())? }))
    }

    /// Lists at most `max` users with their handles, by id.
    pub(crate) async fn accounts(
        &self,
        after: Option<Id>,
        max: usize,
    ) -> Result<Vec<(Id, String)>, StorageError> {
        let rows = self.merged(&LIST_HANDLES, vec![after.map_or(0, Id::to_sql).into()], max).await?;
        rows.iter().map(|row| Ok((user_at(row, 0)?, row.text(1)?.to_owned()))).collect()
    }

    pub(crate) async fn has_account(&self, user: Id) -> Result<bool, StorageError> {
        Ok(!self.merged(&HANDLE_OF, vec![user.to_sql().into()], 1).await?.is_empty())
    }

    /// Assigns a handle to a user, unless it is taken.
    pub async fn claim_handle(
        &self,
        handle: &str,
        user: Id,
        sign_up_key: RequestKey,
        deadline: Deadline,
    ) -> Result<ClaimResult, StorageError> {
        let hk = hk(handle.as_bytes());
        let args = vec![hk.into(), handle.into(), user.to_sql().into(), sign_up_key.bytes().into()];
        self.write(Batch::new(hk, vec![Op::any(&CLAIM, args)]), deadline).await?;
        match self.account(handle).await? {
            Some(account) if account.id == user => Ok(ClaimResult::Claimed),
            Some(account) => Ok(ClaimResult::Taken(account)),
            None => Err(StorageError::Failed(format!("handle {handle} is missing after it was claimed"))),
        }
    }

    /// Revokes the tokens of a user that the graph no longer has, and releases their handle.
    pub async fn remove_lost_account(
        &self,
        handle: &str,
        user: Id,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        let revoke = Op::any(&DELETE_TOKENS, vec![hk_user(user).into(), user.to_sql().into()]);
        let mut ops = vec![revoke];
        ops.extend(seawall_accounts::delete_rows(hk_user(user), user.to_sql()));
        self.write(Batch::new(hk_user(user), ops), deadline).await?;
        let hk = hk(handle.as_bytes());
        let release = Op::any(&UNCLAIM, vec![hk.into(), handle.into(), user.to_sql().into()]);
        self.write(Batch::new(hk, vec![release]), deadline).await.map(drop)
    }

    /// Stores the token of a sign-up. Returns false if the user's tokens were revoked since its first attempt.
    pub(crate) async fn add_sign_up_token(
        &self,
        user: Id,
        token: &str,
        deadline: Deadline,
    ) -> Result<bool, StorageError> {
        let ops = vec![
            user_condition(&REQUIRE_NO_REVOCATION, user, []),
            self.insert_token(user, token, false),
            user_op(&ADD_UNLOCKED_IF_NEW, user, []),
            user_op(&ADD_UNSUSPENDED, user, []),
        ];
        self.commit_token(user, token, ops, deadline).await
    }

    /// Stores a token for the holder of the token `shown`. Returns false if that is no longer valid.
    ///
    /// `revoke_others` also clears a password that was set with a token. Any other password stays, so that a leaked
    /// token cannot lock its user out.
    pub(crate) async fn add_token(
        &self,
        user: Id,
        shown: &str,
        token: &str,
        revoke_others: bool,
        deadline: Deadline,
    ) -> Result<bool, StorageError> {
        let is_from_password =
            self.read(&FIND_SIGN_UP_TOKEN, hk_user(user), vec![user.to_sql().into()]).await?.is_empty();

        let mut ops = vec![user_condition(&FIND_TOKEN, user, [hash(shown).into()])];
        if revoke_others {
            ops.push(user_op(&DELETE_TOKENS, user, []));
            ops.push(user_op(&RECORD_REVOCATION, user, []));
            if !is_from_password {
                ops.push(user_op(&CLEAR_PASSWORD, user, []));
            }
        }
        ops.push(self.insert_token(user, token, is_from_password));
        self.commit_token(user, token, ops, deadline).await
    }

    fn insert_token(&self, user: Id, token: &str, is_from_password: bool) -> Op {
        user_op(
            &ADD_TOKEN,
            user,
            [hash(token).into(), self.clock.wall().0.into(), i64::from(is_from_password).into()],
        )
    }

    async fn commit_token(
        &self,
        user: Id,
        token: &str,
        ops: Vec<Op>,
        deadline: Deadline,
    ) -> Result<bool, StorageError> {
        match self.write(Batch::new(hk_user(user), ops), deadline).await {
            Ok(_) => Ok(true),
            // The condition also fails if an earlier attempt committed and its response was lost.
            Err(StorageError::Conflict { .. }) => Ok(self.verify_token(token).await?.is_some()),
            Err(error) => Err(error),
        }
    }

    /// Commits a batch of the account pages that deletes one of a user's tokens, or all earlier ones.
    pub(crate) async fn revoke_tokens(
        &self,
        user: Id,
        mut batch: Batch,
        revokes_all: bool,
        deadline: Deadline,
    ) -> Result<(), StorageError> {
        if revokes_all {
            batch.ops.push(user_op(&RECORD_REVOCATION, user, []));
        }
        self.write(batch, deadline).await.map(drop)
    }

    /// Returns the token's user, or `None` if the token is malformed, forged or revoked.
    pub async fn verify_token(&self, token: &str) -> Result<Option<Id>, StorageError> {
        let Some(user) = token_user(token) else { return Ok(None) };
        let args = vec![user.to_sql().into(), hash(token).into()];
        let rows = self.read(&FIND_TOKEN, hk_user(user), args).await?;
        Ok((!rows.is_empty()).then_some(user))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_encodes_its_user_id() {
        let user = Id::try_from(8_246_337_208_320_000_001_u64).unwrap();
        let token = format_token(user, &[7; 24]);
        assert_eq!(token_user(&token), Some(user));
        for invalid in ["", ".", "x.y", &token[1..], &format!("{token}x"), &token.replace('.', ":")] {
            assert_eq!(token_user(invalid), None, "{invalid}");
        }
    }
}
