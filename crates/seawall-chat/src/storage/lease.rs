//! The owner process's lease: one row on the first shard, updated by compare-and-swap.
//! `hk` is the shard-key hash.

use seawall_cluster::election::Lease;
use seawall_policy::Wall;
use seawall_store::{Op, Sql};

use super::rows::{expect_any, expect_one};
use super::{Committed, Storage, StorageError, batch, read_shard};

const FIND: Sql = Sql {
    name: "the owner's lease",
    text: "SELECT holder, address, secret, renewed_at FROM chat_owner WHERE hk = $1",
};
const INSERT: Sql = Sql {
    name: "the first lease",
    text: "INSERT INTO chat_owner (hk, holder, address, secret, renewed_at) VALUES ($1, $2, $3, $4, $5)
           ON CONFLICT (hk) DO NOTHING RETURNING hk",
};
const SWAP: Sql = Sql {
    name: "take the lease",
    text: "UPDATE chat_owner SET holder = $2, address = $3, secret = $4, renewed_at = $5
           WHERE hk = $1 AND holder = $6 AND renewed_at = $7",
};
const RELEASE: Sql =
    Sql { name: "release the lease", text: "DELETE FROM chat_owner WHERE hk = $1 AND holder = $2" };

impl Storage {
    pub async fn lease(&self) -> Result<Option<Lease>, StorageError> {
        let first = self.shards.get(0);
        let found = read_shard(first, &FIND, vec![first.hk_min().into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(None) };
        Ok(Some(Lease {
            holder: row.text(0)?.to_owned(),
            address: row.text(1)?.to_owned(),
            key: row.text(2)?.to_owned(),
            renewed_at: Wall(row.int(3)?),
        }))
    }

    /// Acquires or renews the lease: writes `new` if the row still equals `expected`. Returns false if
    /// another process changed it first.
    ///
    /// After an error the write may still have succeeded; check with [`Storage::lease`].
    pub async fn lease_acquire(&self, new: &Lease, expected: Option<&Lease>) -> Result<bool, StorageError> {
        let ops = vec![self.acquire_op(new, expected)];
        let first = self.shards.get(0);
        let batch = batch(first.hk_min(), None, ops);
        let result = if expected.is_some_and(|expected| expected.holder == new.holder) {
            Committed::from_written(first.write_unannounced(batch, self.write_deadline().at).await)
        } else {
            self.write_resolved(batch).await
        };
        match result {
            Ok(_) => Ok(true),
            // A retry after an unknown outcome can conflict with its own first attempt.
            Err(StorageError::Conflict { .. }) => Ok(self.lease().await?.as_ref() == Some(new)),
            Err(error) => Err(error),
        }
    }

    fn acquire_op(&self, new: &Lease, expected: Option<&Lease>) -> Op {
        let mut args = vec![
            self.shards.get(0).hk_min().into(),
            new.holder.as_str().into(),
            new.address.as_str().into(),
            new.key.as_str().into(),
            new.renewed_at.0.into(),
        ];
        let Some(expected) = expected else { return expect_one(&INSERT, args) };
        args.extend([expected.holder.as_str().into(), expected.renewed_at.0.into()]);
        expect_one(&SWAP, args)
    }

    /// Releases the lease if `holder` still holds it, so that the next owner need not wait.
    pub async fn lease_release(&self, holder: &str) -> Result<(), StorageError> {
        let hk = self.shards.get(0).hk_min();
        self.write_resolved(batch(hk, None, vec![expect_any(&RELEASE, vec![hk.into(), holder.into()])]))
            .await
            .map(|_| ())
    }
}
