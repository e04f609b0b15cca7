//! `GRAPH.SYNC`: a read barrier, like ZooKeeper's `sync`. It serves clients that must see other clients' writes and so
//! have no ticket for them. One barrier costs a read of each shard's position, and the reads after it hit the cache.

use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_policy::deadline::Deadline;
use tokio::time::{sleep, timeout};

use super::Follower;
use crate::call::GraphError;

/// A tenth of the usual lag.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

impl Follower {
    /// Waits until this follower has applied every write that was acknowledged before the call. A shard whose change
    /// stream is unconfirmed is left out, because its reads are refused or marked.
    ///
    /// # Errors
    /// [`GraphError::Unavailable`], [`GraphError::Busy`], [`GraphError::DeadlineExceeded`].
    pub async fn sync(&self, deadline: Deadline) -> Result<(), GraphError> {
        let shards = try_join_all((0..self.upstream.shards()).map(|shard| self.sync_shard(shard)));
        let synced = timeout(deadline.remaining(self.clock.now()), shards).await;
        synced.map_err(|_| GraphError::DeadlineExceeded)?.map(drop)
    }

    async fn sync_shard(&self, shard: u32) -> Result<(), GraphError> {
        let is_only_writer = self.upstream.is_only_writer_since(self.streams.get(shard).confirmed_at());
        if is_only_writer || !self.is_confirmed(shard) {
            return Ok(());
        }
        let target = self.upstream.position(shard).await?;
        while self.applied(shard) < target && self.is_confirmed(shard) {
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }
}
