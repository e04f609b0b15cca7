//! The table of keys. All rows have one `hk`, so they are listed and checked against each other on one shard.

use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use seawall_store::{Batch, Op, Row, Rows, Shard, Sql, Value};

use super::{CreateKey, Issued, KEYS_MAX, Key, KeyLevel, KeyState};
use crate::service::Service;
use crate::storage::{Storage, StorageError};

/// Leaves room for as many revoked keys as there can be others.
const LISTED_MAX: i64 = 2 * KEYS_MAX as i64;

macro_rules! returning_keys {
    ($name:literal, $before:literal, $after:literal) => {
        Sql {
            name: $name,
            text: concat!(
                $before,
                " id, name, level, all_links, domain, created_at, expires_at, revoked_at ",
                $after
            ),
        }
    };
}

const FIND: Sql = returning_keys!("find a key", "SELECT", "FROM links_keys WHERE hk = $1 AND id = $2");
const FIND_BY_HASH: Sql =
    returning_keys!("find a key by its hash", "SELECT", "FROM links_keys WHERE hk = $1 AND secret_hash = $2");
const LIST: Sql = returning_keys!(
    "list keys",
    "SELECT",
    "FROM links_keys WHERE hk = $1 ORDER BY revoked_at IS NOT NULL, revoked_at DESC, created_at DESC, id LIMIT $2"
);
const COUNT: Sql =
    Sql { name: "count keys", text: "SELECT count(*) FROM links_keys WHERE hk = $1 AND revoked_at IS NULL" };
const MOST_PRIVILEGED: Sql = returning_keys!(
    "find an admin key, or else any",
    "SELECT",
    "FROM links_keys WHERE hk = $1 ORDER BY level <> 'admin' LIMIT 1"
);
const INSERT: Sql = returning_keys!(
    "insert a key",
    "INSERT INTO links_keys (hk, id, secret_hash, name, level, all_links, domain, created_at, expires_at)
     VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9) RETURNING",
    ""
);
const WITH_NAME: Sql = Sql {
    name: "find the keys with a name",
    text: "SELECT id FROM links_keys WHERE hk = $1 AND name = $2 AND revoked_at IS NULL",
};
const ROTATE: Sql = returning_keys!(
    "replace a key's secret",
    "UPDATE links_keys SET secret_hash = $3, expires_at = coalesce($4, expires_at)
     WHERE hk = $1 AND id = $2 AND revoked_at IS NULL RETURNING",
    ""
);
const REVOKE: Sql = returning_keys!(
    "revoke a key",
    "UPDATE links_keys SET revoked_at = coalesce(revoked_at, $3) WHERE hk = $1 AND id = $2 RETURNING",
    ""
);

pub(super) struct Table<'a> {
    storage: &'a Storage,
    hk: i64,
    now: Wall,
}

impl Table<'_> {
    pub(super) fn of(service: &Service) -> Table<'_> {
        let storage = &*service.storage;
        Table { storage, hk: storage.shards().hk(b"api keys"), now: service.clock.wall() }
    }

    pub(super) async fn find(&self, id: &str) -> Result<Option<Key>, StorageError> {
        self.first(&self.read(&FIND, vec![self.hk.into(), id.into()]).await?)
    }

    pub(super) async fn find_by_hash(&self, hash: String) -> Result<Option<Key>, StorageError> {
        self.first(&self.read(&FIND_BY_HASH, vec![self.hk.into(), hash.into()]).await?)
    }

    pub(super) async fn list(&self) -> Result<Vec<Key>, StorageError> {
        self.read(&LIST, vec![self.hk.into(), LISTED_MAX.into()])
            .await?
            .iter()
            .map(|row| self.parse(row))
            .collect()
    }

    pub(super) async fn issued(&self) -> Result<Issued, StorageError> {
        Ok(match self.first(&self.read(&MOST_PRIVILEGED, vec![self.hk.into()]).await?)? {
            None => Issued::Nothing,
            Some(key) if key.level == KeyLevel::Admin => Issued::Admin,
            Some(_) => Issued::BelowAdmin,
        })
    }

    /// Counts the keys that are not revoked.
    pub(super) async fn count(&self) -> Result<usize, StorageError> {
        let rows = self.read(&COUNT, vec![self.hk.into()]).await?;
        Ok(rows.first().map(|row| row.int(0)).transpose()?.unwrap_or_default() as usize)
    }

    /// `None` if the name is taken.
    pub(super) async fn insert(
        &self,
        id: &str,
        hash: String,
        new: &CreateKey,
        expires_at: Option<Wall>,
        deadline: Deadline,
    ) -> Result<Option<Key>, StorageError> {
        let args = vec![
            self.hk.into(),
            id.into(),
            hash.into(),
            new.name.as_str().into(),
            new.level.as_str().into(),
            i64::from(new.all_links == Some(true)).into(),
            new.domain.as_deref().into(),
            self.now.0.into(),
            expires_at.map(|at| at.0).into(),
        ];
        let is_unique = Op::one(&WITH_NAME, vec![self.hk.into(), new.name.as_str().into()]);
        self.write(vec![Op::one(&INSERT, args), is_unique], deadline).await
    }

    /// `None` if there is no such key, or it is revoked.
    pub(super) async fn rotate(
        &self,
        id: &str,
        hash: String,
        expires_at: Option<Wall>,
        deadline: Deadline,
    ) -> Result<Option<Key>, StorageError> {
        let args = vec![self.hk.into(), id.into(), hash.into(), expires_at.map(|at| at.0).into()];
        self.write(vec![Op::one(&ROTATE, args)], deadline).await
    }

    pub(super) async fn revoke(&self, id: &str, deadline: Deadline) -> Result<Option<Key>, StorageError> {
        self.write(vec![Op::one(&REVOKE, vec![self.hk.into(), id.into(), self.now.0.into()])], deadline).await
    }

    fn shard(&self) -> &Shard {
        self.storage.shards().of(self.hk)
    }

    async fn read(&self, sql: &'static Sql, args: Vec<Value>) -> Result<Rows, StorageError> {
        Ok(self.storage.read(Priority::P1, self.shard(), sql, args).await?.rows)
    }

    async fn write(&self, ops: Vec<Op>, deadline: Deadline) -> Result<Option<Key>, StorageError> {
        match self.storage.write(self.shard(), &Batch::new(self.hk, ops), deadline).await {
            Ok(committed) => committed.rows.first().map_or(Ok(None), |rows| self.first(rows)),
            Err(StorageError::Conflict { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn first(&self, rows: &[Row]) -> Result<Option<Key>, StorageError> {
        rows.first().map(|row| self.parse(row)).transpose()
    }

    fn parse(&self, row: &Row) -> Result<Key, StorageError> {
        let (expires_at, revoked_at) = (row.opt_int(6)?.map(Wall), row.opt_int(7)?.map(Wall));
        let bad_level = || StorageError::Failed("the level of a stored key is malformed".to_owned());
        Ok(Key {
            id: row.text(0)?.to_owned(),
            name: row.text(1)?.to_owned(),
            level: KeyLevel::parse(row.text(2)?).ok_or_else(bad_level)?,
            all_links: row.int(3)? != 0,
            domain: row.opt_text(4)?.map(str::to_owned),
            state: match (revoked_at, expires_at) {
                (Some(_), _) => KeyState::Revoked,
                (None, Some(at)) if at <= self.now => KeyState::Expired,
                (None, _) => KeyState::Active,
            },
            created_at: Wall(row.int(5)?).to_string(),
            expires_at: expires_at.map(|at| at.to_string()),
            revoked_at: revoked_at.map(|at| at.to_string()),
        })
    }
}
