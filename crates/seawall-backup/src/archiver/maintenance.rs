//! Prunes and verifies on a schedule.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::chain;

use super::{Context, catch_panic, spawn};
use crate::catalog::{Target, VERIFIED, Verified};
use crate::metrics::SourceMetrics;
use crate::verify::Extent;
use crate::{Error, Repository, STATE_DIR, time};

/// The longest time between rounds, and so before a failed test restore is repeated.
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// How often the first round looks for the first snapshot.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SCRATCH_DIR: &str = "verify.tmp";

/// Starts the thread, which runs until a stop is requested.
pub(super) fn start(context: &Arc<Context>, repository: &Arc<Repository>, metrics: &SourceMetrics) {
    let (context, repository, metrics) = (context.clone(), repository.clone(), metrics.clone());
    if let Err(error) = spawn("backup-maintenance", move || run(&context, &repository, &metrics)) {
        tracing::error!(%error, "backups are neither pruned nor verified");
    }
}

fn run(context: &Context, repository: &Repository, metrics: &SourceMetrics) {
    let config = &context.config;
    // A test restore may have ended with the last process.
    drop(std::fs::remove_dir_all(context.data.join(STATE_DIR).join(SCRATCH_DIR)));
    let verifies = !config.verify_every.is_zero() && repository.keys.can_read_own();
    if !config.verify_every.is_zero() && !verifies {
        tracing::warn!(
            "backups cannot be verified here without backup.identity_file; run `seawall backup verify` where the key is"
        );
    }
    let mut interval = ROUND_INTERVAL_MAX.min(config.snapshot_every);
    if verifies {
        interval = interval.min(config.verify_every);
    }
    while !metrics.snapshot.is_set() {
        if !context.stop.sleep(POLL_INTERVAL) {
            return;
        }
    }
    loop {
        if let Err(error) = catch_panic(|| verify_if_due(context, repository, metrics, verifies)) {
            metrics.verify_failures.inc();
            tracing::error!(error = chain(&error), "backup verification failed");
        }
        match config.prune.then(|| catch_panic(|| repository.prune(false))) {
            Some(Ok(pruned)) if pruned.stored_bytes > 0 => {
                tracing::info!(
                    snapshots = pruned.snapshots.len(),
                    segments = pruned.segments,
                    "backups pruned"
                );
            }
            Some(Err(error)) => {
                metrics.prune_failures.inc();
                tracing::error!(error = chain(&error), "cannot prune backups");
            }
            _ => {}
        }
        if !context.stop.sleep(interval) {
            return;
        }
    }
}

/// The last verification is read from the repository, since another machine may have run it.
fn verify_if_due(
    context: &Context,
    repository: &Repository,
    metrics: &SourceMetrics,
    verifies: bool,
) -> Result<(), Error> {
    // A running process goes on archiving, but the newest backup may then be that of either directory.
    repository.take_ownership(&context.data)?;
    let last = match repository.get::<Verified>(VERIFIED) {
        Err(Error::Damaged { .. }) => None,
        last => last?,
    };
    last.iter().for_each(|last| metrics.verified.set(last.restored_to));
    let is_due =
        last.is_none_or(|last| last.time <= time::before(context.clock.wall(), context.config.verify_every));
    if !(verifies && is_due) {
        return Ok(());
    }
    let scratch = context.data.join(STATE_DIR).join(SCRATCH_DIR);
    let result =
        repository.verify(&Target::default(), Extent::Target, &scratch, &*context.finish, &|_, _| ())?;
    if let Some(restored) = result.restored {
        metrics.verified.set(restored.restored_to);
        tracing::info!(restored_to = %restored.restored_to, "backup verified");
    }
    if result.problems.is_empty() { Ok(()) } else { Err(Error::Refused(result.problems.join("; "))) }
}
