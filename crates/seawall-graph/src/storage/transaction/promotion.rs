//! Keeps a transaction whole when a standby that was behind is promoted between two of its steps.
//!
//! The store notices lost commits shard by shard. Until it has reached them all, a step could commit on a shard that
//! lost nothing, although another shard lost the step before it. So steps 3 to 5 check the *lineage* that the store
//! records in each shard, which changes with every promotion. On a new one they first read all shards of the database.
//! That fails unless each has every commit that this process has seen.

use seawall_policy::deadline::Deadline;
use seawall_store::{Committed, Shard, Sql};

use super::draft::{Draft, expect_none};
use crate::call::Idempotency;
use crate::storage::{Fence, Storage, StorageError};

/// A lineage is three 64-bit numbers as text.
pub(super) const LINEAGE_BYTES_MAX: usize = 64;

const OTHER_LINEAGE: Sql = Sql {
    name: "check the server's lineage",
    text: "SELECT value FROM sw_meta WHERE name = 'server_lineage' AND value <> $1",
};

impl Storage {
    /// [`Storage::commit`] for a step that relies on earlier ones on other shards.
    pub(super) async fn commit_dependent(
        &self,
        fence: &dyn Fence,
        draft: &Draft,
        key: Option<Idempotency>,
        deadline: Deadline,
        conflicts_on_repeat: bool,
    ) -> Result<Committed, StorageError> {
        let shard = self.set.of(draft.hk);
        // Past the deadline, `commit` fails.
        loop {
            let lineage = self.lineages[shard.index() as usize].lock().clone();
            let mut guard_index = 0;
            let guarded = || {
                let mut batch = draft.batch(fence, shard, key);
                guard_index = batch.ops.len();
                batch.ops.push(expect_none(&OTHER_LINEAGE, vec![lineage.as_str().into()]));
                batch
            };

            let (outcome, _) = self.commit(shard, deadline, conflicts_on_repeat, guarded).await;
            if !matches!(outcome, Err(StorageError::Conflict { op }) if op == guard_index) {
                return outcome;
            }
            Box::pin(self.confirm_lineage(shard)).await?;
        }
    }

    async fn confirm_lineage(&self, shard: &Shard) -> Result<(), StorageError> {
        // Before the other reads, so that a promotion between them leaves an outdated value.
        let lineage = self.lineage(shard).await?;
        for index in 0..self.shards() {
            let other = self.set.get(index);
            if other.shares_database(shard) {
                self.lineage(other).await?;
            }
        }

        *self.lineages[shard.index() as usize].lock() = lineage;
        Ok(())
    }

    /// Empty if the shard has none, as on SQLite.
    async fn lineage(&self, shard: &Shard) -> Result<String, StorageError> {
        let found = self.read(shard, &OTHER_LINEAGE, vec!["".into()]).await?;
        let Some(row) = found.rows.first() else { return Ok(String::new()) };
        Ok(row.text(0)?.to_owned())
    }
}
