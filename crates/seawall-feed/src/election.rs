//! The feed's side of the leader election. One process per store serves: it caches the feeds and works on the fan-out
//! queue. Other processes stand by and forward requests to it.
//!
//! No fencing is needed: every job is idempotent, and a process that starts serving begins with an empty cache and
//! rebuilds feeds from the graph. A leader that cannot reach the graph hands over to a standby that can.

use std::sync::Arc;

use seawall_cluster::election::{self, Lease};
use seawall_store::Position;
use tokio::sync::watch;

use crate::cache::{CacheNode, FeedCache};
use crate::graph::Graph;
use crate::storage::{Storage, StorageError};

pub(crate) struct Candidate {
    pub(crate) storage: Storage,
    pub(crate) cache: Arc<FeedCache>,
    pub(crate) graph: Graph,
}

impl election::Candidate for Candidate {
    type Term = ();
    type Error = StorageError;

    async fn read(&self) -> Result<Option<Lease>, StorageError> {
        self.storage.lease().await
    }

    fn changes(&self) -> watch::Receiver<Position> {
        self.storage.changed(0)
    }

    async fn swap(&self, new: &Lease, seen: Option<&Lease>) -> Result<bool, StorageError> {
        self.storage.acquire_lease(new, seen).await
    }

    async fn delete(&self, holder: &str) -> Result<(), StorageError> {
        self.storage.release_lease(holder).await
    }

    fn is_local(&self) -> bool {
        self.storage.shards.get(0).is_local()
    }

    fn is_eligible(&self) -> bool {
        self.graph.is_connected()
    }

    async fn outdated(&self) {
        self.storage.shards.until_outdated().await;
    }

    async fn begin_term(&self) -> Option<()> {
        tracing::info!("this process serves the feed");
        // Another process may have consumed jobs meanwhile, and our cached feeds lack the posts it delivered.
        self.cache.nodes().for_each(CacheNode::clear);
        Some(())
    }

    fn end_term(&self, (): (), _: bool) {}
}
