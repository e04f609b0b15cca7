//! Prunes and verifies on a schedule.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_net::host::chain;

use super::{Context, catch_panic, spawn};
use crate::catalog::{Target, VERIFIED, Verified};
use crate::metrics::SourceMetrics;
use crate::verify::Extent;
use crate::verify_schedule::Verifications;
use crate::{Error, Repository, STATE_DIR};

/// The longest time between rounds, and so before a failed test restore is repeated.
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// How often the thread looks whether a round is due.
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

    let mut verifications = Verifications::default();
    while context.stop.sleep(POLL_INTERVAL) {
        let series = context.series.lock().clone();
        let Some(series) = series.filter(|_| verifications.is_due(false, context.clock.now())) else {
            continue;
        };

        if let Err(error) = catch_panic(|| verify_if_due(context, repository, metrics, verifies)) {
            metrics.verify_failures.inc();
            tracing::error!(error = chain(&error), "backup verification failed");
        }
        if config.prune
            && let Err(error) = catch_panic(|| prune(context, repository, &series))
        {
            metrics.prune_failures.inc();
            tracing::error!(error = chain(&error), "cannot prune backups");
        }
        verifications.record(metrics.verify_problems.get() > 0, context.clock.now(), interval);
    }
}

/// Prunes if `series` still has the claim. Asks for a snapshot if an object of the newest moment is missing.
fn prune(context: &Context, repository: &Repository, series: &str) -> Result<(), Error> {
    let catalog = repository.catalog()?;
    if catalog.note.as_ref().is_none_or(|note| note.series != series) {
        return Ok(());
    }
    let newest = catalog.plan(&Target::default());
    if !newest.is_ok_and(|plan| catalog.snapshot_objects.contains_key(&plan.snapshot.key)) {
        context.needs_snapshot.store(true, Ordering::Relaxed);
    }

    let pruned = repository.prune_from(&catalog, false)?;
    if pruned.stored_bytes > 0 {
        tracing::info!(snapshots = pruned.snapshots.len(), segments = pruned.segments, "backups pruned");
    }
    Ok(())
}

/// The last verification is read from the repository, since another machine may have run it.
fn verify_if_due(
    context: &Context,
    repository: &Repository,
    metrics: &SourceMetrics,
    verifies: bool,
) -> Result<(), Error> {
    let last = match repository.get::<Verified>(VERIFIED) {
        Err(Error::Damaged { .. }) => None,
        last => last?,
    };
    last.iter().for_each(|last| metrics.verified.set(last.restored_to));
    // One from the future must not put the next off.
    let distance = |last: Verified| Duration::from_millis(last.time.0.abs_diff(context.clock.wall().0));
    let is_due = last.map(distance).is_none_or(|distance| distance >= context.config.verify_every)
        || metrics.verify_problems.get() > 0;
    if !(verifies && is_due) {
        return Ok(());
    }
    let scratch = context.data.join(STATE_DIR).join(SCRATCH_DIR);
    let result = repository.verify(
        &Target::default(),
        Extent::Target,
        &scratch,
        &*context.hooks.finish,
        &|_, _| (),
    )?;
    metrics.verify_problems.set(result.problems.len() as i64);
    // An idle directory would otherwise keep a damaged snapshot for a day.
    context.needs_snapshot.fetch_or(result.restored.is_none(), Ordering::Relaxed);
    if let Some(restored) = result.restored {
        metrics.verified.set(restored.restored_to);
        tracing::info!(restored_to = %restored.restored_to, "backup verified");
    }
    if result.problems.is_empty() { Ok(()) } else { Err(Error::Refused(result.problems.join("; "))) }
}
