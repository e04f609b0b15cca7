//! The repair scan: completes cross-shard writes that a crash or a shard failure interrupted.
//!
//! At the start of a term no write can still be in progress, so every intent is repaired. Later scans take
//! only intents older than [`INTENT_AGE`]; younger ones are probably still in progress under their pair lock.
//! They run only after a write or a scan has failed, so an idle leader sends no queries.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_net::tasks::Tasks;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;

use super::writes::report_outcome;
use super::{Leader, Term};
use crate::call::GraphError;
use crate::limits::{INTENT_AGE, REPAIR_MAX};
use crate::storage::Intent;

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
    /// Scans at the start of each term and after failures, until shutdown.
    pub(super) async fn repair(self: Arc<Leader>, tasks: Tasks) {
        let mut term_changes = self.term_changes.subscribe();
        let mut is_new_term = true;
        loop {
            term_changes.mark_unchanged();
            if is_new_term {
                // A term begins just before its lease is published.
                let mut statuses = self.leadership.subscribe();
                drop(statuses.wait_for(|_| self.leadership.is_held()).await);
            }
            match self.term() {
                Ok(term) if is_new_term || self.take_scan() => self.scan_all(&term, is_new_term).await,
                Err(_) if is_new_term => self.schedule_scans(),
                _ => {}
            }
            is_new_term = tokio::select! {
                _ = term_changes.changed() => true,
                awake = tasks.sleep(INTENT_AGE) => if awake { false } else { return },
            };
        }
    }

    fn schedule_scans(&self) {
        self.scans_due.store(SCANS_PER_FAILURE, Ordering::Relaxed);
    }

    fn take_scan(&self) -> bool {
        self.scans_due.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |due| due.checked_sub(1)).is_ok()
    }

    async fn scan_all(&self, term: &Term, is_new_term: bool) {
        let age = i64::try_from(INTENT_AGE.as_millis()).unwrap_or(i64::MAX);
        let before = if is_new_term { Wall(i64::MAX) } else { Wall(self.clock.wall().0.saturating_sub(age)) };
        for shard in 0..self.storage.shards() {
            // A fully repaired page may be followed by more. After any failure, the rest waits for the next
            // scan.
            while self.scan(term, shard, before).await == REPAIR_MAX {}
        }
    }

    /// Repairs one page of intents and returns how many were completed.
    async fn scan(&self, term: &Term, shard: u32, before: Wall) -> usize {
        let intents = match self.read_store(shard, self.storage.intents(shard, before, REPAIR_MAX)).await {
            Ok(intents) => intents,
            Err(error) => {
                tracing::debug!(shard, %error, "cannot scan for interrupted writes");
                self.schedule_scans();
                return 0;
            }
        };
        let mut completed = 0;
        for intent in intents {
            match self.complete(term, &intent).await {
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
        completed
    }

    async fn complete(&self, term: &Term, intent: &Intent) -> Result<(), GraphError> {
        let now = self.clock.now();
        let deadline = Deadline::after(now, INTENT_AGE);
        let _guard = self.locks.lock(&intent.pair(), &*self.clock, deadline).await?;
        let (first, second) = self.storage.shards_of(&intent.planned);
        let permits = self.admit(first, second, now)?;
        let repaired = self.storage.repair(&term.epochs, intent, deadline).await;
        report_outcome(permits, repaired.as_ref().err());
        let changeset = repaired.map_err(|error| self.handle_failure(term, &intent.planned, error))?;
        self.apply_to_cache(&changeset);
        if !changeset.changes.is_empty() {
            self.metrics.writes_repaired.inc();
        }
        Ok(())
    }
}
