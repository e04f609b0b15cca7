//! Connects the backup crate to the systems, which it cannot import.

mod coverage;
pub(crate) mod finish;
pub(crate) mod layout;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_backup::pgbackrest::Scheduler;
use seawall_backup::verify::Extent;
use seawall_backup::{Archiver, Metrics};
use seawall_net::host::chain;
use seawall_policy::Clock;
use tokio::sync::watch;

use crate::cmd::store::SETS;
use crate::config::Config;

/// How long the last upload may delay the exit.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts archiving if `backup.url` is set.
pub(super) fn start(
    data: &Path,
    systems: &[super::System],
    live_config: watch::Receiver<Arc<Config>>,
    clock: &Arc<dyn Clock>,
    metrics: &Metrics,
) -> Result<Option<Archiver>, String> {
    let config = live_config.borrow().clone();
    if !config.backup.is_enabled() {
        return Ok(None);
    }
    if let Some(problem) = config.backup.check_files().into_iter().next() {
        return Err(problem);
    }
    if config.store.url.is_empty() {
        coverage::require_shards(data, systems).map_err(|error| chain(&error))?;
    }
    coverage::watch(data, config.clone(), metrics.clone())?;

    let section = config.backup.clone();
    let uploads = super::uploads::of(&config, data)?;
    let files = Box::new(move || live_config.borrow().files());
    let finish = Box::new(move |dir: &Path, position: &str| {
        let mut finished =
            finish::finish(dir, position, &config, finish::Purpose::Verify(Extent::Target), &[])?;
        finished.problems.extend(coverage::moved_away(finished.in_postgres.keys().copied(), &config));
        Ok(finished)
    });
    let archiver =
        Archiver::start(section, data.to_owned(), files, finish, clock.clone(), metrics.clone(), uploads);
    archiver.map(Some).map_err(|error| chain(&error))
}

/// Starts the backups of this host's PostgreSQL, if it has one.
pub(super) fn schedule_postgres(
    config: &Config,
    clock: &Arc<dyn Clock>,
    metrics: &Metrics,
) -> Result<Option<Scheduler>, String> {
    if config.backup.postgres.is_enabled() {
        let scheduler = Scheduler::start(&config.backup, &SETS, metrics.clone(), clock.clone());
        return scheduler.map(Some).map_err(|error| chain(&error));
    }
    if config.backup.is_enabled() && !config.store.url.is_empty() {
        tracing::warn!(
            "this process backs up only its data directory, not PostgreSQL; see docs/storage/backup-postgresql.md"
        );
    }
    Ok(None)
}
