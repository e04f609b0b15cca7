//! The repair scan: settles the cross-shard writes and transactions that a crash or a shard failure interrupted.
//!
//! Each leader repairs the intents in its ranges. After it has gained some, it takes every intent. Later scans take
//! only those older than [`INTENT_AGE`]; younger ones are probably still in progress under their pair lock.
//! They run only after a write or a scan has failed, so an idle leader sends no queries.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_cluster::ownership::{Range, Route, Term};
use seawall_net::tasks::Tasks;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::limits::ROWS_MAX;

use super::Leader;
use super::writes::report_outcome;
use crate::call::GraphError;
use crate::limits::{INTENT_AGE, REPAIR_MAX};
use crate::storage::{Intent, Settled};

/// Scans after a failed write. Its intent is old enough by the second, or by the third if it was committed late.
const SCANS_PER_FAILURE: u8 = 3;

/// Schedules scans if a cross-shard write fails or panics.
pub(super) struct RepairOnDrop<'a>(pub(super) Option<&'a Leader>);

impl Drop for RepairOnDrop<'_> {
    fn drop(&mut self) {
        self.0.inspect(|leader| leader.schedule_scans());
    }
}

impl Leader {
    /// Scans after gaining ranges and after failures, until shutdown.
    pub(super) async fn repair(self: Arc<Leader>, tasks: Tasks) {
        let (mut views, mut next_scan) = (self.ownership.subscribe(), self.clock.now() + INTENT_AGE);
        loop {
            views.mark_unchanged();
            // New terms are prepared before the view has them.
            let has_all_terms =
                || self.ownership.view().terms().count() == self.ranges.load(Ordering::Acquire);
            if self.has_new_ranges.swap(false, Ordering::AcqRel) {
                if self.is_leader() && has_all_terms() {
                    self.scan_all(Wall(i64::MAX)).await;
                    (0..self.storage.shards()).for_each(|shard| self.storage.announce_purges(shard));
                } else {
                    self.has_new_ranges.store(true, Ordering::Release);
                }
            }
            if self.clock.now() >= next_scan {
                next_scan = self.clock.now() + INTENT_AGE;
                if self.is_leader() && self.take_scan() {
                    let age = i64::try_from(INTENT_AGE.as_millis()).unwrap_or(i64::MAX);
                    self.scan_all(Wall(self.clock.wall().0.saturating_sub(age))).await;
                }
            }
            tokio::select! {
                _ = views.changed() => {}
                awake = tasks.sleep(next_scan.since(self.clock.now())) => if !awake { return },
            }
        }
    }

    fn schedule_scans(&self) {
        self.scans_due.store(SCANS_PER_FAILURE, Ordering::Relaxed);
    }

    fn take_scan(&self) -> bool {
        self.scans_due.try_update(Ordering::Relaxed, Ordering::Relaxed, |due| due.checked_sub(1)).is_ok()
    }

    async fn scan_all(&self, before: Wall) {
        for shard in 0..self.storage.shards() {
            if !self.scan_transactions(shard, before).await {
                self.schedule_scans();
            }

            let mut from = Some(i64::MIN);
            while let Some(hk) = from {
                from = self.scan(shard, hk, before).await;
            }
        }
    }

    /// Returns whether it has settled all of this leader's transactions.
    async fn scan_transactions(&self, shard: u32, before: Wall) -> bool {
        let Ok(ids) = self.read_store(shard, self.storage.transactions(shard, before)).await else {
            return false;
        };
        let mut is_done = ids.len() < ROWS_MAX;
        for id in ids {
            let settled = match self.ownership.route(Range::of(id.hk)) {
                Some(Route::Local(permit)) => {
                    let term: &Term = &permit;
                    self.storage.settle(term, id, true).await.ok()
                }
                Some(Route::Remote(_)) if self.are_members_upgraded() => continue,
                // That leader may be of a release that knows no transactions.
                Some(Route::Remote(_)) => {
                    let term = self.ownership.view().terms().find(|term| term.is_held()).cloned();
                    let Some(term) = term else { return false };
                    self.storage.settle(&*term, id, false).await.ok()
                }
                None => None,
            };
            is_done &= settled.is_some();
            self.metrics.writes_repaired.inc_by((settled == Some(Settled::Completed)).into());
        }
        is_done
    }

    /// Repairs one page of intents and returns where the next begins, if there may be one.
    async fn scan(&self, shard: u32, from: i64, before: Wall) -> Option<i64> {
        let intents =
            match self.read_store(shard, self.storage.intents_from(shard, from, before, REPAIR_MAX)).await {
                Ok(intents) => intents,
                Err(error) => {
                    tracing::debug!(shard, %error, "cannot scan for interrupted writes");
                    self.schedule_scans();
                    return None;
                }
            };
        let mut completed = 0;
        for intent in &intents {
            let result = match self.ownership.route(Range::of(intent.pair().hk())) {
                Some(Route::Local(permit)) => self.complete(&permit, intent).await,
                Some(Route::Remote(_)) => continue,
                None => Err(GraphError::Standby),
            };
            match result {
                Ok(()) => completed += 1,
                Err(error) => {
                    tracing::debug!(shard, %error, "cannot repair an interrupted write; will retry in the next scan");
                    self.schedule_scans();
                }
            }
        }
        if completed > 0 {
            tracing::info!(shard, completed, "repaired interrupted cross-shard writes");
        }
        // More intents may share the last hash. Those that remain belong to another leader or wait for the next scan.
        let last = intents.get(REPAIR_MAX - 1)?.pair().hk();
        last.checked_add((completed == 0 && last == from).into())
    }

    async fn complete(&self, term: &Term, intent: &Intent) -> Result<(), GraphError> {
        let now = self.clock.now();
        let deadline = Deadline::after(now, INTENT_AGE);
        let _guard = self.locks.lock(&intent.pair(), &*self.clock, deadline).await?;
        let (first, second) = self.storage.shards_of(&intent.planned);
        let permits = self.admit(first, second, now)?;
        let repaired = self.storage.repair(term, intent, deadline).await;
        report_outcome(permits, repaired.as_ref().err());
        let changeset = repaired.map_err(|error| self.handle_failure(term, intent.planned.id(), error))?;
        self.apply_to_cache(&changeset);
        if !changeset.changes.is_empty() && !changeset.replayed {
            self.metrics.writes_repaired.inc();
        }
        Ok(())
    }
}
