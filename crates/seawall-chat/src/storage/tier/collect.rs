//! Deletes the segments that the index has not named for `keep_unused`: recalled, replaced and discarded ones, and
//! those whose move never committed or was lost.
//!
//! The marks are in the keyspace, and a pass clears those of indexed segments. So an index row that a failover or a
//! restore brings back saves its segment.

use seawall_history::{CatalogCursor, CatalogEntry, Unused};
use seawall_policy::Wall;
use seawall_store::Batch;

use super::index::exclude_ops;
use super::{Tier, TierError};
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
        let is_indexed = self.is_segment_indexed(segment).await?;
        let unused = if is_indexed { Unused::default() } else { entry.unused.observed_at(now) };
        let has_expired = unused.has_expired(tier.config.keep_unused, now);
        if unused == entry.unused && !has_expired {
            return Ok(());
        }

        tier.client.check_holder(&tier.identity).await?;
        if !has_expired {
            return Ok(tier.client.mark(&tier.identity, segment, unused).await?);
        }

        // A commit also proves that the shard has not been split or replaced.
        match self.commit_tier(Batch::new(segment.hk, exclude_ops(segment))).await {
            Ok(()) => Ok(tier.client.delete(&tier.identity, segment).await?),
            Err(StorageError::Conflict { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
