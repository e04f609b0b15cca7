//! Ends a user's credentials together with everything that was obtained with them. `hk` is the shard-key hash.

use seawall_store::{Op, Sql};

use super::{Storage, StorageError, hk_user, ops, push};
use crate::id::Id;

pub(super) const SCHEMA: &str = "
    -- Bots have no login. The account pages of earlier releases gave them passwords and further tokens.
    DELETE FROM chat_tokens WHERE (hk, user_id, hash) IN (
        SELECT t.hk, t.user_id, t.hash FROM account_tokens AS t
        JOIN chat_users AS u ON u.hk = t.hk AND u.id = t.user_id WHERE u.bot);
    DELETE FROM account_tokens WHERE (hk, user_id) IN (SELECT hk, id FROM chat_users WHERE bot);
    DELETE FROM account_passwords WHERE (hk, user_id) IN (SELECT hk, id FROM chat_users WHERE bot);
    -- The token that created the subscription, and with which it ends.
    ALTER TABLE chat_push_subscriptions ADD COLUMN token_hash BYTEA;";

/// The first token is the one that was written with the user, and so has the same `created_at`.
const REPLACE_FIRST: Sql = Sql {
    name: "replace a user's first token",
    text: "UPDATE chat_tokens SET hash = $3 WHERE hk = $1 AND user_id = $2
           AND created_at = (SELECT u.created_at FROM chat_users AS u WHERE u.hk = $1 AND u.id = $2)",
};
const REVOKE_OTHERS: Sql = Sql {
    name: "revoke a user's other tokens",
    text: "DELETE FROM chat_tokens WHERE hk = $1 AND user_id = $2 AND hash <> $3",
};
const BOT_TOKEN: Sql = Sql {
    name: "a bot's token",
    text: "SELECT hash FROM chat_tokens WHERE hk = $1 AND user_id = $2 ORDER BY hash LIMIT 1",
};

/// Deletes a user's tokens, logins, password, reset link and push subscriptions: the holder of one token could have
/// set a password and created the others. Shard key: the user.
pub(crate) fn revoke_all(user: Id) -> Vec<Op> {
    let mut statements = vec![ops::tokens_revoke(user), push::subscriptions_delete(user)];
    statements.extend(seawall_accounts::revoke_rows(hk_user(user), user.to_sql()));
    statements
}

/// Makes `hash` the only token. Conflicts if the user's first token has been revoked. Shard key: the user.
pub(crate) fn replace_first_token(user: Id, hash: [u8; 32]) -> Vec<Op> {
    let args = || vec![hk_user(user).into(), user.into(), hash.into()];
    vec![Op::one(&REPLACE_FIRST, args()), Op::any(&REVOKE_OTHERS, args()), push::subscriptions_delete(user)]
}

impl Storage {
    /// The hash of a bot's token. A bot has one, or none after a deactivation.
    pub(crate) async fn bot_token_hash(&self, bot: Id) -> Result<Option<Vec<u8>>, StorageError> {
        let found = self.read(&BOT_TOKEN, hk_user(bot), vec![bot.into()]).await?;
        found.rows.first().map(|row| Ok(row.blob(0)?.to_vec())).transpose()
    }
}
