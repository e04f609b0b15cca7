//! The inverse scan: after a shard has started a new history, makes each association match its inverse again.
//!
//! The two directions of a cross-shard association are separate commits, so a shard can lose one while the other
//! shard keeps its own, with no intent left to tell. The scan reads every association once. It sends one query at a
//! time, which bounds its load, and runs beside normal traffic. The leader of the first range runs it, and has
//! each difference repaired by the leader of the pair. If that range moves, its next leader starts again.

use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::ownership::{Range, Term};
use seawall_net::host::chain;
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;

use super::Leader;
use super::writes::write_error;
use crate::call::GraphError;
use crate::limits::INTENT_AGE;
use crate::peer::{Request, Response};
use crate::storage::{EdgeKey, IdPair, ShardError, StorageError, WriteError};

/// Associations read at a time.
const PAGE_ROWS: usize = 500;
/// Delay before a failed step is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The progress of a scan.
#[derive(Default)]
struct Scan {
    /// Whether each shard has kept all commits since the last complete scan; empty until that is read.
    is_intact: Vec<bool>,
    shard: u32,
    after: Option<EdgeKey>,
    repaired: u64,
}

impl Leader {
    /// Scans if necessary, once this process leads the first range. Histories change only with a restart, so once is enough.
    pub(super) async fn repair_inverses(self: Arc<Leader>, tasks: Tasks) {
        if self.storage.set.topology().history() == 0 {
            return;
        }
        let (mut scan, mut views) = (Scan::default(), self.ownership.subscribe());
        while !tasks.is_stopping() {
            let term = views.borrow_and_update().term(Range::FIRST).filter(|term| term.is_held()).cloned();
            let Some(term) = term else {
                drop(views.changed().await);
                continue;
            };
            match self.scan_step(&term, &mut scan).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(error = chain(&error), "cannot check the inverses; retrying");
                    tasks.sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Advances by a page at most. Returns whether the scan is complete.
    async fn scan_step(self: &Arc<Leader>, term: &Term, scan: &mut Scan) -> Result<bool, StorageError> {
        let shards = self.storage.shards();
        if scan.is_intact.is_empty() {
            let (topology, verified) =
                (self.storage.set.topology(), self.storage.verified_histories().await?);
            scan.is_intact = (0..shards).map(|shard| topology.continues(shard, &verified)).collect();
            if !scan.is_intact.contains(&false) {
                return Ok(true);
            }
            tracing::info!("a shard may have lost commits; checking the inverses of all associations");
        }
        // A single shard commits both directions together.
        if scan.shard == shards || shards == 1 {
            self.storage.save_verified_histories(term).await?;
            tracing::info!(repaired = scan.repaired, "all associations match their inverses");
            return Ok(true);
        }
        let after = scan.after.map(|edge| (edge.id1, edge.atype, edge.id2));
        let page = self.storage.page_assocs(scan.shard, after, PAGE_ROWS).await?;
        if page.is_empty() {
            (scan.shard, scan.after) = (scan.shard + 1, None);
        }
        for (id1, atype, found) in page {
            let edge = EdgeKey { id1, atype, id2: found.id2 };
            let shards = [scan.shard, self.storage.shard_of(edge.id2)];
            let intact = shards.map(|shard| scan.is_intact[shard as usize].then_some(shard));
            let inverse = self.schema.load().schema.inverse(atype);
            let inverse = inverse.map(|atype| EdgeKey { id1: edge.id2, atype, id2: id1 });
            if let Some(inverse) = inverse.filter(|_| shards[0] != shards[1] && intact.contains(&None))
                && !self.storage.has_edge(inverse, &found).await?
            {
                let request = Request::MatchDirections([edge, inverse], intact[0].or(intact[1]));
                let (schema, deadline) =
                    (self.schema.load().schema.clone(), Deadline::after(self.clock.now(), INTENT_AGE));
                let response = self.route(request, &schema, deadline).await;
                if let Response::Repaired(count) =
                    response.map_err(|error| StorageError::Failed(error.to_string()))?
                {
                    scan.repaired += count;
                }
            }
            scan.after = Some(edge);
        }
        Ok(false)
    }

    /// Compares again under the pair's lock, because the difference may be a write in progress. Returns the number of
    /// repairs.
    pub(super) async fn match_directions(
        &self,
        term: &Term,
        edges: [EdgeKey; 2],
        intact: Option<u32>,
        deadline: Deadline,
    ) -> Result<u64, GraphError> {
        let pair = IdPair::new(edges[0].id1, edges[1].id1);
        let _guard = self.locks.lock(&pair, &*self.clock, deadline).await?;
        let changes = match self.storage.match_directions(term, edges, intact).await {
            Ok(changes) => changes,
            Err(ShardError { error: WriteError::Store(StorageError::Fenced), .. }) => {
                term.end();
                return Err(GraphError::Standby);
            }
            Err(ShardError { shard, error }) => return Err(write_error(shard, error)),
        };
        changes.iter().for_each(|record| _ = self.cache.apply(&record.change));
        self.metrics.inverses_repaired.inc_by(changes.len() as u64);
        Ok(changes.len() as u64)
    }
}
