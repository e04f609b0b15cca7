//! One series: a first snapshot, then a checkpoint at every tick.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use parking_lot::Mutex;
use seawall_net::host::chain;

use super::schedule::Schedule;
use super::spool::Spool;
use super::steps::Reading;
use super::upload::{Tick, Uploader};
use super::{Context, Stop, catch_panic, join, keeper, spawn};
use crate::capture::{Capture, Snapshot};
use crate::catalog::Head;
use crate::format::Checkpoint;
use crate::metrics::SourceMetrics;
use crate::ownership::Term;
use crate::snapshot::Placement;
use crate::{Error, Repository, STATE_DIR};

/// Half of the second that a loss may cost. The other half is for the upload.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
/// Checkpoints that may wait for their upload: a day's.
const QUEUE_MAX: usize = 172_800;

/// Why a series ended with everything uploaded.
#[derive(PartialEq)]
pub(super) enum End {
    Stopped,
    ClockStep,
}

/// What the threads of a series share.
pub(super) struct Shared {
    pub(super) context: Arc<Context>,
    pub(super) repository: Arc<Repository>,
    pub(super) metrics: SourceMetrics,
    pub(super) term: Term,
    /// The last tick that is uploaded.
    pub(super) head: Mutex<Option<Head>>,
    /// Its key.
    pub(super) newest_manifest: Arc<Mutex<Option<String>>>,
    /// Whether the last check of the claim has failed.
    pub(super) is_unconfirmed: AtomicBool,
    pub(super) ended: Arc<Stop>,
}

pub(super) fn run(
    context: &Arc<Context>,
    repository: &Arc<Repository>,
    metrics: &SourceMetrics,
    term: Term,
) -> Result<End, Error> {
    let shared = Arc::new(Shared {
        context: context.clone(),
        repository: repository.clone(),
        metrics: metrics.clone(),
        term,
        head: Mutex::default(),
        newest_manifest: Arc::default(),
        is_unconfirmed: AtomicBool::default(),
        ended: Arc::default(),
    });
    let keeper = {
        let shared = shared.clone();
        spawn("backup-claim", move || {
            let result = catch_panic(|| keeper::run(&shared));
            shared.ended.request();
            result
        })?
    };
    let result = shared.start_file_backup().and_then(|()| catch_panic(|| shared.archive()));

    *context.series.lock() = None;
    shared.ended.request();
    if let Err(error) = join(keeper) {
        metrics.archived.clear();
        if let Err(error) = shared.delete_if_emptied() {
            tracing::debug!(%error, "cannot delete the segments of a lost snapshot");
        }
        return Err(error);
    }

    let end = result?;
    if end == End::Stopped {
        shared.term.release(repository)?;
    }
    Ok(end)
}

impl Shared {
    fn archive(self: &Arc<Shared>) -> Result<End, Error> {
        let reading = Reading::take(&*self.context.clock);
        let (capture, snapshot) = Capture::start(&self.context.data, self.context.clock.clone())?;
        let first = Checkpoint { series: self.term.series().to_owned(), number: 0, time: snapshot.time() };

        let (queue, queued) = mpsc::sync_channel(QUEUE_MAX);
        let uploader = {
            let shared = self.clone();
            let first = first.clone();
            let store_snapshot = self.snapshot_job(snapshot, first.clone());
            // Segments are useless without the snapshot, so they wait for it.
            spawn("backup-upload", move || store_snapshot().map(|()| shared.upload(first, &queued)))?
        };

        // This releases the files before the wait, which lasts as long as the repository is unreachable.
        let result = self.follow(capture, queue, first, reading);
        if let (Err(error), false) = (&result, uploader.is_finished()) {
            tracing::warn!(
                error = chain(error),
                "the archive is interrupted; a new snapshot follows the waiting uploads"
            );
        }
        join(uploader).and(result)
    }

    fn follow(
        &self,
        mut capture: Capture,
        queue: SyncSender<Tick>,
        mut last: Checkpoint,
        mut reading: Reading,
    ) -> Result<End, Error> {
        let context = &self.context;
        capture.defer(context.hooks.can_wait);
        let mut spool = Spool::new(context.data.join(STATE_DIR), self.metrics.spooled_bytes.clone());
        let mut schedule = Schedule::after(context, last.number);
        let mut tick = context.clock.now();
        loop {
            tick = context.clock.now().max(tick + CHECKPOINT_INTERVAL);
            let is_last = !context.stop.sleep(tick.since(context.clock.now()));
            if self.ended.is_requested() {
                return Err(Error::Refused("the series has lost its claim or its snapshot".to_owned()));
            }

            // While uploads are behind, a snapshot would only delay them further.
            let keeps_up = spool.is_short() && self.head.lock().is_some();
            let wants_snapshot = !is_last && keeps_up && schedule.is_due(context, last.number);
            let mut snapshot = None;
            let (time, changes) = spool.append(|sink| {
                if wants_snapshot {
                    Ok(snapshot.insert(capture.advance_with_snapshot(sink)?).time())
                } else {
                    capture.advance(sink)
                }
            })?;

            let previous = std::mem::replace(&mut reading, Reading::take(&*context.clock));
            let without_step = reading.without_step(&previous);
            last.time = last.time.max(without_step.unwrap_or(time));
            if changes.is_some() {
                last.number += 1;
                self.term.advance(last.number)?;
            }
            if queue.try_send((last.clone(), changes)).is_err() {
                return Err(Error::Refused("too many checkpoints are waiting for their upload".to_owned()));
            }

            if is_last {
                return Ok(End::Stopped);
            }
            if without_step.is_some() {
                tracing::warn!(from = %last.time, to = %context.clock.wall(), "the clock has jumped; taking a new snapshot");
                return Ok(End::ClockStep);
            }
            if let Some(snapshot) = snapshot {
                schedule.start(self, snapshot, last.clone());
            }
        }
    }

    fn upload(&self, first: Checkpoint, queued: &Receiver<Tick>) {
        tracing::info!(to = %self.repository.location(), series = first.series, "archiving");
        *self.context.series.lock() = Some(first.series.clone());
        let on_uploaded = |checkpoint: &Checkpoint| {
            *self.head.lock() = Some(Head { checkpoint: checkpoint.number, time: checkpoint.time });
            if !self.is_unconfirmed.load(Ordering::Relaxed) {
                self.metrics.archived.set(checkpoint.time);
            }
        };
        on_uploaded(&first);
        Uploader::new(&self.repository, &self.metrics, &self.term, &self.ended).run(queued, &on_uploaded);
    }

    /// Returns the work of storing `snapshot`. It may outlast the series, so it must not keep the term.
    pub(super) fn snapshot_job(
        &self,
        snapshot: Snapshot,
        checkpoint: Checkpoint,
    ) -> impl FnOnce() -> Result<(), Error> + Send + use<> {
        let placement = Placement { elapsed_ms: self.term.elapsed_ms(&*self.context.clock), follows: None };
        let config_files = (self.context.hooks.config_files)();
        let repository = self.repository.clone();
        let metrics = self.metrics.clone();
        let newest = self.newest_manifest.clone();
        move || {
            let stored =
                repository.store_snapshot(snapshot, checkpoint, placement, &config_files, &|_, _| ());
            let manifest = stored.inspect_err(|_| _ = metrics.snapshot_failures.inc())?;
            *newest.lock() = Some(manifest.own_key());
            metrics.snapshot.set(manifest.time);
            tracing::info!(id = manifest.id, bytes = manifest.stored_bytes, "snapshot stored");
            Ok(())
        }
    }

    /// Backs up the uploaded files, from the first snapshot until the series ends.
    fn start_file_backup(&self) -> Result<(), Error> {
        let context = self.context.clone();
        let repository = self.repository.clone();
        let metrics = self.metrics.clone();
        let newest = self.newest_manifest.clone();
        let ended = self.ended.clone();
        let has_snapshot = move || newest.lock().is_some();
        spawn("backup-files", move || {
            while !has_snapshot() && ended.sleep(CHECKPOINT_INTERVAL) {}
            if has_snapshot() {
                context.uploads.maintain(&repository, &metrics, &|time| ended.sleep(time));
            }
        })?;
        Ok(())
    }

    /// Deletes what this series wrote after its location was emptied, which would be reported as damage.
    fn delete_if_emptied(&self) -> Result<(), Error> {
        if !self.context.config.prune || !self.repository.list("snapshots")?.is_empty() {
            return Ok(());
        }
        let objects = self.repository.list(&format!("archive/{}", self.term.series()))?;
        self.repository.delete(&objects.into_iter().map(|object| object.key).collect::<Vec<_>>())
    }
}
