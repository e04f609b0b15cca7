//! Deletes the associations of objects that were deleted with `CASCADE`.
//!
//! The leader of a job's id deletes them in small transactions, between which other writes proceed. The lists are the
//! job's only progress, so the next leader continues with whatever is left. Jobs take turns, so that a large one does not
//! delay the others. Without a job, no query is sent.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_cluster::ownership::{Range, Term};
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;

use super::Leader;
use crate::call::{AssocType, GraphError, Time, Write};
use crate::id::Id;
use crate::message::RangeQuery;
use crate::transaction::{Operation, RowKey};

/// Associations per transaction: a few milliseconds of a shard's writer.
const BATCH_EDGES: usize = 100;
/// Associations per list in one turn.
const TURN_EDGES: u32 = 1000;
/// Jobs of a shard that take their turn together, and share commits.
const CONCURRENT_JOBS: usize = 8;
/// How long a turn waits for a write in progress: long enough to settle one that was interrupted.
const WRITE_WAIT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a pass over a shard's jobs did.
#[derive(Default)]
struct Round {
    has_more: bool,
    error: Option<GraphError>,
}

impl Leader {
    /// Runs the jobs of a shard until shutdown.
    pub(super) async fn purge(self: Arc<Leader>, shard: u32, tasks: Tasks) {
        let mut is_failing = false;
        while !tasks.is_stopping() {
            let round = self.purge_round(shard).await;
            if let Some(error) =
                round.error.as_ref().filter(|error| !is_failing && **error != GraphError::Standby)
            {
                tracing::warn!(shard, %error, "cannot run cascading deletes; retrying");
            }
            is_failing = round.error.is_some();

            if round.has_more {
                continue;
            }
            if is_failing {
                tasks.sleep(RETRY_DELAY).await;
            } else {
                self.storage.wait_for_purges(shard).await;
            }
        }
    }

    /// Gives each job a turn. One that fails does not stop the others.
    async fn purge_round(self: &Arc<Leader>, shard: u32) -> Round {
        let mut round = Round::default();
        let mut after = None;
        while self.ranges.load(Ordering::Acquire) > 0 {
            let jobs = match self.storage.purge_jobs(shard, after, CONCURRENT_JOBS).await {
                Ok(jobs) => jobs,
                Err(error) => return Round { error: Some(self.read_error(shard, &error)), ..round },
            };
            let Some(last) = jobs.last() else { break };
            after = Some(*last);

            for result in join_all(jobs.into_iter().map(|job| self.purge_turn(job))).await {
                match result {
                    Ok(has_more) => round.has_more |= has_more,
                    Err(error) => round.error = Some(error),
                }
            }
        }
        round
    }

    /// Returns whether the job needs another turn. A turn that finds nothing finishes it.
    async fn purge_turn(self: &Arc<Leader>, id: Id) -> Result<bool, GraphError> {
        let Some(term) = self.own_term(id)? else { return Ok(false) };
        let shard = self.storage.shard_of(id);
        // Before the lists, so that an add that ends between the two reads shows in one of them.
        let in_progress = self.read_store(shard, self.storage.edge_in_progress(id)).await?;

        let mut has_more = false;
        for atype in self.read_store(shard, self.storage.lists_of(id)).await? {
            has_more |= self.purge_list(id, atype).await?;
        }
        if has_more {
            return Ok(true);
        }

        if let Some(edge) = in_progress {
            let deadline = Deadline::after(self.clock.now(), WRITE_WAIT);
            self.storage.wait_for_row(&*term, RowKey::Edge(edge), deadline).await;
            return Ok(true);
        }
        let finished = self.storage.finish_purge(&*term, id).await;
        finished.map(|()| false).map_err(|error| self.background_error(&term, shard, error))
    }

    /// `None` if another process leads the id.
    fn own_term(&self, id: Id) -> Result<Option<Arc<Term>>, GraphError> {
        let view = self.ownership.view();
        let range = Range::of(id.hk());
        if view.remote_owner(range).is_some() {
            return Ok(None);
        }
        view.term(range).filter(|term| term.is_held()).cloned().map(Some).ok_or(GraphError::Standby)
    }

    /// Deletes the newest associations of a list, and returns whether it had any.
    async fn purge_list(self: &Arc<Leader>, id1: Id, atype: AssocType) -> Result<bool, GraphError> {
        // No client can read a retired type, and its inverse is unknown.
        if self.schema.load().schema.assoc_kind(atype).is_none() {
            return Ok(false);
        }

        let newest = RangeQuery { id1, atype, high: Time::MAX, low: Time::MIN, skip: 0, limit: TURN_EDGES };
        let edges = self.read_store(self.storage.shard_of(id1), self.storage.range(&newest)).await?;
        let id2s: Vec<Id> = edges.iter().map(|edge| edge.id2).collect();

        for batch in id2s.chunks(BATCH_EDGES) {
            let ops =
                batch.iter().map(|&id2| Operation::Write(Write::AssocDelete { id1, atype, id2 })).collect();
            self.transact_in_background(ops).await?;
        }
        Ok(!id2s.is_empty())
    }
}
