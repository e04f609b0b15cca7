//! Stores ranking model versions and which one is active. `hk` is the shard-key hash.

use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Op, Sql};

use super::{Storage, StorageError, read_shard};

const ADD: Sql = Sql {
    name: "add a model",
    text: "INSERT INTO feed_models (hk, version, created_at, text)
           SELECT $1, COALESCE(MAX(version), 0) + 1, $2, $3 FROM feed_models WHERE hk = $1 RETURNING version",
};
const PRUNE: Sql =
    Sql { name: "delete old models", text: "DELETE FROM feed_models WHERE hk = $1 AND version <= $2" };
const ACTIVATE: Sql = Sql {
    name: "use a model",
    text: "INSERT INTO feed_model_in_use (hk, version)
           SELECT $1, $2 WHERE $2 = 0 OR EXISTS (SELECT 1 FROM feed_models WHERE hk = $1 AND version = $2)
           ON CONFLICT (hk) DO UPDATE SET version = EXCLUDED.version",
};
const LIST: Sql = Sql {
    name: "the models",
    text: "SELECT m.version, m.created_at, m.text, COALESCE(u.version = m.version, FALSE)
           FROM feed_models AS m LEFT JOIN feed_model_in_use AS u ON u.hk = m.hk
           WHERE m.hk = $1 ORDER BY m.version DESC",
};
const ACTIVE: Sql = Sql {
    name: "the active model",
    text: "SELECT m.version, m.created_at, m.text, TRUE
           FROM feed_models AS m JOIN feed_model_in_use AS u ON u.hk = m.hk AND u.version = m.version WHERE m.hk = $1",
};

/// Versions retained for rollback.
pub const MODELS_MAX: i64 = 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredModel {
    /// Starts at 1; 0 is the built-in model.
    pub version: u64,
    /// When it was published.
    pub created_at: Wall,
    /// The model's JSON.
    pub text: String,
    /// Whether this is the active model.
    pub in_use: bool,
}

impl Storage {
    /// Stores a model, activates it and returns its version.
    pub async fn add_model(&self, text: &str, deadline: Deadline) -> Result<u64, StorageError> {
        let hk = self.shards.get(0).hk_min();
        let add = Op::one(&ADD, vec![hk.into(), self.clock.wall().0.into(), text.into()]);
        let rows = self.write(Batch::new(hk, vec![add]), deadline).await?;
        let version = rows.first().and_then(|rows| rows.first()).map_or(Ok(0), |row| row.int(0))?;
        let prune = Op::any(&PRUNE, vec![hk.into(), (version - MODELS_MAX).into()]);
        let activate = Op::one(&ACTIVATE, vec![hk.into(), version.into()]);
        self.write(Batch::new(hk, vec![activate, prune]), deadline).await?;
        Ok(version.cast_unsigned())
    }

    /// Activates a version; 0 is the built-in model. Returns false if the version does not exist.
    pub async fn activate_model(&self, version: u64, deadline: Deadline) -> Result<bool, StorageError> {
        let hk = self.shards.get(0).hk_min();
        let activate = Op::one(&ACTIVATE, vec![hk.into(), i64::try_from(version).unwrap_or(i64::MAX).into()]);
        match self.write(Batch::new(hk, vec![activate]), deadline).await {
            Ok(_) => Ok(true),
            Err(StorageError::Conflict { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Lists the stored models, newest first.
    pub async fn models(&self) -> Result<Vec<StoredModel>, StorageError> {
        self.read_models(&LIST).await
    }

    /// Reads only the active model; `None` is the built-in one.
    pub async fn active_model(&self) -> Result<Option<StoredModel>, StorageError> {
        Ok(self.read_models(&ACTIVE).await?.pop())
    }

    async fn read_models(&self, sql: &'static Sql) -> Result<Vec<StoredModel>, StorageError> {
        let shard = self.shards.get(0);
        let rows = read_shard(shard, sql, vec![shard.hk_min().into()]).await?;
        let stored = rows.iter().map(|row| {
            Ok(StoredModel {
                version: row.int(0)?.cast_unsigned(),
                created_at: Wall(row.int(1)?),
                text: row.text(2)?.to_owned(),
                in_use: row.bool(3)?,
            })
        });
        stored.collect()
    }
}
