//! Notices when a part of a running installation leaves its backups, without waiting for the next test restore.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seawall_backup::Metrics;
use seawall_backup::finish::shard_files;
use seawall_net::host::chain;
use seawall_store::installation::{Engine, InstallationError, Record, SetRecord};

use super::layout;
use crate::config::Config;
use crate::up::System;

/// Each check reads one small file and lists the directory.
const INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the number of uncovered parts in `metrics` current until the process ends.
pub(super) fn watch(data: &Path, config: Arc<Config>, metrics: Metrics) -> Result<(), String> {
    let data = data.to_owned();
    let run = move || {
        let mut logged = Vec::new();
        loop {
            let problems = problems(&data, &config);
            metrics.set_uncovered(problems.len());
            for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
                tracing::error!(problem, "the backups are incomplete");
            }
            logged = problems;
            thread::sleep(INTERVAL);
        }
    };

    let thread = thread::Builder::new().name("backup-coverage".to_owned()).spawn(run);
    thread.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

fn problems(data: &Path, config: &Config) -> Vec<String> {
    let sets = match Record::read(data) {
        Ok(record) => record.map(|record| record.sets).unwrap_or_default(),
        Err(error) => return vec![chain(&error)],
    };
    let in_postgres = sets.iter().filter(|(_, set)| set.engine == Engine::Postgres);

    let mut problems = moved_away(in_postgres.map(|(name, _)| name.as_str()), config);
    problems.extend(layout::describe_left_out(data));
    problems.extend(missing_shards(data));
    // Another build may start a system on this directory while this process archives it.
    problems.extend(crate::left_out::require_users_of(data).err().map(|error| error.to_string()));
    problems
}

/// Describes the SQLite shards that `data` has lost.
pub(crate) fn missing_shards(data: &Path) -> Vec<String> {
    let sets = Record::read(data).ok().flatten().map(|record| record.sets).unwrap_or_default();
    sets.iter().filter_map(|(name, set)| missing_shard(data, name, set)).map(|error| chain(&error)).collect()
}

/// Refuses a missing shard of `systems` before the archiver can make that state the newest backup.
pub(super) fn require_shards(data: &Path, systems: &[System]) -> Result<(), InstallationError> {
    let sets = Record::read(data)?.map(|record| record.sets).unwrap_or_default();
    let missing = |system: &System| missing_shard(data, system.name(), sets.get(system.name())?);
    systems.iter().find_map(missing).map_or(Ok(()), Err)
}

/// A process keeps reading a file that was deleted, and notices only when it writes.
fn missing_shard(data: &Path, name: &str, set: &SetRecord) -> Option<InstallationError> {
    let mut files = shard_files(data, name).ok()?;
    files.retain(|(_, path)| !path.metadata().is_ok_and(|file| file.len() == 0));
    if set.engine != Engine::Sqlite || files.len() >= set.shards as usize {
        return None;
    }

    let mut shards = (0..set.shards).map(|index| format!("{name}-{index}"));
    let shard = shards.find(|shard| files.iter().all(|(found, _)| found != shard))?;
    Some(InstallationError::MissingFile {
        data: data.to_owned(),
        set: name.to_owned(),
        file: format!("{shard}.db"),
    })
}

/// Describes those of the sets `in_postgres` that `config` expects in the data directory. A database that it names may
/// be backed up by another host or by its provider, which a running process cannot tell.
pub(super) fn moved_away<'a>(in_postgres: impl Iterator<Item = &'a str>, config: &Config) -> Vec<String> {
    if config.backup.postgres.is_enabled() || !config.store.url.is_empty() {
        return Vec::new();
    }

    let named = config.own_databases();
    let is_named = |set: &str| named.iter().any(|database| database.set == set);
    let advice = "set store.url, and see docs/storage/backup-postgresql.md";
    in_postgres
        .filter(|set| !is_named(set))
        .map(|set| format!("{set} has moved to PostgreSQL; {advice}"))
        .collect()
}
