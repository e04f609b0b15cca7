//! One generation: a first snapshot, then a checkpoint at every tick.

use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use seawall_net::host::chain;
use seawall_policy::Mono;

use super::spool::Spool;
use super::upload::Uploader;
use super::{Context, join, spawn};
use crate::capture::{Capture, Snapshot};
use crate::format::Checkpoint;
use crate::metrics::SourceMetrics;
use crate::{Error, Repository, STATE_DIR, time};

/// Half of the second that a loss may cost. The other half is for the upload.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
/// The longest wait after a scheduled snapshot has failed.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(300);
/// Checkpoints that may wait for their upload: a day's.
const QUEUE_MAX: usize = 172_800;

/// Returns `Ok` once a stop is requested and everything is uploaded.
pub(super) fn run(
    context: &Arc<Context>,
    repository: &Arc<Repository>,
    metrics: &SourceMetrics,
) -> Result<(), Error> {
    let (mut capture, snapshot) = Capture::start(&context.data, context.clock.clone())?;
    let mut last =
        Checkpoint { generation: time::new_id(snapshot.time())?, number: 0, time: snapshot.time() };
    let store =
        SnapshotJob { context: context.clone(), repository: repository.clone(), metrics: metrics.clone() };
    let (queue, queued) = mpsc::sync_channel(QUEUE_MAX);
    let uploader = {
        let (store, first) = (store.clone(), last.clone());
        // Segments are useless without the snapshot, so they wait for it.
        spawn("backup-upload", move || {
            store.run(snapshot, first.clone())?;
            tracing::info!(to = %store.repository.location(), generation = first.generation, "archiving");
            Uploader::new(&store.repository, &store.metrics, first).run(&queued);
            Ok(())
        })?
    };
    let mut spool = Spool::new(context.data.join(STATE_DIR), metrics.spooled_bytes.clone());
    let mut schedule = Schedule { due: context.clock.now() + context.config.snapshot_every, running: None };
    let mut tick = context.clock.now();
    let result = loop {
        tick = context.clock.now().max(tick + CHECKPOINT_INTERVAL);
        let is_last = !context.stop.sleep(tick.since(context.clock.now()));
        // While uploads are behind, a snapshot would only delay them further.
        let wants_snapshot = !is_last && schedule.is_due(context) && spool.is_short();
        let step = spool.append(|sink| match wants_snapshot {
            true => capture.advance_with_snapshot(sink).map(|snapshot| (snapshot.time(), Some(snapshot))),
            false => capture.advance(sink).map(|time| (time, None)),
        });
        let ((time, snapshot), changes) = match step {
            Ok(step) => step,
            Err(error) => break Err(error),
        };
        // Times must not decrease, even if the clock is set back.
        last.time = last.time.max(time);
        last.number += u64::from(changes.is_some());
        if queue.try_send((last.clone(), changes)).is_err() {
            break Err(Error::Refused("too many checkpoints are waiting for their upload".to_owned()));
        }
        if let Some(snapshot) = snapshot {
            schedule.start(&store, snapshot, last.clone());
        }
        if is_last {
            break Ok(());
        }
    };
    // Release the files before the wait, which lasts as long as the repository is unreachable.
    drop((capture, queue));
    if let (Err(error), false) = (&result, uploader.is_finished()) {
        tracing::warn!(
            error = chain(error),
            "the archive is interrupted; a new snapshot follows the waiting uploads"
        );
    }
    join(uploader).and(result)
}

#[derive(Clone)]
struct SnapshotJob {
    context: Arc<Context>,
    repository: Arc<Repository>,
    metrics: SourceMetrics,
}

impl SnapshotJob {
    fn run(&self, snapshot: Snapshot, checkpoint: Checkpoint) -> Result<(), Error> {
        let stored =
            self.repository.store_snapshot(snapshot, checkpoint, &(self.context.config_files)(), &|_, _| ());
        let manifest = stored.inspect_err(|_| _ = self.metrics.snapshot_failures.inc())?;
        self.metrics.snapshot.set(manifest.time);
        tracing::info!(id = manifest.id, bytes = manifest.stored_bytes, "snapshot stored");
        Ok(())
    }
}

/// Runs one scheduled snapshot at a time.
struct Schedule {
    due: Mono,
    running: Option<JoinHandle<Result<(), Error>>>,
}

impl Schedule {
    fn is_due(&mut self, context: &Context) -> bool {
        if let Some(Err(error)) = self.running.take_if(|thread| thread.is_finished()).map(join) {
            self.failed(context, &error);
        }
        self.running.is_none() && context.clock.now() >= self.due
    }

    fn start(&mut self, job: &SnapshotJob, snapshot: Snapshot, checkpoint: Checkpoint) {
        let (context, job) = (&job.context, job.clone());
        self.due = context.clock.now() + context.config.snapshot_every;
        match spawn("backup-snapshot", move || job.run(snapshot, checkpoint)) {
            Ok(thread) => self.running = Some(thread),
            Err(error) => self.failed(context, &error),
        }
    }

    fn failed(&mut self, context: &Context, error: &Error) {
        tracing::error!(error = chain(error), "scheduled snapshot failed; archiving continues");
        self.due = self.due.min(context.clock.now() + SNAPSHOT_RETRY);
    }
}
