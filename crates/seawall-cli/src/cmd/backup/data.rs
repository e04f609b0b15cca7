//! The backup commands for a data directory.

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use indicatif::HumanBytes;
use seawall_backup::Repository;
use seawall_backup::catalog::{Catalog, Hold, Target};
use seawall_backup::snapshot::Source;
use seawall_backup::verify::Extent;
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_policy::{Clock, Wall};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use super::parts::Coverage;
use super::progress::with_bar;
use crate::cmd::terminal::{escape, print};
use crate::config::Config;
use crate::config::sharded::SETS;
use crate::exit::Failure;
use crate::left_out::require_uploaders;
use crate::up::backup::finish::{Purpose, finish, upload_problems};
use crate::up::backup::layout;
use crate::up::{System, uploads};

/// Half a second until an archiver's next checkpoint, as much again as a margin, and a second because users round times down.
const ARCHIVE_LAG_MS: i64 = 2000;

pub(super) fn failed(error: impl std::error::Error + 'static) -> Failure {
    Failure::Failed(escape(&chain(&error)))
}

pub(super) fn open(config: &Config) -> Result<Repository, Failure> {
    Repository::open(&config.backup, Arc::new(SystemClock::new())).map_err(failed)
}

/// For the commands that read no snapshot or segment, and so must work when the key is lost.
fn open_without_key(config: &Config) -> Result<Repository, Failure> {
    let mut config = config.clone();
    config.backup.identity_file.clear();
    open(&config)
}

/// Runs `work`, and deletes `scratch` if a signal ends the command first: it holds data in clear.
pub(super) fn delete_on_signal<T: Send + 'static>(
    scratch: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::internal)?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::internal)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(Failure::internal)?;
        let (sender, result) = oneshot::channel();
        std::thread::Builder::new().spawn(move || drop(sender.send(work()))).map_err(Failure::internal)?;
        tokio::select! {
            result = result => return result.map_err(Failure::internal),
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        // The worker runs until the process ends, and may create a file during the first attempt.
        drop(fs::remove_dir_all(scratch).or_else(|_| fs::remove_dir_all(scratch)));
        Err(Failure::Failed("interrupted".to_owned()))
    })
}

/// Takes the snapshot even if a part is damaged, for the sake of the others, and then fails.
pub(super) fn back_up(
    config: &Config,
    data: &Path,
    coverage: &mut Coverage,
    json: bool,
) -> Result<(), Failure> {
    crate::up::check_data_directory(data).map_err(Failure::Failed)?;
    seawall_backup::check_user(data).map_err(failed)?;
    let repository = Repository::claim(&config.backup, data, Arc::new(SystemClock::new())).map_err(failed)?;
    let source = Source { data: data.to_owned(), config_files: config.files() };

    // Before the snapshot for files that are about to be deleted, and after it for new ones. The second pass reports.
    let uploads = uploads::of(config, data).map_err(Failure::Failed)?;
    drop(uploads.back_up(&repository));
    let snapshot =
        with_bar("backing up", |progress| repository.back_up(&source, progress)).map_err(failed)?;
    print(json, &snapshot, || {
        let (bytes, stored) = (HumanBytes(snapshot.bytes), HumanBytes(snapshot.stored_bytes));
        let encryption = if snapshot.encrypted { "encrypted" } else { "not encrypted" };
        format!(
            "snapshot {} is in {}: {bytes}, stored as {stored}, {encryption}",
            snapshot.id,
            repository.location()
        )
    })?;

    let survey = seawall_backup::finish::survey(data, &SETS).map_err(failed)?;
    coverage.in_postgres = survey.in_postgres;
    let mut problems: Vec<_> = survey.damaged.iter().map(|(set, cause)| format!("{set}: {cause}")).collect();
    problems.extend(layout::describe_left_out(data));
    problems.extend(unknown_uploads(config));
    problems.extend(upload_problems(uploads.back_up(&repository)));
    if snapshot.follows.is_some() {
        wait_for_archive(snapshot.time);
    }
    if !problems.is_empty() {
        return Err(Failure::Failed(escape(&format!("the backup is incomplete: {}", problems.join("; ")))));
    }
    Ok(())
}

/// A restore to a time after a snapshot uses the archive, which lacks the snapshot's last writes until its next checkpoint.
fn wait_for_archive(snapshot_time: Wall) {
    let elapsed_ms = (SystemClock::new().wall().0 - snapshot_time.0).clamp(0, ARCHIVE_LAG_MS);
    std::thread::sleep(Duration::from_millis((ARCHIVE_LAG_MS - elapsed_ms).cast_unsigned()));
}

fn unknown_uploads(config: &Config) -> Option<String> {
    require_uploaders(config).err().map(|error| format!("uploaded files: {error}"))
}

pub(super) fn list(config: &Config, json: bool) -> Result<(), Failure> {
    let catalog = open_without_key(config)?.catalog().map_err(failed)?;
    let periods: Vec<_> = catalog.spans().into_iter().filter(|span| span.from < span.until).collect();
    let Catalog { snapshots, holds, verified, .. } = &catalog;
    let (problems, stored_bytes) = (catalog.problems(), catalog.stored_bytes());
    let all = json!({
        "snapshots": snapshots, "periods": periods, "holds": holds, "verified": verified,
        "stored_bytes": stored_bytes, "problems": problems,
    });
    print(json, &all, || {
        let mut lines = vec![format!("{:25}  {:24}  {:>10}  {:>10}", "SNAPSHOT", "TIME", "SIZE", "STORED")];
        for snapshot in snapshots {
            let [bytes, stored] =
                [snapshot.bytes, snapshot.stored_bytes].map(|bytes| HumanBytes(bytes).to_string());
            let notes = [snapshot.encrypted.then_some("encrypted"), snapshot.storage_class.as_deref()];
            let notes = notes.into_iter().flatten().collect::<Vec<_>>().join(", ");
            lines.push(format!("{:25}  {}  {bytes:>10}  {stored:>10}  {notes}", snapshot.id, snapshot.time));
        }
        lines.push(String::new());
        lines.extend(periods.iter().map(|span| format!("any second from {} to {}", span.from, span.until)));
        lines.extend(holds.iter().map(|(name, hold)| format!("hold {name}: {}", describe_hold(hold))));
        lines.push(match verified {
            Some(verified) => format!("last verified {}", verified.time),
            None => "never verified".to_owned(),
        });
        lines.push(format!("{} stored", HumanBytes(stored_bytes)));
        lines.extend(problems.iter().map(|problem| format!("problem: {problem}")));
        lines.iter().map(|line| escape(line.trim_end())).collect::<Vec<_>>().join("\n")
    })
}

pub(super) fn describe_hold(hold: &Hold) -> String {
    let end = |time: Option<Wall>, open: &str| time.map_or_else(|| open.to_owned(), |time| time.to_string());
    format!("from {} until {}", end(hold.from, "the first backup"), end(hold.until, "it is released"))
}

pub(super) fn verify(
    config: &Config,
    target: &Target,
    quick: bool,
    scratch: Option<&Path>,
    coverage: &mut Coverage,
    json: bool,
) -> Result<ExitCode, Failure> {
    let repository = open(config)?;
    let parent = scratch.map_or_else(std::env::temp_dir, Path::to_owned);
    let scratch =
        parent.join(format!("seawall-verify-{:016x}", crate::up::random_seed().map_err(Failure::Failed)?));
    let extent = if quick { Extent::Target } else { Extent::All };
    let verify = {
        let config = config.clone();
        let target = target.clone();
        let scratch = scratch.clone();
        move |progress: &dyn Fn(u64, u64)| {
            let finish =
                |dir: &Path, position: &str| finish(dir, position, &config, Purpose::Verify(extent), &[]);
            repository.verify(&target, extent, &scratch, &finish, progress)
        }
    };
    let mut result = delete_on_signal(&scratch, || with_bar("verifying", verify))?.map_err(failed)?;

    if let Some(restored) = &result.restored {
        coverage.in_postgres.clone_from(&restored.finished.in_postgres);
    }
    result.problems.extend(unknown_uploads(config));
    if !config.store.url.is_empty() {
        // Only the database knows which files are in use.
        let uploads = uploads::of(config, &scratch).map_err(Failure::Failed)?;
        for system in System::ALL {
            result.problems.extend(upload_problems(uploads.verify(system.name(), !quick)));
        }
        result.problems.extend(uploads.history().verify(!quick).problems);
    }

    let is_whole = coverage.in_postgres.is_empty() && config.store.url.is_empty();
    let verdict = if is_whole { "all backups are intact" } else { "the data directory's backups are intact" };
    print(json, &result, || {
        let restored = result.restored.iter().map(|restored| {
            format!("test restore of {} succeeded, from snapshot {}", restored.restored_to, restored.snapshot)
        });
        let problems = result.problems.iter().map(|problem| format!("problem: {}", escape(problem)));
        let all_intact = (result.problems.is_empty() && !quick).then(|| verdict.to_owned());
        restored.chain(problems).chain(all_intact).collect::<Vec<_>>().join("\n")
    })?;
    Ok(if result.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) fn prune(config: &Config, dry_run: bool, json: bool) -> Result<(), Failure> {
    let repository = open_without_key(config)?;
    let pruned = repository.prune(dry_run).map_err(failed)?;
    let uploads = seawall_backup::uploads::prune(&repository, dry_run).map_err(failed)?;

    let mut all = json!(pruned);
    all["uploads"] = json!({ "files": uploads.files, "stored_bytes": uploads.stored_bytes });
    print(json, &all, || {
        let verb = if dry_run { "would delete" } else { "deleted" };
        let (snapshots, bytes) = (pruned.snapshots.len(), HumanBytes(pruned.stored_bytes));
        let mut total = format!("{verb} {snapshots} snapshots and {} segments, {bytes}", pruned.segments);
        if uploads.files > 0 {
            total += &format!(
                "\n{verb} {} uploaded files or history segments, {}",
                uploads.files,
                HumanBytes(uploads.stored_bytes)
            );
        }
        pruned.snapshots.iter().map(|id| format!("{verb} {id}\n")).chain([total]).collect()
    })
}

pub(super) fn hold(config: &Config, name: &str, hold: &Hold, json: bool) -> Result<(), Failure> {
    open_without_key(config)?.hold(name, hold).map_err(failed)?;
    print(json, hold, || format!("hold {name}: {}", describe_hold(hold)))
}

pub(super) fn release(config: &Config, name: &str, json: bool) -> Result<(), Failure> {
    open_without_key(config)?.release(name).map_err(failed)?;
    print(json, &json!({ "released": name }), || format!("released {name}"))
}
