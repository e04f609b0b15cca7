//! Push subscriptions, the VAPID key, and the messages that wait to become notifications. `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_store::{Batch, Op, Position, Row, Sql, Value, cursor};

use super::rows::{id, opt_id};
use super::{ChannelLocation, Committed, Storage, StorageError, hk_user, read_shard};
use crate::id::Id;

pub(crate) const SUBSCRIPTIONS_MAX: i64 = 16;
/// Push services among one shard's subscriptions. Each is a destination, which every scan of the outbox visits.
const SERVICES_MAX: i64 = 256;
/// It exists while push is in use.
const CURSOR: &str = "chat-push";
const KEY_HK: i64 = i64::MIN;

pub(super) const SCHEMA: &str = "
    CREATE TABLE chat_push_key (hk BIGINT NOT NULL, pkcs8 BYTEA NOT NULL, PRIMARY KEY (hk));
    -- Placed with the user.
    CREATE TABLE chat_push_subscriptions (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        id TEXT NOT NULL,
        origin TEXT NOT NULL,
        path TEXT NOT NULL,
        p256dh BYTEA NOT NULL,
        auth BYTEA NOT NULL,
        created_at BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id, id)
    );
    CREATE INDEX chat_push_subscriptions_origin ON chat_push_subscriptions (origin);
    -- Placed with the channel's messages.
    CREATE TABLE chat_push_pending (
        hk BIGINT NOT NULL,
        channel_id BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        guild_id BIGINT,
        message_id BIGINT NOT NULL,
        messages BIGINT NOT NULL,
        first_at BIGINT NOT NULL,
        last_at BIGINT NOT NULL,
        session_id TEXT NOT NULL,
        due_at BIGINT NOT NULL,
        PRIMARY KEY (hk, channel_id, user_id)
    );
    CREATE INDEX chat_push_pending_due ON chat_push_pending (due_at);";

const KEY: Sql = Sql { name: "the VAPID key", text: "SELECT pkcs8 FROM chat_push_key WHERE hk = $1" };
const KEY_PUT: Sql = Sql {
    name: "put the VAPID key",
    text: "INSERT INTO chat_push_key (hk, pkcs8) VALUES ($1, $2) ON CONFLICT (hk) DO NOTHING",
};
const SUBSCRIPTIONS: Sql = Sql {
    name: "a user's push subscriptions",
    text: "SELECT id, origin, path, p256dh, auth, created_at FROM chat_push_subscriptions
           WHERE hk = $1 AND user_id = $2 ORDER BY created_at, id",
};
const ANY_SUBSCRIPTION: Sql =
    Sql { name: "any push subscription", text: "SELECT hk FROM chat_push_subscriptions LIMIT 1" };
const REQUIRE_TOKEN: Sql = Sql {
    name: "require a token",
    text: "SELECT hk FROM chat_tokens WHERE hk = $1 AND user_id = $2 AND hash = $3",
};
const SUBSCRIBE: Sql = Sql {
    name: "put a push subscription",
    text: "INSERT INTO chat_push_subscriptions (hk, user_id, id, origin, path, p256dh, auth, created_at, token_hash)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)
           ON CONFLICT (hk, user_id, id) DO UPDATE SET p256dh = $6, auth = $7, token_hash = $9",
};
const LIMIT_SUBSCRIPTIONS: Sql = Sql {
    name: "limit a user's push subscriptions",
    text: "SELECT COUNT(*) FROM chat_push_subscriptions WHERE hk = $1 AND user_id = $2 HAVING COUNT(*) <= $3",
};
/// Counts the services only for the first subscription of one.
const LIMIT_SERVICES: Sql = Sql {
    name: "limit the push services",
    text: "SELECT id FROM chat_push_subscriptions WHERE hk = $1 AND user_id = $2 AND id = $3 AND (
               EXISTS (SELECT o.hk FROM chat_push_subscriptions AS o WHERE o.origin = $4 AND o.id <> $3)
               OR (SELECT COUNT(DISTINCT o.origin) FROM chat_push_subscriptions AS o) <= $5)",
};
const UNSUBSCRIBE: Sql = Sql {
    name: "delete a push subscription",
    text: "DELETE FROM chat_push_subscriptions WHERE hk = $1 AND user_id = $2 AND id = $3",
};
const UNSUBSCRIBE_ALL: Sql = Sql {
    name: "delete a user's push subscriptions",
    text: "DELETE FROM chat_push_subscriptions WHERE hk = $1 AND user_id = $2",
};
const UNSUBSCRIBE_TOKEN: Sql = Sql {
    name: "delete a token's push subscriptions",
    text: "DELETE FROM chat_push_subscriptions WHERE hk = $1 AND user_id = $2 AND token_hash = $3",
};
/// A row that waits for a heartbeat becomes due, because its session may have ended before this message.
const PENDING_ADD: Sql = Sql {
    name: "add messages to a notification",
    text: "INSERT INTO chat_push_pending AS p
               (hk, channel_id, user_id, guild_id, message_id, messages, first_at, last_at, session_id, due_at)
           VALUES ($1, $2, $3, $4, $5, $6, $7, $7, '', $7)
           ON CONFLICT (hk, channel_id, user_id) DO UPDATE SET message_id = $5, messages = p.messages + $6,
               first_at = CASE WHEN p.messages = 0 THEN $7 ELSE p.first_at END, last_at = $7,
               due_at = CASE WHEN p.session_id = '' THEN p.due_at ELSE $7 END, session_id = ''",
};
const PENDING: Sql = Sql {
    name: "the next notifications",
    text: "SELECT channel_id, user_id, guild_id, message_id, messages, first_at, last_at, session_id, due_at
           FROM chat_push_pending ORDER BY due_at LIMIT $1",
};
const PENDING_REPLACE: Sql = Sql {
    name: "update a notification",
    text: "UPDATE chat_push_pending SET messages = $6, first_at = $7, session_id = $8, due_at = $9
           WHERE hk = $1 AND channel_id = $2 AND user_id = $3 AND message_id = $4 AND due_at = $5",
};
const PENDING_DELETE: Sql = Sql {
    name: "delete a notification",
    text: "DELETE FROM chat_push_pending
           WHERE hk = $1 AND channel_id = $2 AND user_id = $3 AND message_id = $4 AND due_at = $5",
};
const PENDING_CLEAR: Sql = Sql { name: "delete all notifications", text: "DELETE FROM chat_push_pending" };

/// A browser's Web Push subscription. It has no `Debug`, because `path` and `auth` are secrets.
#[derive(Clone)]
pub(crate) struct Subscription {
    pub(crate) id: String,
    /// The push service: `https://host` or `https://host:port`.
    pub(crate) origin: String,
    /// With the query.
    pub(crate) path: String,
    pub(crate) p256dh: Vec<u8>,
    pub(crate) auth: Vec<u8>,
    pub(crate) created_at: Wall,
}

/// Why a subscription was not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    TokenRevoked,
    TooManySubscriptions,
    TooManyServices,
}

/// The messages of one channel that one user has not been notified of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) channel: Id,
    pub(crate) user: Id,
    pub(crate) guild: Option<Id>,
    /// The newest.
    pub(crate) message: Id,
    /// 0 after a notification: the row then only delays the next one.
    pub(crate) messages: i64,
    /// When the oldest and the newest were read from the change stream.
    pub(crate) first_at: Wall,
    pub(crate) last_at: Wall,
    /// A session that was connected after the newest, or empty.
    pub(crate) session: String,
    pub(crate) due_at: Wall,
}

impl Pending {
    pub(crate) fn hk(&self) -> i64 {
        self.guild.map_or(ChannelLocation::Direct, ChannelLocation::Guild).hk(self.channel)
    }

    /// Adds these messages to the stored ones.
    pub(crate) fn add(&self) -> Op {
        let rest = [self.guild.into(), self.message.into(), self.messages.into(), self.last_at.0.into()];
        Op::one(&PENDING_ADD, self.key().into_iter().chain(rest).collect())
    }

    /// Replaces or deletes the row, and conflicts if it has changed since it was read.
    pub(crate) fn replace(&self, next: Option<Pending>) -> Op {
        let mut args = self.key();
        args.extend([self.message.into(), self.due_at.0.into()]);
        let Some(next) = next else { return Op::one(&PENDING_DELETE, args) };
        args.extend([next.messages.into(), next.first_at.0.into()]);
        args.extend([next.session.as_str().into(), next.due_at.0.into()]);
        Op::one(&PENDING_REPLACE, args)
    }

    fn key(&self) -> Vec<Value> {
        vec![self.hk().into(), self.channel.into(), self.user.into()]
    }
}

/// Shard key: the user.
pub(crate) fn subscriptions_delete(user: Id) -> Op {
    Op::any(&UNSUBSCRIBE_ALL, vec![hk_user(user).into(), user.into()])
}

/// Deletes the subscriptions that were created with one token. Shard key: the user.
pub(super) fn token_subscriptions_delete(user: Id, token_hash: [u8; 32]) -> Op {
    Op::any(&UNSUBSCRIBE_TOKEN, vec![hk_user(user).into(), user.into(), token_hash.into()])
}

/// Conflicts unless the cursor is at `from`.
pub(crate) fn cursor_advance(from: Position, to: Position) -> Op {
    cursor::advance(CURSOR, from, to)
}

impl Storage {
    pub(crate) async fn vapid_key(&self) -> Result<Option<Vec<u8>>, StorageError> {
        let found = self.read(&KEY, KEY_HK, Vec::new()).await?;
        found.rows.first().map(|row| Ok(row.blob(0)?.to_vec())).transpose()
    }

    /// Does nothing if there is a key.
    pub(crate) async fn vapid_key_put(&self, pkcs8: &[u8]) -> Result<(), StorageError> {
        let put = Op::any(&KEY_PUT, vec![KEY_HK.into(), pkcs8.into()]);
        self.write_resolved(Batch::new(KEY_HK, vec![put])).await.map(drop)
    }

    pub(crate) async fn subscriptions(&self, user: Id) -> Result<Vec<Subscription>, StorageError> {
        let parse = |row: &Row| {
            Ok(Subscription {
                id: row.text(0)?.to_owned(),
                origin: row.text(1)?.to_owned(),
                path: row.text(2)?.to_owned(),
                p256dh: row.blob(3)?.to_vec(),
                auth: row.blob(4)?.to_vec(),
                created_at: Wall(row.int(5)?),
            })
        };
        self.read(&SUBSCRIPTIONS, hk_user(user), vec![user.into()]).await?.rows.iter().map(parse).collect()
    }

    pub(crate) async fn has_subscriptions(&self) -> Result<bool, StorageError> {
        for shard in self.shards.iter() {
            if !read_shard(shard, &ANY_SUBSCRIPTION, Vec::new()).await?.rows.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds a subscription or replaces its keys. The batch checks the token again, so that a request which races with
    /// a token reset leaves nothing behind.
    pub(crate) async fn subscribe(
        &self,
        user: Id,
        token_hash: [u8; 32],
        new: &Subscription,
    ) -> Result<Option<Refusal>, StorageError> {
        let hk = hk_user(user);
        let op = |sql, rest: &[Value]| Op::one(sql, [&[hk.into(), user.into()][..], rest].concat());
        let [id, origin, path] = [&new.id, &new.origin, &new.path].map(|text| Value::from(text.as_str()));
        let [p256dh, auth] = [&new.p256dh, &new.auth].map(|bytes| Value::from(bytes.as_slice()));
        let ops = vec![
            op(&REQUIRE_TOKEN, &[token_hash.into()]),
            op(
                &SUBSCRIBE,
                &[id.clone(), origin.clone(), path, p256dh, auth, new.created_at.0.into(), token_hash.into()],
            ),
            op(&LIMIT_SUBSCRIPTIONS, &[SUBSCRIPTIONS_MAX.into()]),
            op(&LIMIT_SERVICES, &[id, origin, SERVICES_MAX.into()]),
        ];
        match self.write_resolved(Batch::new(hk, ops)).await {
            Ok(_) => Ok(None),
            Err(StorageError::Conflict { op: 0 }) => Ok(Some(Refusal::TokenRevoked)),
            Err(StorageError::Conflict { op: 2 }) => Ok(Some(Refusal::TooManySubscriptions)),
            Err(StorageError::Conflict { op: 3 }) => Ok(Some(Refusal::TooManyServices)),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn unsubscribe(&self, user: Id, subscription: &str) -> Result<(), StorageError> {
        let hk = hk_user(user);
        let delete = Op::any(&UNSUBSCRIBE, vec![hk.into(), user.into(), subscription.into()]);
        self.write_resolved(Batch::new(hk, vec![delete])).await.map(drop)
    }

    pub(crate) async fn push_cursor(&self, shard: u32) -> Result<Option<Position>, StorageError> {
        Ok(self.shards.get(shard).cursor(CURSOR).await?)
    }

    /// Where push continues on a shard. Without a cursor, it begins now.
    pub(crate) async fn push_begin(&self, shard: u32) -> Result<Position, StorageError> {
        if let Some(at) = self.push_cursor(shard).await? {
            return Ok(at);
        }
        self.push_commit(shard, vec![cursor::create(CURSOR, self.position(shard).await?)]).await?;
        // Another process may have been first.
        self.push_cursor(shard).await?.ok_or(StorageError::Busy)
    }

    /// Removes a shard's cursor and pending notifications.
    pub(crate) async fn push_end(&self, shard: u32) -> Result<(), StorageError> {
        self.push_commit(shard, vec![cursor::delete(CURSOR), Op::any(&PENDING_CLEAR, Vec::new())]).await
    }

    /// Commits without waking the shard's followers.
    pub(crate) async fn push_commit(&self, shard: u32, ops: Vec<Op>) -> Result<(), StorageError> {
        let shard = self.shards.get(shard);
        let hk = shard.hk_min();
        let write = shard.write_unannounced(Batch::new(hk, ops), self.write_deadline(hk).at);
        Committed::from_written(write.await).map(drop)
    }

    /// Commits, and wakes the outbox.
    pub(crate) async fn push_enqueue(&self, hk: i64, ops: Vec<Op>) -> Result<(), StorageError> {
        Committed::from_written(self.write(Batch::new(hk, ops), self.write_deadline(hk)).await).map(drop)
    }

    /// The `max` rows of a shard that are due first.
    pub(crate) async fn push_pending(&self, shard: u32, max: i64) -> Result<Vec<Pending>, StorageError> {
        let parse = |row: &Row| {
            Ok(Pending {
                channel: id(row, 0)?,
                user: id(row, 1)?,
                guild: opt_id(row, 2)?,
                message: id(row, 3)?,
                messages: row.int(4)?,
                first_at: Wall(row.int(5)?),
                last_at: Wall(row.int(6)?),
                session: row.text(7)?.to_owned(),
                due_at: Wall(row.int(8)?),
            })
        };
        read_shard(self.shards.get(shard), &PENDING, vec![max.into()]).await?.rows.iter().map(parse).collect()
    }
}
