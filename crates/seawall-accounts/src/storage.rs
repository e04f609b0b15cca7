//! The tables, and reads and writes on the system's shards. `hk` is the shard-key hash.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::problem::Problem;
use seawall_policy::Clock;
use seawall_store::{
    Batch, Expect, IdempotencyKey, Op, Row, Rows, Shard, ShardSet, Sql, StorageError, Value,
};

use crate::{UserId, internal, random_code};

const READ_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);
const SECRET_HK: i64 = i64::MIN;

/// A migration for the system's schema. Released, so it must never change.
pub const SCHEMA: &str = "
    -- Placed with the user. hash is empty until a password is set. reset_hash is that of the newest reset link.
    CREATE TABLE account_passwords (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        hash TEXT NOT NULL,
        reset_hash BYTEA,
        reset_expires_at BIGINT,
        PRIMARY KEY (hk, user_id)
    );
    -- Placed with the user. The tokens that the pages issued; the system's own table says whether they are valid.
    CREATE TABLE account_tokens (
        hk BIGINT NOT NULL,
        user_id BIGINT NOT NULL,
        hash BYTEA NOT NULL,
        is_login BOOLEAN NOT NULL,
        created_at BIGINT NOT NULL,
        PRIMARY KEY (hk, user_id, hash)
    );
    -- Placed by hash. inviter is a user, 0 for the operator, or -1 for a set-up link. used_by is 0 until it is used.
    CREATE TABLE account_invites (
        hk BIGINT NOT NULL,
        hash BYTEA NOT NULL,
        inviter BIGINT NOT NULL,
        used_by BIGINT NOT NULL,
        expires_at BIGINT NOT NULL,
        PRIMARY KEY (hk, hash)
    );
    CREATE INDEX account_invites_expiry ON account_invites (expires_at);
    -- Placed by id.
    CREATE TABLE account_attempts (
        hk BIGINT NOT NULL,
        id BIGINT NOT NULL,
        attempts BIGINT NOT NULL,
        ends_at BIGINT NOT NULL,
        PRIMARY KEY (hk, id)
    );
    CREATE INDEX account_attempts_end ON account_attempts (ends_at);
    CREATE TABLE account_secret (hk BIGINT NOT NULL, secret TEXT NOT NULL, PRIMARY KEY (hk));";

const SECRET: Sql =
    Sql { name: "the pages' secret", text: "SELECT secret FROM account_secret WHERE hk = $1" };
const SECRET_PUT: Sql = Sql {
    name: "put the pages' secret",
    text: "INSERT INTO account_secret (hk, secret) VALUES ($1, $2) ON CONFLICT (hk) DO NOTHING",
};
const PASSWORD_DELETE: Sql =
    Sql { name: "delete a password", text: "DELETE FROM account_passwords WHERE hk = $1 AND user_id = $2" };
pub(crate) const RECORDS_DELETE: Sql = Sql {
    name: "delete a user's token records",
    text: "DELETE FROM account_tokens WHERE hk = $1 AND user_id = $2",
};

/// Statements on the system's own tables. All but `any_user` begin with `hk` and the user.
#[derive(Debug)]
pub struct Statements {
    pub token_insert: Sql,
    pub token_require: Sql,
    pub token_delete: Sql,
    pub tokens_delete: Sql,
    pub require_not_deleted: Sql,
    pub any_user: Sql,
}

/// The [`Statements`] for the tables `PREFIX_tokens` and `PREFIX_deletions`. `$users` is what follows `FROM` in a query
/// for the people who have an account.
#[macro_export]
macro_rules! statements {
    ($prefix:literal, $users:literal) => {
        &$crate::Statements {
            token_insert: $crate::Sql {
                name: "add a login's token",
                text: concat!(
                    "INSERT INTO ",
                    $prefix,
                    "_tokens (hk, user_id, hash, created_at) VALUES ($1, $2, $3, $4)"
                ),
            },
            token_require: $crate::Sql {
                name: "require a login's token",
                text: concat!(
                    "SELECT hk FROM ",
                    $prefix,
                    "_tokens WHERE hk = $1 AND user_id = $2 AND hash = $3"
                ),
            },
            token_delete: $crate::Sql {
                name: "revoke a login's token",
                text: concat!(
                    "DELETE FROM ",
                    $prefix,
                    "_tokens WHERE hk = $1 AND user_id = $2 AND hash = $3"
                ),
            },
            tokens_delete: $crate::Sql {
                name: "revoke all logins",
                text: concat!("DELETE FROM ", $prefix, "_tokens WHERE hk = $1 AND user_id = $2"),
            },
            require_not_deleted: $crate::Sql {
                name: "require that a user is not deleted",
                text: concat!(
                    "SELECT COUNT(*) FROM ",
                    $prefix,
                    "_deletions WHERE hk = $1 AND user_id = $2 HAVING COUNT(*) = 0"
                ),
            },
            any_user: $crate::Sql { name: "any user", text: concat!("SELECT hk FROM ", $users, " LIMIT 1") },
        }
    };
}

/// Deletes a user's rows, for the batch that deletes the account. `hk` is the user's.
#[must_use]
pub fn delete_rows(hk: i64, user: UserId) -> [Op; 2] {
    [&PASSWORD_DELETE, &RECORDS_DELETE].map(|sql| UserRows { hk, user }.any(sql, []))
}

/// Builds statements whose first arguments are `hk` and the user.
#[derive(Clone, Copy)]
pub(crate) struct UserRows {
    pub(crate) hk: i64,
    pub(crate) user: UserId,
}

impl UserRows {
    /// A statement that may touch any number of rows.
    pub(crate) fn any(self, sql: &'static Sql, rest: impl Into<Vec<Value>>) -> Op {
        Op::any(sql, [vec![self.hk.into(), self.user.into()], rest.into()].concat())
    }

    /// A statement that must touch exactly one row, or the batch conflicts.
    pub(crate) fn one(self, sql: &'static Sql, rest: impl Into<Vec<Value>>) -> Op {
        Op { expect: Expect::Rows(1), ..self.any(sql, rest) }
    }
}

/// A batch with a key of its own, so that the system may repeat it after an unknown outcome.
pub(crate) fn repeatable(hk: i64, ops: Vec<Op>) -> Result<Batch, Problem> {
    let key = IdempotencyKey { hk, key: seawall_net::random::bytes().map_err(internal)?, fingerprint: 0 };
    Ok(Batch { hk, key: Some(key), owned: None, ops, tell: Vec::new() })
}

pub(crate) struct Store {
    shards: ShardSet,
    clock: Arc<dyn Clock>,
}

impl Store {
    pub(crate) fn new(shards: ShardSet, clock: Arc<dyn Clock>) -> Store {
        Store { shards, clock }
    }

    /// Reads from the shard of `hk`, which is bound as the first argument.
    pub(crate) async fn read(&self, sql: &'static Sql, hk: i64, rest: Vec<Value>) -> Result<Rows, Problem> {
        read_shard(self.shards.of(hk), sql, [vec![hk.into()], rest].concat()).await
    }

    /// A query's rows from all shards.
    pub(crate) async fn read_all(&self, sql: &'static Sql, args: Vec<Value>) -> Result<Vec<Row>, Problem> {
        let mut rows = Vec::new();
        for shard in 0..self.shards.len() {
            rows.extend(read_shard(self.shards.get(shard), sql, args.clone()).await?);
        }
        Ok(rows)
    }

    /// Whether a query returns a row on any shard.
    pub(crate) async fn exists(&self, sql: &'static Sql) -> Result<bool, Problem> {
        for shard in 0..self.shards.len() {
            if !read_shard(self.shards.get(shard), sql, Vec::new()).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Commits a batch. False if a statement's row count was not as expected.
    pub(crate) async fn write(&self, hk: i64, ops: Vec<Op>) -> Result<bool, Problem> {
        let shard = self.shards.of(hk);
        let deadline = self.clock.now() + shard.time_limit(WRITE_TIMEOUT);
        match shard.commit(Batch::new(hk, ops), deadline).await {
            Ok(_) => Ok(true),
            Err(StorageError::Conflict { .. }) => Ok(false),
            Err(error @ StorageError::Fenced) => Err(internal(error)),
            Err(error) => Err(error.into_problem()),
        }
    }

    /// The secret that all processes share. The first to ask creates it.
    pub(crate) async fn secret(&self) -> Result<String, Problem> {
        let mut found = self.read(&SECRET, SECRET_HK, Vec::new()).await?;
        if found.is_empty() {
            self.write(SECRET_HK, vec![Op::any(&SECRET_PUT, vec![SECRET_HK.into(), random_code()?.into()])])
                .await?;
            found = self.read(&SECRET, SECRET_HK, Vec::new()).await?;
        }
        let row = found.first().ok_or_else(|| StorageError::Busy.into_problem())?;
        Ok(row.text(0).map_err(internal)?.to_owned())
    }
}

async fn read_shard(shard: &Shard, sql: &'static Sql, args: Vec<Value>) -> Result<Rows, Problem> {
    shard.query(sql, args, READ_TIMEOUT).await.map_err(StorageError::into_problem)
}
