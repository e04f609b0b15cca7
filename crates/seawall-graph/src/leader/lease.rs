//! The graph's side of the leader election. One process per store leads. Its term begins by claiming a new epoch on
//! every shard, which fences the previous leader.

use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::election::{self, Election, Lease};
use seawall_net::host::{Fault, Host, chain};
use seawall_policy::deadline::Deadline;
use seawall_store::Position;
use tokio::sync::watch;

use super::{Leader, Term};
use crate::storage::StorageError;

/// Time allowed for reading or writing the schema at the start of a term.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(5);

/// Takes the lease if it is free, then keeps competing for it in the background.
pub(crate) async fn start_election(leader: &Arc<Leader>, address: String, host: &Host) -> Result<(), Fault> {
    let candidate = Candidate { leader: leader.clone() };
    let (ours, leadership) = (Lease::new(address)?, leader.leadership.clone());
    let mut election = Election::new(crate::NAME, candidate, ours, leadership, host);
    election.poll().await;
    host.tasks.critical("graph-lease", election.run());
    let (mut statuses, degradation) = (leader.leadership.subscribe(), leader.degradation.clone());
    degradation.set_status(statuses.borrow_and_update().clone());
    host.tasks.critical("graph-role", async move {
        while statuses.changed().await.is_ok() {
            let status = statuses.borrow_and_update().clone();
            degradation.set_status(status);
        }
    });
    Ok(())
}

struct Candidate {
    leader: Arc<Leader>,
}

impl election::Candidate for Candidate {
    type Term = Arc<Term>;
    type Error = StorageError;

    async fn read(&self) -> Result<Option<Lease>, StorageError> {
        self.leader.storage.lease().await
    }

    fn changes(&self) -> watch::Receiver<Position> {
        self.leader.storage.watch_position(0)
    }

    async fn swap(&self, new: &Lease, seen: Option<&Lease>) -> Result<bool, StorageError> {
        self.leader.storage.acquire_lease(new, seen).await
    }

    async fn delete(&self, holder: &str) -> Result<(), StorageError> {
        self.leader.storage.release_lease(holder).await
    }

    fn is_local(&self) -> bool {
        self.leader.storage.set.get(0).is_local()
    }

    async fn begin_term(&self) -> Option<Arc<Term>> {
        let leader = &self.leader;
        let epochs = leader.storage.claim().await;
        let epochs =
            epochs.inspect_err(|error| tracing::warn!(?error, "cannot claim the shards yet")).ok()?;
        let term = Arc::new(Term::new(epochs, leader.seed));
        let deadline = Deadline::after(leader.clock.now(), SCHEMA_TIMEOUT);
        if let Err(error) = leader.reconcile_schema(&term, deadline).await {
            tracing::warn!(error = chain(&error), "cannot read or write the schema yet");
            return None;
        }
        if let Err(error) = leader.storage.complete_merged_intents(&term.epochs).await {
            tracing::warn!(error = chain(&error), "cannot complete interrupted writes yet");
            return None;
        }
        leader.begin_term(term.clone());
        let epoch = term.epochs.first().copied().unwrap_or_default().0;
        tracing::info!(epoch, "this process leads the graph");
        Some(term)
    }

    async fn outdated(&self) {
        self.leader.storage.set.until_outdated().await;
    }

    async fn fenced(&self, term: &Arc<Term>) {
        term.lost().await;
    }

    fn end_term(&self, term: Arc<Term>, _: bool) {
        self.leader.end_term(&term);
    }
}
