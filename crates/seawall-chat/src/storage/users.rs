//! Reads of users, usernames and guild memberships; the token format. `hk` is the shard-key hash.

use std::sync::atomic::Ordering;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use seawall_accounts::Revoked;
use seawall_store::{Batch, Row, Sql};
use sha2::{Digest, Sha256};

use super::rows::{id, opt_text};
use super::{Storage, StorageError, TokenReset, fold_case, hk_name, hk_user, push, token_reset_event};
use crate::id::Id;
use crate::model::User;

const USER: Sql = Sql {
    name: "a user",
    text: "SELECT id, username, global_name, avatar, bot, flags FROM chat_users WHERE hk = $1 AND id = $2",
};
const USER_OF_TOKEN: Sql = Sql {
    name: "the user of a token",
    text: "SELECT u.id, u.username, u.global_name, u.avatar, u.bot, u.flags
           FROM chat_tokens AS t JOIN chat_users AS u ON u.hk = t.hk AND u.id = t.user_id
           WHERE t.hk = $1 AND t.user_id = $2 AND t.hash = $3",
};
const NAME: Sql = Sql {
    name: "the holder of a username",
    text: "SELECT user_id FROM chat_names WHERE hk = $1 AND name = $2",
};
const GUILDS_OF: Sql = Sql {
    name: "the guilds of a user",
    text: "SELECT guild_id FROM chat_user_guilds WHERE hk = $1 AND user_id = $2 AND guild_id > $3
           ORDER BY guild_id LIMIT $4",
};

/// Formats a token from random bytes: `base64url(id).base64url(6 bytes).base64url(27 bytes)`.
#[must_use]
pub fn make_token(user: Id, random: &[u8; 33]) -> String {
    let part = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    format!("{}.{}.{}", part(user.to_string().as_bytes()), part(&random[..6]), part(&random[6..]))
}

/// The user id that a token claims, unverified; `None` if the token is malformed.
#[must_use]
pub fn token_user(token: &str) -> Option<Id> {
    let mut parts = token.split('.');
    let (user, middle, secret) = (parts.next()?, parts.next()?, parts.next()?);
    // 8 and 36 characters encode 6 and 27 bytes.
    if parts.next().is_some() || middle.len() != 8 || secret.len() != 36 {
        return None;
    }
    let decimal = URL_SAFE_NO_PAD.decode(user).ok()?;
    std::str::from_utf8(&decimal).ok()?.parse().ok()
}

/// The stored form of a token. A plain hash suffices, because 27 random bytes cannot be guessed.
#[must_use]
pub fn token_hash(token: &str) -> [u8; 32] {
    Sha256::digest(token.as_bytes()).into()
}

impl Storage {
    pub async fn user(&self, id: Id) -> Result<Option<User>, StorageError> {
        self.read(&USER, hk_user(id), vec![id.into()]).await?.rows.first().map(parse_user).transpose()
    }

    /// Like [`Storage::user`], within the region if possible.
    pub(super) async fn local_user(&self, id: Id) -> Result<Option<User>, StorageError> {
        self.find_local(&USER, hk_user(id), vec![id.into()]).await?.rows.first().map(parse_user).transpose()
    }

    /// Like [`Storage::user_of_token`], within the region if possible. It reflects each revocation that has arrived here.
    pub(super) async fn local_user_of_token(
        &self,
        token: &str,
    ) -> Result<Option<(User, [u8; 32])>, StorageError> {
        let (Some(id), hash) = (token_user(token), token_hash(token)) else { return Ok(None) };
        let found = self.find_local(&USER_OF_TOKEN, hk_user(id), vec![id.into(), hash.into()]).await?;
        found.rows.first().map(|row| Ok((parse_user(row)?, hash))).transpose()
    }

    /// These users, in this order; those that do not exist are left out.
    pub async fn users(&self, ids: &[Id]) -> Result<Vec<User>, StorageError> {
        let mut users = Vec::with_capacity(ids.len());
        for id in ids {
            users.extend(self.shared_user(*id).await?);
        }
        Ok(users)
    }

    /// The user of a token and the token's hash; `None` for a token that is malformed, forged or revoked.
    pub async fn user_of_token(&self, token: &str) -> Result<Option<(User, [u8; 32])>, StorageError> {
        let Some(id) = token_user(token) else { return Ok(None) };
        let hash = token_hash(token);
        let found = self.read(&USER_OF_TOKEN, hk_user(id), vec![id.into(), hash.into()]).await?;
        found.rows.first().map(|row| Ok((parse_user(row)?, hash))).transpose()
    }

    /// Commits a batch that deletes tokens, with the event that ends their gateway sessions.
    pub(crate) async fn revoke_tokens(
        &self,
        user: Id,
        mut batch: Batch,
        revoked: Revoked,
    ) -> Result<(), StorageError> {
        let reset = match revoked {
            Revoked::One(hash) => {
                batch.ops.push(push::token_subscriptions_delete(user, hash));
                TokenReset { user, token_hash: [0; 32], only: Some(hash) }
            }
            Revoked::AllExcept(token_hash) => {
                batch.ops.push(push::subscriptions_delete(user));
                TokenReset { user, token_hash, only: None }
            }
        };
        batch.tell = vec![token_reset_event(&reset)];
        self.write_resolved(batch).await?;
        self.revocations.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    /// The user that has claimed a name, case-insensitively. That user may not exist if its creator crashed
    /// after the claim; the name can then be taken over.
    pub async fn user_named(&self, username: &str) -> Result<Option<Id>, StorageError> {
        let found = self.read(&NAME, hk_name(username), vec![fold_case(username).into()]).await?;
        found.rows.first().map(|row| id(row, 0)).transpose()
    }

    /// The guilds in a user's lookup rows, oldest first. Some may be stale: the guild's member list is
    /// authoritative.
    pub async fn guilds_of(&self, user: Id) -> Result<Vec<Id>, StorageError> {
        self.read_all_pages(&GUILDS_OF, hk_user(user), user, |row| id(row, 0), |guild| *guild).await
    }
}

/// Parses the columns `id, username, global_name, avatar, bot, flags`.
pub(super) fn parse_user(row: &Row) -> Result<User, StorageError> {
    let flags = row.int(5)?.cast_unsigned();
    Ok(User {
        id: id(row, 0)?,
        username: row.text(1)?.to_owned(),
        discriminator: "0".to_owned(),
        global_name: opt_text(row, 2)?,
        avatar: opt_text(row, 3)?,
        bot: row.bool(4)?,
        public_flags: flags,
        flags,
        primary_guild: (),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_contains_its_user_id() {
        let token = make_token(Id(80_351_110_224_678_912), &[7; 33]);
        assert_eq!(token, "ODAzNTExMTAyMjQ2Nzg5MTI.BwcHBwcH.BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH");
        assert_eq!(token_user(&token), Some(Id(80_351_110_224_678_912)));
    }

    #[test]
    fn malformed_tokens_have_no_user() {
        let good = make_token(Id(5), &[1; 33]);
        for bad in ["", ".", "..", "a.b.c", &good[1..], &format!("{good}."), &format!("{good}x")] {
            assert_eq!(token_user(bad), None, "{bad}");
        }
        let negative = format!("{}{}", URL_SAFE_NO_PAD.encode("-5"), &good[2..]);
        assert_eq!(token_user(&negative), None);
    }
}
