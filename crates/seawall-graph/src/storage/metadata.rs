//! The schema (one row on shard 0, updated by compare-and-swap), epoch claims, and follower cursors. `hk` is the
//! shard-key hash.

use std::sync::atomic::Ordering;

use seawall_cluster::ownership::Range;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Committed, Epoch, Op, Position, Sql, Value, WriteOutcome};

use super::rows::int;
use super::{IndexState, OWNER_SCOPE, Storage, StorageError, WRITE_TIMEOUT, events};

const SCHEMA_GET: Sql =
    Sql { name: "the schema", text: "SELECT number, text, is_locked FROM graph_schema WHERE hk = $1" };
const SCHEMA_INSERT: Sql = Sql {
    name: "the first schema",
    text: "INSERT INTO graph_schema (hk, text, is_locked, number) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk) DO NOTHING RETURNING hk",
};
const SCHEMA_UPDATE: Sql = Sql {
    name: "the next schema",
    text: "UPDATE graph_schema SET text = $2, is_locked = $3, number = $4 WHERE hk = $1 AND number + 1 = $4",
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSchema {
    /// From 1. Locking and unlocking count too.
    pub revision: u64,
    pub text: String,
    /// A change is checking which types are in use.
    pub is_locked: bool,
}

impl Storage {
    pub async fn schema(&self) -> Result<Option<StoredSchema>, StorageError> {
        let first = self.set.get(0);
        let found = self.read(first, &SCHEMA_GET, vec![first.hk_min().into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        Ok(Some(StoredSchema {
            revision: int(row, 0)?,
            text: row.text(1)?.to_owned(),
            is_locked: row.int(2)? != 0,
        }))
    }

    /// The newest revision that [`Storage::changes`] has come across.
    pub(crate) fn schema_announced(&self) -> u64 {
        self.schema_announced.load(Ordering::Acquire)
    }

    /// Stores a schema and announces it in the change stream. Returns `false` unless its revision is the next one.
    pub async fn put_schema(&self, new: &StoredSchema, deadline: Deadline) -> Result<bool, StorageError> {
        self.put_schema_with(new, &[], deadline).await
    }

    /// Also saves the states of indexes, in the same commit.
    pub(crate) async fn put_schema_with(
        &self,
        new: &StoredSchema,
        indexes: &[IndexState],
        deadline: Deadline,
    ) -> Result<bool, StorageError> {
        let mut index_ops = Vec::new();
        for state in indexes {
            index_ops.push(self.index_state_op(state.index, Some(state))?);
        }

        let first = self.set.get(0);
        let (hk, sql) = (first.hk_min(), if new.revision == 1 { &SCHEMA_INSERT } else { &SCHEMA_UPDATE });
        let build = || {
            let (is_locked, revision) =
                (Value::Int(new.is_locked.into()), Value::Int(new.revision.cast_signed()));
            let put = Op::one(sql, vec![hk.into(), new.text.as_str().into(), is_locked, revision]);
            let ops = std::iter::once(put).chain(index_ops.clone()).collect();
            Batch { hk, key: None, owned: None, ops, tell: vec![events::schema(new.revision)] }
        };
        match self.commit(first, deadline, true, build).await {
            (Ok(_), _) => Ok(true),
            // A resubmission after an unknown outcome may conflict with its own first attempt.
            (Err(StorageError::Conflict { .. }), repeated) => {
                Ok(repeated && self.schema().await?.as_ref() == Some(new))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Fences the leaders of all ranges, on every shard.
    ///
    /// # Errors
    /// See [`StorageError`]. It is safe to claim again.
    pub async fn claim(&self) -> Result<Vec<Epoch>, StorageError> {
        let ranges = Range::all().map(|range| format!("{OWNER_SCOPE}/{range}"));
        let scopes = Vec::from_iter(std::iter::once(OWNER_SCOPE.to_owned()).chain(ranges));
        let mut epochs = Vec::new();
        for shard in self.set.iter() {
            epochs.push(shard.claim_all(&scopes).await?[0]);
        }
        Ok(epochs)
    }

    /// The saved position of the follower `name` on a shard, if any.
    pub async fn cursor(&self, shard: u32, name: &str) -> Result<Option<Position>, StorageError> {
        Ok(self.set.get(shard).cursor(name).await?)
    }

    /// Saves the position of the follower `name`. The shard retains later changes, for days if necessary, and
    /// may discard earlier ones.
    ///
    /// # Errors
    /// See [`StorageError`]. It is safe to retry.
    pub async fn save_cursor(&self, shard: u32, name: &str, at: Position) -> Result<(), StorageError> {
        let shard = self.set.get(shard);
        let saving = shard.cursor_save(name, at);
        let written = shard.timeout(WRITE_TIMEOUT, saving).await.unwrap_or(WriteOutcome::Unknown);
        Committed::from_written(written)?;
        Ok(())
    }
}
