//! Connects the backup crate to the systems, which it cannot import.

pub(crate) mod coverage;
pub(crate) mod finish;
pub(crate) mod layout;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_backup::pgbackrest::Scheduler;
use seawall_backup::verify::Extent;
use seawall_backup::{Archiver, Hooks, Metrics};
use seawall_cluster::registry::PATRONI_NAMESPACE;
use seawall_net::host::{Failpoints, chain};
use seawall_policy::Clock;
use seawall_store::claim::Probation;
use tokio::sync::watch;

use crate::config::Config;
use crate::config::sharded::SETS;

/// How long the last upload may delay the exit.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts archiving if `backup.url` is set.
pub(super) fn start(
    data: &Path,
    systems: &[super::System],
    live_config: watch::Receiver<Arc<Config>>,
    clock: &Arc<dyn Clock>,
    metrics: &Metrics,
    failpoints: Failpoints,
) -> Result<Option<Archiver>, String> {
    let config = live_config.borrow().clone();
    if !config.backup.is_enabled() {
        return Ok(None);
    }
    if let Some(problem) = config.backup.check_files().into_iter().next() {
        return Err(problem);
    }
    crate::left_out::require_uploaders(&config)
        .map_err(|error| format!("backup.url: cannot back up the shared uploads or history: {error}"))?;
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
    let hooks = Hooks { config_files: files, finish, can_wait: is_patroni_position, failpoints };
    let archiver = Archiver::start(section, data.to_owned(), hooks, clock.clone(), metrics.clone(), uploads);
    archiver.map(Some).map_err(|error| chain(&error))
}

/// Each Patroni member publishes its WAL position every second, and does so again after a restore.
fn is_patroni_position(record: Vec<u8>) -> bool {
    let Some(key) = seawall_registry::recovery::key_written_by(record) else { return false };
    let parts: Vec<&str> = key.split('/').collect();
    let [PATRONI_NAMESPACE, _scope, rest @ ..] = &parts[..] else { return false };
    matches!(rest, ["members", _] | ["status"] | ["optime", "leader"])
}

/// Lets a restored directory's systems register at once if they use the registry of this process.
pub(super) fn note_own_registry(data: &Path, systems: &[super::System], config: &Config) {
    let listen = config.registry.listen;
    let own = ["127.0.0.1", "[::1]", "localhost", &config.up.advertise]
        .map(|host| format!("{host}:{}", listen.port()));
    let is_own = systems.contains(&super::System::Registry)
        && config
            .discovery
            .registry
            .iter()
            .any(|address| own.contains(address) || *address == listen.to_string());
    if let Some(probation) = Probation::of(data).filter(|_| is_own)
        && let Err(error) = probation.note_own_registry()
    {
        tracing::warn!(%error, "cannot record that this copy has a registry of its own");
    }
}

/// Starts the backups of this host's PostgreSQL, if it has one.
pub(super) fn schedule_postgres(
    config: &Config,
    clock: &Arc<dyn Clock>,
    metrics: &Metrics,
) -> Result<Option<Scheduler>, String> {
    if config.backup.postgres.is_enabled() {
        crate::left_out::require_all().map_err(|error| format!("backup.postgres: {error}"))?;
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
