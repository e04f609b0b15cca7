//! Runs one scheduled snapshot at a time, and skips those that would repeat the last.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use seawall_net::host::chain;
use seawall_policy::Mono;

use super::series::Shared;
use super::{Context, join, spawn};
use crate::Error;
use crate::capture::Snapshot;
use crate::format::Checkpoint;

/// The longest wait after a scheduled snapshot has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(300);
/// An idle directory still gets one snapshot in this many periods, daily by default: older backups expire by it.
const IDLE_PERIODS: u32 = 24;

pub(super) struct Schedule {
    due: Mono,
    /// Until then, a snapshot with `contents` is skipped.
    skip_until: Mono,
    contents: Contents,
    running: Option<JoinHandle<Result<(), Error>>>,
}

#[derive(PartialEq)]
struct Contents {
    checkpoint: u64,
    config_files: Vec<(PathBuf, Option<SystemTime>)>,
}

impl Contents {
    fn at(context: &Context, checkpoint: u64) -> Contents {
        let with_time = |file: PathBuf| {
            let modified = file.metadata().and_then(|metadata| metadata.modified()).ok();
            (file, modified)
        };
        Contents {
            checkpoint,
            config_files: (context.hooks.config_files)().into_iter().map(with_time).collect(),
        }
    }
}

impl Schedule {
    /// The schedule that follows a snapshot of `checkpoint`.
    pub(super) fn after(context: &Context, checkpoint: u64) -> Schedule {
        let now = context.clock.now();
        let period = context.config.snapshot_every;
        context.needs_snapshot.store(false, Ordering::Relaxed);
        Schedule {
            due: now + period,
            skip_until: now + period.saturating_mul(IDLE_PERIODS).min(crate::time::DAY),
            contents: Contents::at(context, checkpoint),
            running: None,
        }
    }

    pub(super) fn is_due(&mut self, context: &Context, checkpoint: u64) -> bool {
        if let Some(Err(error)) = self.running.take_if(|thread| thread.is_finished()).map(join) {
            self.failed(context, &error);
        }
        let now = context.clock.now();
        if now >= self.due && now < self.skip_until && Contents::at(context, checkpoint) == self.contents {
            self.due = self.skip_until.min(now + context.config.snapshot_every);
        }
        self.running.is_none() && (now >= self.due || context.needs_snapshot.load(Ordering::Relaxed))
    }

    pub(super) fn start(&mut self, shared: &Shared, snapshot: Snapshot, checkpoint: Checkpoint) {
        *self = Schedule::after(&shared.context, checkpoint.number);
        match spawn("backup-snapshot", shared.snapshot_job(snapshot, checkpoint)) {
            Ok(thread) => self.running = Some(thread),
            Err(error) => self.failed(&shared.context, &error),
        }
    }

    fn failed(&mut self, context: &Context, error: &Error) {
        tracing::error!(error = chain(error), "scheduled snapshot failed; archiving continues");
        self.due = self.due.min(context.clock.now() + RETRY_PAUSE);
        self.skip_until = self.due;
    }
}
