//! Reads that stay in this process's region.
//!
//! Clients present no position. They read their own writes all the same, because outside a shard's home a write is
//! acknowledged only once the region's standby has it.

use seawall_store::{Freshness, Position, ReadResponse, Rows, Sql, Value};

use super::{READ_TIMEOUT, Storage, StorageError};

impl Storage {
    /// Whether other regions write to the store too, and cannot reach this region's Redis.
    pub(crate) fn has_regions(&self) -> bool {
        self.shards.get(0).region().is_some()
    }

    /// Like [`Storage::read`], from the region's standby if that has a row. A new one may not have been replicated yet.
    pub(super) async fn find_local(
        &self,
        sql: &'static Sql,
        hk: i64,
        rest: Vec<Value>,
    ) -> Result<ReadResponse<Rows>, StorageError> {
        let shard = self.shards.of(hk);
        let freshness = shard.freshness_local();
        if freshness != Freshness::Primary {
            let args = std::iter::once(hk.into()).chain(rest.iter().cloned()).collect();
            let read = shard.read_within(freshness, sql, args, READ_TIMEOUT);
            let found = Box::pin(self.guard_read(hk, read)).await?;
            if !found.rows.is_empty() {
                return Ok(found);
            }
        }
        self.read(sql, hk, rest).await
    }

    /// Waits until the reads of this region include a command's commit.
    pub(crate) async fn until_local(&self, commit: Option<(u32, Position)>) {
        // The owner may have opened the set after a split.
        if let Some((shard, at)) = commit.filter(|(shard, _)| *shard < self.shards() && self.has_regions()) {
            Box::pin(self.shards.get(shard).until_local(at)).await;
        }
    }
}
