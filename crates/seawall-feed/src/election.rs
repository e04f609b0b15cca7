//! The feed's side of the leader election. One process per store serves: it caches the feeds and works on the fan-out
//! queue. Other processes stand by.
//!
//! No fencing is needed: every job is idempotent, and a process that starts serving begins with an empty cache and
//! rebuilds feeds from the graph.

use seawall_cluster::election::{self, Lease};
use seawall_net::host::State;
use seawall_net::tasks::Tasks;
use tokio::sync::watch;

use crate::storage::{Storage, StorageError};

/// What `/-/ready` reports while another process serves.
pub(crate) const STANDBY: State = State::Starting("standing by: another process serves this feed");

pub(crate) struct Candidate {
    pub(crate) storage: Storage,
    pub(crate) tasks: Tasks,
    /// Whether this process holds the lease.
    pub(crate) is_leader: watch::Sender<bool>,
    /// Set once the last response of a shutdown has been sent.
    pub(crate) is_drained: watch::Receiver<bool>,
}

impl election::Candidate for Candidate {
    type Term = ();
    type Error = StorageError;

    async fn read(&self) -> Result<Option<Lease>, StorageError> {
        self.storage.lease().await
    }

    async fn swap(&self, new: &Lease, seen: Option<&Lease>) -> Result<bool, StorageError> {
        self.storage.acquire_lease(new, seen).await
    }

    async fn delete(&self, holder: &str) -> Result<(), StorageError> {
        self.storage.release_lease(holder).await
    }

    async fn begin_term(&self) -> Option<()> {
        tracing::info!("this process serves the feed");
        self.is_leader.send_replace(true);
        Some(())
    }

    fn end_term(&self, (): (), _: bool) {
        self.is_leader.send_replace(false);
    }

    /// The leader keeps the lease until it has drained; a standby has nothing to wait for.
    async fn resign(&self, term: Option<&()>) {
        if term.is_some() {
            drop(self.is_drained.clone().wait_for(|is_drained| *is_drained).await);
        } else {
            self.tasks.stopping().await;
        }
    }
}
