//! Stores the leader lease: one row on the first shard, updated by compare-and-swap.
//! `hk` is the shard-key hash.

use seawall_cluster::election::Lease;
use seawall_policy::Wall;
use seawall_store::{Sql, WriteOutcome};

use super::{Storage, StorageError, batch, expect_any, expect_one, read_shard};

const FIND: Sql =
    Sql { name: "the lease", text: "SELECT holder, address, renewed_at FROM feed_lease WHERE hk = $1" };
const INSERT: Sql = Sql {
    name: "the first lease",
    text: "INSERT INTO feed_lease (hk, holder, address, renewed_at) VALUES ($1, $2, $3, $4)
           ON CONFLICT (hk) DO NOTHING",
};
const UPDATE: Sql = Sql {
    name: "take the lease",
    text: "UPDATE feed_lease SET holder = $2, address = $3, renewed_at = $4
           WHERE hk = $1 AND holder = $5 AND renewed_at = $6",
};
const RELEASE: Sql =
    Sql { name: "release the lease", text: "DELETE FROM feed_lease WHERE hk = $1 AND holder = $2" };

impl Storage {
    pub async fn lease(&self) -> Result<Option<Lease>, StorageError> {
        let first = self.shards.get(0);
        let rows = read_shard(first, &FIND, vec![first.hk_min().into()]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let (holder, address) = (row.text(0)?.to_owned(), row.text(1)?.to_owned());
        Ok(Some(Lease { holder, address, key: String::new(), renewed_at: Wall(row.int(2)?) }))
    }

    /// Acquires or renews the lease if the row still equals `expected`. Returns false if another process
    /// changed it first.
    pub async fn acquire_lease(&self, new: &Lease, expected: Option<&Lease>) -> Result<bool, StorageError> {
        let hk = self.shards.get(0).hk_min();
        let mut args =
            vec![hk.into(), new.holder.as_str().into(), new.address.as_str().into(), new.renewed_at.0.into()];
        let op = match expected {
            None => expect_one(&INSERT, args),
            Some(expected) => {
                args.extend([expected.holder.as_str().into(), expected.renewed_at.0.into()]);
                expect_one(&UPDATE, args)
            }
        };
        let (batch, deadline) = (batch(hk, None, vec![op]), self.background_deadline());
        let written = if expected.is_some_and(|expected| expected.holder == new.holder) {
            match self.shards.get(0).write_unannounced(batch, deadline.at).await {
                WriteOutcome::Committed { rows, .. } => Ok(rows),
                WriteOutcome::Rejected(reason) => Err(reason.into()),
                WriteOutcome::Unknown => Err(StorageError::OutcomeUnknown),
            }
        } else {
            self.write(batch, deadline).await
        };
        match written {
            Ok(_) => Ok(true),
            // A retry after an unknown outcome can conflict with its own first attempt.
            Err(StorageError::Conflict) => Ok(self.lease().await?.as_ref() == Some(new)),
            Err(error) => Err(error),
        }
    }

    /// Releases the lease if `holder` still has it.
    pub async fn release_lease(&self, holder: &str) -> Result<(), StorageError> {
        let hk = self.shards.get(0).hk_min();
        let release = expect_any(&RELEASE, vec![hk.into(), holder.into()]);
        self.write(batch(hk, None, vec![release]), self.background_deadline()).await.map(|_| ())
    }
}
