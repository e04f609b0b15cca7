//! The background work: when to flush, fold and clean up.
//!
//! It has a thread of its own, so that a fold delays no redirect and busy workers delay no flush.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_net::host::{End, Fault, Host};
use seawall_policy::{Mono, Rng, Wall};
use seawall_store::{ExpiryDelay, ShardSet};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::store::{StoreError, TIMEOUT};
use super::{Pipeline, cleanup, fold};
use crate::degradation::{Capability, Degradation};

/// With the commit's own time, this is what `kill -9` can lose.
const FLUSH_INTERVAL: Duration = Duration::from_millis(400);
/// On average; see [`round_pause`].
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// How often a process without clicks looks for those that others have left in the journal.
const IDLE_ROUND_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a bucket, for each link in it. It holds folding to about 2 % of a core: the more links are
/// clicked, the more clicks each write of a link's rows takes in.
const PAUSE_PER_LINK: Duration = Duration::from_millis(1);
/// Bounds the pauses of a round over all buckets at 96 s.
const BUCKET_PAUSE_MAX: Duration = Duration::from_millis(1500);

const MINUTE_MS: i64 = 60 * 1000;
const CLEANUP_INTERVAL_MS: i64 = 10 * MINUTE_MS;
/// How far a cleanup looks back for deleted links: at the start, and then beyond the previous cleanup.
const DELETED_AT_START_MS: i64 = 30 * 24 * 60 * MINUTE_MS;
const DELETED_OVERLAP_MS: i64 = 60 * MINUTE_MS;

pub(super) struct Worker {
    pub(super) pipeline: Arc<Pipeline>,
    pub(super) links: ShardSet,
    pub(super) retention: Duration,
    pub(super) degradation: Degradation,
}

/// Whether each loop's last step has failed.
#[derive(Default)]
struct Failing {
    flush: Cell<bool>,
    fold: Cell<bool>,
}

impl Worker {
    /// Runs until `stop` turns true or is dropped, and flushes a last time. Then `stop` has no receiver.
    pub(super) fn spawn(self, host: &Host, mut stop: watch::Receiver<bool>) -> Result<(), Fault> {
        let (seed, tasks) = (host.seed, host.tasks.clone());
        let run = move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(self.run(&mut stop, seed)),
                Err(error) => {
                    tasks.finish(End::Failed(Fault::because("cannot start analytics", error)));
                }
            }
            drop(self);
            drop(stop);
        };
        host.tasks
            .critical_thread("analytics", run)
            .map_err(|error| Fault::because("cannot start analytics", error))
    }

    async fn run(&self, stop: &mut watch::Receiver<bool>, seed: u64) {
        let (pipeline, failing) = (&self.pipeline, Failing::default());
        let work = async {
            tokio::select! {
                () = self.keep_flushing(&failing) => {}
                () = self.keep_folding(&failing, seed) => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
            let last_flush = async {
                while pipeline.flush().await.is_err() {
                    sleep(FLUSH_INTERVAL).await;
                }
            };
            if pipeline.journal.lock().await.has_clicks(&pipeline.buffers) {
                drop(timeout(TIMEOUT, last_flush).await);
            }
        };
        tokio::select! {
            () = pipeline.store.keep_open(|set| pipeline.folder.notifications.deliver_clicks_from(set)) => {}
            () = work => {}
        }
        let clicks = pipeline.journal.lock().await.discard(&pipeline.buffers);
        if clicks > 0 {
            pipeline.dropped.inc_by(clicks);
            tracing::warn!(clicks, "stopping with clicks that the analytics store has not confirmed");
        }
    }

    async fn keep_flushing(&self, failing: &Failing) {
        let mut ticks = interval(FLUSH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.report(failing, &failing.flush, self.pipeline.flush().await);
        }
    }

    async fn keep_folding(&self, failing: &Failing, seed: u64) {
        let clock = &self.pipeline.clock;
        let (first_hk, mut rng) = (seed.cast_signed(), Rng::new(seed));
        let (mut next_idle_round, mut recorded, mut last_cleanup) = (Mono(0), 0, None);
        let mut expiry = ExpiryDelay::default();
        loop {
            let round = async {
                let has_new_clicks =
                    std::mem::replace(&mut recorded, self.pipeline.recorded.get()) != recorded;
                if has_new_clicks || clock.now() >= next_idle_round {
                    next_idle_round = Mono(0);
                    if self.fold_round(failing, first_hk).await? {
                        next_idle_round = clock.now() + IDLE_ROUND_INTERVAL;
                    }
                }
                self.clean_up(&mut last_cleanup, &mut expiry).await
            };
            let result = round.await;
            self.report(failing, &failing.fold, result);
            sleep(round_pause(&mut rng)).await;
        }
    }

    /// Returns false if a bucket was left to another process.
    async fn fold_round(&self, failing: &Failing, first_hk: i64) -> Result<bool, StoreError> {
        let mut buckets = fold::pending(&self.pipeline.store.tables().await?).await?;
        // Each process has its own order, and keeps it so that no bucket waits for two rounds.
        buckets.sort_unstable_by_key(|hk| hk.wrapping_sub(first_hk));
        let mut is_complete = true;
        for hk in buckets {
            match self.pipeline.fold(hk).await {
                Ok(links) => {
                    self.report(failing, &failing.fold, Ok(()));
                    sleep((PAUSE_PER_LINK * links as u32).min(BUCKET_PAUSE_MAX)).await;
                }
                Err(StoreError::Conflict) => is_complete = false,
                Err(error) => return Err(error),
            }
        }
        Ok(is_complete)
    }

    /// `last` is when the last full cleanup began.
    async fn clean_up(&self, last: &mut Option<Wall>, expiry: &mut ExpiryDelay) -> Result<(), StoreError> {
        let (pipeline, now) = (&self.pipeline, self.pipeline.clock.wall());
        let is_due = last.is_none_or(|last| last.0 / CLEANUP_INTERVAL_MS != now.0 / CLEANUP_INTERVAL_MS);
        if !is_due && pipeline.deleted_since.load(Ordering::Relaxed) == i64::MAX {
            return Ok(());
        }
        let tables = pipeline.store.tables().await?;
        if is_due {
            cleanup::expire(&tables, self.retention, now, expiry).await?;
            pipeline.on_delete(last.map_or(now.0 - DELETED_AT_START_MS, |last| last.0 - DELETED_OVERLAP_MS));
            *last = Some(now);
        }
        let since = pipeline.deleted_since.swap(i64::MAX, Ordering::Relaxed);
        let erased = cleanup::erase_deleted(&tables, &self.links, Wall(since)).await;
        if erased != Ok(true) {
            pipeline.on_delete(since);
        }
        erased.map(drop)
    }

    /// Updates the readiness with a loop's result. `own` is that loop's part of `failing`.
    fn report(&self, failing: &Failing, own: &Cell<bool>, result: Result<(), StoreError>) {
        let problem = match result {
            Ok(()) => None,
            Err(StoreError::Failed(problem)) => Some(problem),
            Err(StoreError::Conflict | StoreError::Outdated) => return,
        };
        if let (false, Some(error)) = (own.replace(problem.is_some()), problem) {
            tracing::warn!(error, "cannot use the analytics store");
        }
        let is_failing = failing.flush.get() || failing.fold.get();
        self.pipeline.failing.set(is_failing.into());
        match is_failing {
            true => self.degradation.mark_lost(Capability::Analytics, 0),
            false => self.degradation.mark_restored(Capability::Analytics, 0),
        }
    }
}

/// Two processes that compete for a bucket end their rounds together. With equal pauses they would then compete in
/// every round, and PostgreSQL logs several errors for each fold that loses.
fn round_pause(rng: &mut Rng) -> Duration {
    ROUND_PAUSE.mul_f64(0.75 + rng.unit() / 2.0)
}
