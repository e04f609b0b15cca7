//! Leadership and schema metadata: the lease and the schema (one row each on shard 0, updated by
//! compare-and-swap), epoch claims, and follower cursors. `hk` is the shard-key hash.

use seawall_cluster::election::Lease;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Epoch, Op, Position, Sql, Value, WriteOutcome};
use tokio::time::timeout;

use super::error::{CommitError, Committed, ShardError};
use super::rows::{any, int, one};
use super::{OWNER_SCOPE, Storage, StorageError, WRITE_TIMEOUT, batch};

pub(super) const LEASE: Sql =
    Sql { name: "the lease", text: "SELECT holder, address, renewed_at FROM graph_leader WHERE hk = $1" };
pub(super) const LEASE_INSERT: Sql = Sql {
    name: "the first lease",
    text: "INSERT INTO graph_leader (hk, holder, address, renewed_at) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk) DO NOTHING RETURNING hk",
};
pub(super) const LEASE_UPDATE: Sql = Sql {
    name: "take the lease",
    text: "UPDATE graph_leader SET holder = $2, address = $3, renewed_at = $4
           WHERE hk = $1 AND holder = $5 AND renewed_at = $6",
};
pub(super) const LEASE_RELEASE: Sql =
    Sql { name: "release the lease", text: "DELETE FROM graph_leader WHERE hk = $1 AND holder = $2" };
pub(super) const SCHEMA_GET: Sql =
    Sql { name: "the schema", text: "SELECT number, text FROM graph_schema WHERE hk = $1" };
pub(super) const SCHEMA_INSERT: Sql = Sql {
    name: "the first schema",
    text: "INSERT INTO graph_schema (hk, number, text) VALUES ($1, 1, $2)
           ON CONFLICT (hk) DO NOTHING RETURNING hk",
};
pub(super) const SCHEMA_UPDATE: Sql = Sql {
    name: "the next schema",
    text: "UPDATE graph_schema SET number = number + 1, text = $2 WHERE hk = $1 AND number = $3",
};

impl Storage {
    /// The stored schema's revision and text, if any.
    pub async fn schema(&self) -> Result<Option<(u64, String)>, StorageError> {
        let first = self.set.get(0);
        let found = self.read(first, &SCHEMA_GET, vec![first.hk_min().into()]).await?;
        found.rows.first().map(|row| Ok((int(row, 0)?, row.text(1)?.to_owned()))).transpose()
    }

    /// Stores a schema if the current revision is `expected` (0 for none). Returns `false` if it is not.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn put_schema(
        &self,
        epochs: &[Epoch],
        expected: u64,
        text: &str,
        deadline: Deadline,
    ) -> Result<bool, ShardError> {
        let first = self.set.get(0);
        let hk = first.hk_min();
        let build = || {
            let mut args: Vec<Value> = vec![hk.into(), text.into()];
            let put = if expected == 0 {
                one(&SCHEMA_INSERT, args)
            } else {
                args.push(Value::Int(i64::try_from(expected).unwrap_or(i64::MAX)));
                one(&SCHEMA_UPDATE, args)
            };
            batch(epochs, first, hk, None, vec![put], Vec::new())
        };
        match self.commit(first, deadline, true, build).await {
            (Ok(_), _) => Ok(true),
            // A resubmission after an unknown outcome may conflict with its own first attempt.
            (Err(CommitError::Conflict), repeated) => {
                let stored = self.schema().await.map_err(ShardError::on(0))?;
                Ok(repeated && stored == Some((expected + 1, text.to_owned())))
            }
            (Err(CommitError::Storage(error)), _) => Err(ShardError { shard: 0, error }),
        }
    }

    pub async fn lease(&self) -> Result<Option<Lease>, StorageError> {
        let first = self.set.get(0);
        let found = self.read(first, &LEASE, vec![first.hk_min().into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        let (holder, address) = (row.text(0)?.to_owned(), row.text(1)?.to_owned());
        Ok(Some(Lease { holder, address, key: String::new(), renewed_at: Wall(row.int(2)?) }))
    }

    /// Acquires or renews the lease: replaces `expected` with `new`. Returns `false` if another process
    /// changed it first.
    ///
    /// # Errors
    /// See [`StorageError`]. The lease may still have been written; check with [`Storage::lease`].
    pub async fn acquire_lease(&self, new: &Lease, expected: Option<&Lease>) -> Result<bool, StorageError> {
        let committed = if expected.is_some_and(|expected| expected.holder == new.holder) {
            let (first, deadline) = (self.set.get(0), self.internal_deadline());
            let renewal = unfenced(first.hk_min(), lease_op(first.hk_min(), new, expected));
            Committed::from_written(first.write_unannounced(renewal, deadline.at).await)
        } else {
            self.commit_unfenced(|hk| lease_op(hk, new, expected)).await
        };
        match committed {
            Ok(_) => Ok(true),
            // A resubmission after an unknown outcome may conflict with its own first attempt.
            Err(CommitError::Conflict) => Ok(self.lease().await?.as_ref() == Some(new)),
            Err(CommitError::Storage(error)) => Err(error),
        }
    }

    /// Releases the lease if `holder` still has it, so the next leader need not wait.
    pub async fn release_lease(&self, holder: &str) -> Result<(), StorageError> {
        self.commit_unfenced(|hk| any(&LEASE_RELEASE, vec![hk.into(), holder.into()])).await?;
        Ok(())
    }

    /// Claims a new epoch on every shard, which fences the previous leader.
    ///
    /// # Errors
    /// See [`StorageError`]. It is safe to claim again.
    pub async fn claim(&self) -> Result<Vec<Epoch>, StorageError> {
        let mut epochs = Vec::new();
        for shard in self.set.iter() {
            epochs.push(shard.claim(OWNER_SCOPE).await?);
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
        let saving = self.set.get(shard).cursor_save(name, at);
        let written = timeout(WRITE_TIMEOUT, saving).await.unwrap_or(WriteOutcome::Unknown);
        Committed::from_written(written)?;
        Ok(())
    }

    /// Commits a repeatable statement on shard 0 without an epoch.
    async fn commit_unfenced(&self, op: impl Fn(i64) -> Op) -> Result<Committed, CommitError> {
        let first = self.set.get(0);
        let hk = first.hk_min();
        let build = || unfenced(hk, op(hk));
        self.commit(first, self.internal_deadline(), true, build).await.0
    }
}

fn unfenced(hk: i64, op: Op) -> Batch {
    Batch { hk, key: None, owned: None, ops: vec![op], tell: Vec::new() }
}

fn lease_op(hk: i64, new: &Lease, expected: Option<&Lease>) -> Op {
    let mut args: Vec<Value> = vec![hk.into(), new.holder.as_str().into(), new.address.as_str().into()];
    args.push(new.renewed_at.0.into());
    let Some(expected) = expected else { return one(&LEASE_INSERT, args) };
    args.extend([expected.holder.as_str().into(), expected.renewed_at.0.into()]);
    one(&LEASE_UPDATE, args)
}
