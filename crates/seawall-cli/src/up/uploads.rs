//! Tells the backup crate where the systems keep their uploaded files.

use std::path::{Path, absolute};
use std::sync::Arc;
use std::time::Duration;

use seawall_backup::restore::STAGING_DIR;
use seawall_backup::uploads::{Copier, FileStore, Report, Uploads};
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_store::objects::Location;
use seawall_store::uploads::Shards;
use tokio::sync::oneshot;

use super::System;
use super::backup::finish::upload_problems;
use super::data::Storage;
use crate::config::{self, Config};

/// How long a system's start waits for its files. It then serves everything else while they arrive.
const REFILL_WAIT_MAX: Duration = Duration::from_secs(30);
/// The same after a failover, whose outage the wait prolongs.
const COMPLETE_WAIT_MAX: Duration = Duration::from_secs(1);
/// Seconds between the attempts after a failover. The file store may have gone with the region.
const COMPLETE_PAUSES: [u64; 7] = [1, 4, 15, 60, 240, 900, 3600];

/// The files of the shards in `data`, or in `store.url` if that is set.
pub(crate) fn of(config: &Config, data: &Path) -> Result<Uploads, String> {
    let databases = config::databases(&config.store)?;
    let shards = (!databases.is_empty()).then_some(Shards::Databases(databases));
    Ok(build(config, data, stores(config, data), shards))
}

/// The files of the SQLite shards in a directory that is being restored.
pub(crate) fn in_directory(config: &Config, dir: &Path) -> Uploads {
    let mut stores = stores(config, dir);
    for store in &mut stores {
        // `files.url` may lead into the data directory, which stays empty until the restore is complete.
        if let Location::Directory(path) = &mut store.location
            && store.is_shared
            && dir.ends_with(STAGING_DIR)
            && let Some(Ok(data)) = dir.parent().map(absolute)
            && let Ok(within) = absolute(&path).unwrap_or_default().strip_prefix(data)
        {
            *path = dir.join(within);
        }
    }
    let shards = Some(Shards::Restored(dir.to_owned()));
    build(config, dir, stores, shards)
}

fn build(config: &Config, data: &Path, stores: Vec<FileStore>, shards: Option<Shards>) -> Uploads {
    let uploads = Uploads::new(&config.backup, data, stores, shards, Arc::new(SystemClock::new()));
    #[cfg(feature = "chat")]
    let uploads = uploads.with_history(&config.chat.history);
    uploads
}

/// Has the files of this process backed up as they arrive, if `backup.url` is set.
pub(super) fn start_copier(
    config: &Config,
    data: &Path,
    storage: &Storage,
) -> Result<Option<Arc<Copier>>, String> {
    if !config.backup.is_enabled() {
        return Ok(None);
    }
    let copier = Arc::new(Copier::start(of(config, data)?).map_err(|error| chain(&error))?);
    for system in System::ALL {
        storage.for_system(system).upload_backup().get_or_init(|| copier.clone());
    }
    Ok(Some(copier))
}

/// Puts back the files that a restore could not know. After a failure, the archiver tries again.
pub(super) async fn refill(uploads: Uploads, system: &'static str) {
    run_detached(system, REFILL_WAIT_MAX, move || uploads.refill(system)).await;
}

/// Puts back the files whose deletion the database has lost.
pub(super) async fn complete(uploads: Uploads, system: &'static str) {
    let work = move || {
        let mut result = uploads.complete(system);
        for seconds in COMPLETE_PAUSES {
            if result.as_ref().is_ok_and(|report| report.problems.is_empty()) {
                break;
            }
            std::thread::sleep(Duration::from_secs(seconds));
            result = uploads.complete(system);
        }
        result
    };
    run_detached(system, COMPLETE_WAIT_MAX, work).await;
}

/// Waits up to `wait_max` for `restore`, which then goes on in the background.
async fn run_detached(
    system: &'static str,
    wait_max: Duration,
    restore: impl FnOnce() -> Result<Report, seawall_backup::Error> + Send + 'static,
) {
    let (running, ended) = oneshot::channel::<()>();
    let work = move || {
        let _running = running;
        for problem in upload_problems(restore()) {
            tracing::error!(system, problem, "cannot restore all uploaded files");
        }
    };
    // Not in the blocking pool, for which the runtime's shutdown would wait.
    if std::thread::Builder::new().name("files-refill".to_owned()).spawn(work).is_ok() {
        drop(tokio::time::timeout(wait_max, ended).await);
    }
}

pub(crate) fn stores(config: &Config, data: &Path) -> Vec<FileStore> {
    config.sharded().into_iter().filter_map(|system| system.file_store(data)).collect()
}
