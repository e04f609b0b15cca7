//! The history tier's jobs: the mover, which passes over all channels, and the collector, which passes over all
//! segments. Each saves its progress and its last error, so a new owner continues and any process can report them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use seawall_history::{CatalogCursor, Claim};
use seawall_policy::{Mono, Wall};
use serde::{Deserialize, Serialize};

use super::{BACKOFF_MIN, IDLE_INTERVAL, Job};
use crate::id::Id;
use crate::owner::Client;
use crate::owner::term::OwnershipTerm;
use crate::storage::tier::{Beat, CAPABILITY, Tier, TierError};
use crate::storage::{ChannelLocation, ScanKey, Storage, StorageError, progress_put};

/// A job makes this many passes in `move_after` or `keep_unused`, within the two bounds below.
const PASSES_PER_PERIOD: u32 = 10;
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(86_400);
/// The most work that a new owner repeats.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// The mover's pause while a sweep or `move_back` brings messages back.
const SHORT_INTERVAL: Duration = Duration::from_secs(10);
/// Channels or segments.
const ROWS_PER_READ: usize = 100;
const CLONE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A new heartbeat costs a commit, so there is one a minute.
const CHECKS_PER_HEARTBEAT: u32 = 12;
/// How long a running original gets to notice a clone's first heartbeat, however short the clone's `keep_unused` is.
const CLONE_GRACE: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
pub(crate) enum HistoryJob {
    Mover,
    Collector,
}

/// A job's saved state. Times are in milliseconds since 1970.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HistoryProgress {
    /// When the last complete pass ended.
    pub(crate) finished_at: Option<i64>,
    /// Why the job is waiting, or what its last pass had to skip.
    pub(crate) error: Option<String>,
    /// The settings of the pass. A change starts a new one.
    period: Duration,
    move_back: bool,
    /// `None` between passes.
    pass: Option<Pass>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Pass {
    channel: Option<ScanKey>,
    catalog: CatalogCursor,
    /// The last error that no retry would fix.
    skipped: Option<String>,
}

impl HistoryJob {
    fn name(self) -> &'static str {
        match self {
            HistoryJob::Mover => "history mover",
            HistoryJob::Collector => "history collector",
        }
    }

    pub(crate) async fn progress(self, storage: &Storage) -> Result<HistoryProgress, StorageError> {
        Ok(storage.progress(self.name()).await?.unwrap_or_default())
    }
}

/// Starts the jobs, if the tier is configured. They end with the term.
pub(super) fn start(term: &Arc<OwnershipTerm>) {
    if term.storage.tier().is_none() {
        return;
    }
    let jobs: [BoxFuture<'static, ()>; 3] = [
        Box::pin(run(term.clone(), HistoryJob::Mover)),
        Box::pin(run(term.clone(), HistoryJob::Collector)),
        Box::pin(watch_for_clones(term.storage.clone())),
    ];
    for job in jobs {
        let term = term.clone();
        term.tasks.clone().critical("chat-history", async move {
            tokio::select! {
                () = term.lost() => {}
                _ = term.tasks.stopping() => {}
                () = job => {}
            }
        });
    }
}

/// For a process without the tier: finds out whether the others use it. Nothing moves while a mover knows of this
/// member, so it reads SQL only when it joins. A member with the tier counts too, since its view may be late.
pub(in crate::owner) async fn watch_for_tier(client: &Client) {
    let storage = client.0.storage.clone();
    let tasks = client.0.tasks.clone();
    let mut view = client.0.ownership.subscribe();
    let mut known = view.borrow().own().map(|member| member.number());
    storage.detect_tier().await;

    view.mark_changed();
    let watch = async move {
        while view.changed().await.is_ok() {
            let number = view.borrow_and_update().own().map(|member| member.number());
            let has_mover = view.borrow().members().iter().any(|member| member.has_capability(CAPABILITY));
            if has_mover {
                storage.expect_tier();
            } else if number != known {
                storage.detect_tier().await;
            }
            known = number;
        }
    };
    client.0.tasks.critical("chat-history-watch", async move {
        tokio::select! {
            _ = tasks.stopping() => {}
            () = watch => {}
        }
    });
}

async fn watch_for_clones(storage: Arc<Storage>) {
    let Some(tier) = storage.tier() else { return };
    for check in (0..CHECKS_PER_HEARTBEAT).cycle() {
        let beat = if check == 0 { Beat::Advance } else { Beat::Check };
        // Outages have alerts of their own.
        if storage.has_ever_used_tier().await.unwrap_or(false)
            && let Err(error) = storage.heartbeat(tier, beat).await
        {
            tracing::debug!(%error, "history heartbeat failed");
        }
        tokio::time::sleep(CLONE_CHECK_INTERVAL).await;
    }
}

async fn run(term: Arc<OwnershipTerm>, kind: HistoryJob) {
    let storage = term.storage.clone();
    let Some(tier) = storage.tier() else { return };
    let mut progress = loop {
        match kind.progress(&storage).await {
            Ok(progress) => break progress,
            Err(StorageError::Failed(_)) => break HistoryProgress::default(),
            Err(_) => tokio::time::sleep(INTERVAL_MIN).await,
        }
    };

    let period = match kind {
        HistoryJob::Mover => tier.config.move_after,
        HistoryJob::Collector => tier.config.keep_unused,
    };
    let move_back = tier.config.move_back;
    if progress.period != period || progress.move_back != move_back {
        progress = HistoryProgress { period, move_back, ..HistoryProgress::default() };
    }

    let now = term.clock.now();
    let job = Job { term, working_since: now };
    Worker { job, storage: &storage, tier, kind, progress, saved_at: now, claim: None }.run().await;
}

struct Worker<'a> {
    job: Job,
    storage: &'a Storage,
    tier: &'a Tier,
    kind: HistoryJob,
    progress: HistoryProgress,
    saved_at: Mono,
    /// The claim under which the collector has waited for [`CLONE_GRACE`].
    claim: Option<Claim>,
}

impl Worker<'_> {
    async fn run(mut self) {
        let interval = (self.progress.period / PASSES_PER_PERIOD).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let mut delay = self.first_delay(interval);
        let mut backoff = BACKOFF_MIN;
        loop {
            self.pause(delay).await;
            self.job.working_since = self.job.term.clock.now();
            self.saved_at = self.job.working_since;

            let result = match self.kind {
                HistoryJob::Mover if self.tier.config.move_back => self.recall_all().await,
                HistoryJob::Mover => self.move_all().await,
                HistoryJob::Collector => self.collect_all().await,
            };
            let error = if let Err(error) = result {
                delay = backoff;
                backoff = (backoff * 2).min(IDLE_INTERVAL).min(interval);
                Some(error.to_string())
            } else {
                delay = interval;
                backoff = BACKOFF_MIN;
                self.progress.finished_at = Some(self.now().0);
                self.progress.pass.take().and_then(|pass| pass.skipped)
            };
            self.set_error(error);
            self.save().await;
        }
    }

    async fn pause(&self, delay: Duration) {
        tokio::time::sleep(delay.min(SHORT_INTERVAL)).await;

        let rest = delay.saturating_sub(SHORT_INTERVAL);
        match self.kind {
            HistoryJob::Mover if self.tier.config.move_back => {}
            HistoryJob::Mover => drop(tokio::time::timeout(rest, self.tier.wake_mover.notified()).await),
            HistoryJob::Collector => tokio::time::sleep(rest).await,
        }
    }

    /// What is left of the previous owner's pause.
    fn first_delay(&self, interval: Duration) -> Duration {
        match self.progress {
            HistoryProgress { finished_at: Some(at), pass: None, error: None, .. } => {
                interval.saturating_sub(Duration::from_millis(self.now().0.abs_diff(at)))
            }
            _ => Duration::ZERO,
        }
    }

    async fn move_all(&mut self) -> Result<(), TierError> {
        self.storage.claim_tier(self.tier).await?;
        self.storage.mark_tier(true).await?;
        // Also while no message is old enough, so that the operator need not wait for the error.
        self.storage.check_durability(self.tier).await?;

        loop {
            let after = self.pass().channel.unwrap_or(ScanKey::START);
            let channels = self.storage.channels_after(after, ROWS_PER_READ).await?;
            if channels.is_empty() {
                return Ok(());
            }

            for (key, location) in channels {
                let result = self.move_channel(location, key.id).await;
                self.skip_damage(result)?;
                self.pass().channel = Some(key);
                self.after_step().await;
            }
        }
    }

    async fn move_channel(&mut self, location: ChannelLocation, channel: Id) -> Result<(), TierError> {
        let cutoff = Id::at(Wall(self.now().0 - self.tier.config.move_after.as_millis() as i64));
        let mut next = Some(-1);
        while let Some(after) = next {
            self.check_members()?;
            next = self.storage.move_step(self.tier, location, channel, after, cutoff).await?;
            self.after_step().await;
        }
        Ok(())
    }

    /// Needs no saved position: the index lists what is left.
    async fn recall_all(&mut self) -> Result<(), TierError> {
        self.storage.mark_tier(false).await?;

        let mut after = None;
        loop {
            let segments = self.storage.segments_after(after, ROWS_PER_READ).await?;
            if segments.is_empty() {
                return Ok(());
            }

            for segment in segments {
                let result = self.storage.recall_segment(&segment).await;
                self.skip_damage(result.map_err(TierError::from))?;
                after = Some(segment);
                self.after_step().await;
            }
        }
    }

    async fn collect_all(&mut self) -> Result<(), TierError> {
        // The mover claims the keyspace, or reports why not.
        if !self.storage.has_ever_used_tier().await? || self.tier.client.holder().await?.is_none() {
            return Ok(());
        }

        let claim = self.tier.client.claim_of(&self.tier.identity).await?;
        if claim != self.claim {
            self.storage.heartbeat(self.tier, Beat::Advance).await?;
            tokio::time::sleep(CLONE_GRACE).await;
            self.job.working_since = self.job.term.clock.now();
            self.claim = claim;
        }

        let mut cursor = self.pass().catalog;
        while let Some(next) = self.storage.collect_step(self.tier, cursor, self.now()).await? {
            cursor = next;
            self.pass().catalog = next;
            self.after_step().await;
        }
        Ok(())
    }

    /// A process without the tier could neither show nor erase what moves, and one with `move_back` is about to lose it.
    fn check_members(&self) -> Result<(), TierError> {
        let view = self.job.term.ownership.view();
        let unable = view.members().iter().find(|member| !member.has_capability(CAPABILITY));
        unable.map_or(Ok(()), |member| Err(TierError::MemberWithoutTier(format!("{member:?}"))))
    }

    /// One lost segment must not stop the pass for every other channel.
    fn skip_damage(&mut self, result: Result<(), TierError>) -> Result<(), TierError> {
        let Err(TierError::Storage(StorageError::Failed(error))) = result else { return result };
        self.pass().skipped = Some(error);
        Ok(())
    }

    async fn after_step(&mut self) {
        if self.job.term.clock.now().since(self.saved_at) >= SAVE_INTERVAL {
            let skipped = self.pass().skipped.clone();
            self.set_error(skipped);
            self.save().await;
        }
        self.job.throttle(0).await;
    }

    fn set_error(&mut self, error: Option<String>) {
        match (&self.progress.error, &error) {
            (None, Some(error)) => tracing::warn!(job = self.kind.name(), %error, "history job interrupted"),
            (Some(_), None) => tracing::info!(job = self.kind.name(), "history job continues"),
            _ => {}
        }
        self.progress.error = error;
    }

    /// A failure only makes the next owner repeat some steps.
    async fn save(&mut self) {
        let (hk, save) = progress_put(self.kind.name(), Some(&self.progress));
        if let Err(error) = self.job.write(hk, save).await {
            tracing::debug!(job = self.kind.name(), ?error, "cannot save the progress");
        }
        self.saved_at = self.job.term.clock.now();
    }

    fn pass(&mut self) -> &mut Pass {
        self.progress.pass.get_or_insert_default()
    }

    fn now(&self) -> Wall {
        self.job.term.clock.wall()
    }
}
