//! Deletes the segments that the index has not named for `keep_unused`: recalled, replaced and discarded ones, and
//! those whose move never committed or was lost.
//!
//! The marks are in the keyspace, and a pass clears those of indexed segments. So an index row that a failover or a
//! restore brings back saves its segment. Only a holder without a clone marks and deletes, but every copy of the
//! installation clears marks: a mistaken take-over must not cost a running original its messages.

use seawall_history::{CatalogCursor, CatalogEntry, Unused};
use seawall_policy::Wall;
use seawall_store::Batch;

use super::index::exclude_ops;
use super::{Beat, Tier, TierError};
use crate::storage::{Storage, StorageError};

impl Storage {
    /// Examines one page of the catalog. Returns the next cursor, or `None` at the end.
    pub(crate) async fn collect_step(
        &self,
        tier: &Tier,
        cursor: CatalogCursor,
        now: Wall,
    ) -> Result<Option<CatalogCursor>, TierError> {
        let page = tier.client.catalog(&tier.identity, cursor).await?;
        for entry in page.entries {
            self.collect_entry(tier, entry, now).await?;
        }
        Ok(page.next)
    }

    async fn collect_entry(&self, tier: &Tier, entry: CatalogEntry, now: Wall) -> Result<(), TierError> {
        let segment = &entry.segment;
        if self.is_segment_indexed(segment).await? {
            if entry.unused != Unused::default() {
                tier.client.mark(&tier.identity, segment, Unused::default()).await?;
            }
            return Ok(());
        }

        let unused = entry.unused.observed_at(now, tier.config.keep_unused);
        if unused == Some(entry.unused) {
            return Ok(());
        }
        // The monitor reports why not.
        if !self.heartbeat(tier, Beat::Check).await? {
            return Ok(());
        }
        if let Some(unused) = unused {
            return Ok(tier.client.mark(&tier.identity, segment, unused).await?);
        }

        // A commit also proves that the shard has not been split or replaced.
        match self.commit_tier(Batch::new(segment.hk, exclude_ops(segment))).await {
            Err(StorageError::Conflict { .. }) => return Ok(()),
            result => result?,
        }
        tier.client.delete(&tier.identity, segment).await?;
        tier.collected.inc();
        Ok(())
    }
}
