//! The backup commands for a PostgreSQL server. Their JSON is one object with the key `postgres`.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use seawall_backup::Metrics;
use seawall_backup::catalog::{self, Hold};
use seawall_backup::pgbackrest::{Backup, Error, PgBackRest, Scheduler, Setup, Stage, Target};
use seawall_backup::verify::Extent;
use seawall_net::clock::SystemClock;
use seawall_net::file::{Durability, Replacement};
use seawall_net::host::chain;
use seawall_net::telemetry::Scope;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use super::data::describe_hold;
use super::parts::Coverage;
use crate::cmd::history;
use crate::cmd::terminal::{escape, print};
use crate::config::Config;
use crate::config::sharded::{CREDENTIALS, SETS};
use crate::exit::Failure;
use crate::left_out;

/// Beside Patroni's configuration: sets the roles as the hosts' files expect them. A restore runs it too.
pub(crate) const ROLES_SCRIPT: &str = "seawall-roles.sql";
/// How often `schedule` looks for a signal and for changed metrics.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn failed(error: Error) -> Failure {
    Failure::Failed(escape(&chain(&error)))
}

pub(crate) fn open(config: &Config) -> Result<PgBackRest, Failure> {
    let backups = PgBackRest::new(&config.backup, Arc::new(SystemClock::new()), stop_on_signal()?);
    // A backup from before a rotation has passwords that no host knows any more.
    let roles = config.origin.file.as_ref().map(|file| file.with_file_name(ROLES_SCRIPT));
    Ok(backups.map_err(failed)?.after_restore(roles.filter(|file| file.exists())))
}

/// A flag that SIGINT and SIGTERM set. Exiting at once would leave a server running, and half a restore.
fn stop_on_signal() -> Result<Arc<AtomicBool>, Failure> {
    let listen = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let (mut interrupt, mut terminate) = {
            let _context = runtime.enter();
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
        };
        let stop = Arc::<AtomicBool>::default();
        let flag = stop.clone();
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
            runtime.block_on(futures_util::future::select(
                Box::pin(interrupt.recv()),
                Box::pin(terminate.recv()),
            ));
            flag.store(true, Ordering::Relaxed);
        })?;
        Ok(stop)
    };
    listen().map_err(|error: std::io::Error| Failure::Failed(format!("cannot listen for signals: {error}")))
}

fn show(json: bool, value: Value, lines: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    let lines: Vec<String> = lines.into_iter().map(|line| escape(line.trim_end())).collect();
    print(json, &json!({ "postgres": value }), || lines.join("\n"))
}

/// Runs `work` with a spinner that shows its stage, if standard error is a terminal.
pub(crate) fn with_spinner<T>(
    first: &'static str,
    work: impl FnOnce(&dyn Fn(Stage)) -> Result<T, Error>,
) -> Result<T, Failure> {
    let spinner = ProgressBar::new_spinner().with_message(first);
    spinner.enable_steady_tick(Duration::from_millis(100));
    let result = work(&|stage| {
        spinner.set_message(match stage {
            Stage::Watching => "watching whether another server still archives; --take-over skips this",
            Stage::Checksums => "reading all PostgreSQL backups",
            Stage::Copying => "copying the backup",
            Stage::Replaying => "replaying the WAL",
            Stage::Revoking => "restoring the newest moment, for its revocations",
            Stage::Checking => "checking the shards",
        });
    });
    spinner.finish_and_clear();
    result.map_err(failed)
}

/// Says that a command left the database out.
pub(super) fn not_included(coverage: &Coverage, json: bool) -> Result<(), Failure> {
    let sets = Vec::from_iter(coverage.in_postgres.keys().copied()).join(", ");
    let text = format!(
        "PostgreSQL is not included, and it has the data of {}.\n\
         See docs/storage/backup-postgresql.md. If another host or the provider backs it up, pass --only data.",
        if sets.is_empty() { "this installation" } else { &sets }
    );
    show(json, Value::Null, text.lines().map(str::to_owned))
}

pub(super) fn setup(config: &Config, take_over: bool, json: bool) -> Result<ExitCode, Failure> {
    let backups = open(config)?;
    let outcome = with_spinner("testing the archive", |report| {
        backups.in_turn(announce_wait, |backups| backups.setup(take_over, report))
    })?;
    let (state, text) = match outcome {
        Setup::Archiving => {
            ("archiving", "PostgreSQL archives its WAL. `seawall backup run --only postgres` takes a backup.")
        }
        Setup::Standby => ("standby", "This standby will archive its WAL once it is promoted."),
        Setup::NeedsRestart => {
            ("needs_restart", "Restart PostgreSQL to turn archive_mode on, then run this again.")
        }
        Setup::NeedsPatroni => (
            "needs_patroni",
            "Patroni owns the server's settings. Add these with `patronictl edit-config`, restart the members, then run \
             this again:\npostgresql:\n  parameters:",
        ),
    };
    let settings = config.backup.postgres.server_settings();
    let wanted = settings
        .iter()
        .filter(|_| outcome == Setup::NeedsPatroni)
        .map(|(name, value)| format!("    {name}: \"{value}\""));
    let by_name: serde_json::Map<String, Value> =
        settings.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
    let value =
        json!({ "state": state, "config_file": config.backup.postgres.config_file(), "settings": by_name });
    show(json, value, text.lines().map(str::to_owned).chain(wanted))?;
    Ok(if matches!(outcome, Setup::Archiving | Setup::Standby) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn describe(backup: &Backup) -> Value {
    json!({
        "id": backup.label, "type": backup.kind.as_str(), "time": backup.time.to_string(),
        "bytes": backup.database_bytes, "stored_bytes": backup.stored_bytes,
    })
}

fn announce_wait() {
    eprintln!("Another PostgreSQL backup, verification or clean-up is running. Waiting for up to an hour.");
}

pub(super) fn back_up(config: &Config, is_full: bool, json: bool) -> Result<(), Failure> {
    let backups = open(config)?;
    let backup = with_spinner("backing up PostgreSQL", |_| {
        backups.in_turn(announce_wait, |backups| backups.backup(is_full))
    })?;
    let (bytes, stored) = (HumanBytes(backup.database_bytes), HumanBytes(backup.stored_bytes));
    let line =
        format!("PostgreSQL backup {} ({}): {bytes}, stored as {stored}", backup.label, backup.kind.as_str());
    show(json, describe(&backup), [line])
}

pub(super) fn list(config: &Config, json: bool) -> Result<(), Failure> {
    let info = open(config)?.info().map_err(failed)?;
    let (from, verified) = (info.continuous().first().map(|backup| backup.time), info.verified());
    let mut lines =
        vec![format!("{:33}  {:24}  {:>10}  {:>10}  TYPE", "POSTGRESQL BACKUP", "TIME", "SIZE", "STORED")];
    for backup in &info.backups {
        let [bytes, stored] =
            [backup.database_bytes, backup.stored_bytes].map(|bytes| HumanBytes(bytes).to_string());
        lines.push(format!(
            "{:33}  {}  {bytes:>10}  {stored:>10}  {}",
            backup.label,
            backup.time,
            backup.kind.as_str()
        ));
    }
    lines.push(String::new());
    lines.push(from.map_or("no backup yet".to_owned(), |from| {
        format!("any second from {from} to the last archived commit")
    }));
    lines.extend(info.holds().map(|(name, hold)| format!("hold {name}: {}", describe_hold(hold))));
    lines.push(verified.map_or("never verified".to_owned(), |time| format!("last verified {time}")));
    let value = json!({
        "snapshots": info.backups.iter().map(describe).collect::<Vec<_>>(),
        "from": from.map(|time| time.to_string()),
        "holds": info.holds().collect::<std::collections::BTreeMap<_, _>>(),
        "verified": verified.map(|time| time.to_string()),
    });
    show(json, value, lines)
}

fn target(target: &catalog::Target) -> Result<Target, Failure> {
    match (target.until, &target.snapshot) {
        (None, None) => Ok(Target::Latest),
        (Some(time), None) => Ok(Target::Time(time)),
        (None, Some(label)) => Ok(Target::Backup(label.clone())),
        (Some(_), Some(_)) => {
            Err(Failure::Usage("on PostgreSQL, pass either --until or --snapshot".to_owned()))
        }
    }
}

pub(super) fn verify(
    config: &Config,
    wanted: &catalog::Target,
    quick: bool,
    coverage: &mut Coverage,
    json: bool,
) -> Result<ExitCode, Failure> {
    let (target, backups) = (target(wanted)?, open(config)?);
    left_out::require_all()?;
    let extent = if quick { Extent::Target } else { Extent::All };
    let result = with_spinner("verifying PostgreSQL", |report| {
        backups.in_turn(announce_wait, |backups| backups.verify(&target, extent, &SETS, report))
    })?;
    coverage.restored = result.problems.is_empty().then(|| result.shards.clone());

    let restored = result
        .restored
        .iter()
        .map(|label| format!("test restore of PostgreSQL read {} rows, from backup {label}", result.rows));
    let problems = result.problems.iter().map(|problem| format!("problem: {problem}"));
    let all_intact =
        (result.problems.is_empty() && !quick).then(|| "all PostgreSQL backups are intact".to_owned());
    let value = json!({ "snapshot": result.restored, "rows": result.rows, "problems": result.problems });
    show(json, value, restored.chain(problems).chain(all_intact))?;
    Ok(if result.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) fn prune(config: &Config, dry_run: bool, json: bool) -> Result<(), Failure> {
    let deleted = open(config)?.in_turn(announce_wait, |backups| backups.prune(dry_run)).map_err(failed)?;
    let labels: Vec<String> = deleted.into_iter().map(|b| b.label).collect();
    let verb = if dry_run { "would delete" } else { "deleted" };
    let total = format!("{verb} {} PostgreSQL backups", labels.len());
    show(
        json,
        json!({ "snapshots": labels }),
        labels.iter().map(|label| format!("{verb} {label}")).chain([total]),
    )
}

pub(super) fn hold(config: &Config, name: &str, hold: &Hold, json: bool) -> Result<(), Failure> {
    open(config)?.in_turn(announce_wait, |backups| backups.hold(name, hold)).map_err(failed)?;
    show(json, json!(hold), [format!("hold {name} on PostgreSQL: {}", describe_hold(hold))])
}

pub(super) fn release(config: &Config, name: &str, json: bool) -> Result<(), Failure> {
    if !open(config)?.in_turn(announce_wait, |backups| backups.release(name)).map_err(failed)? {
        return Err(Failure::Failed(format!(
            "there is no hold {name} on PostgreSQL; see `seawall backup list`"
        )));
    }
    show(json, json!({ "released": name }), [format!("released {name} on PostgreSQL")])
}

pub(super) fn restore(
    config: &Config,
    request: &super::restore::Request,
    pgdata: &Path,
    timeline: Option<u32>,
    json: bool,
) -> Result<(), Failure> {
    left_out::require_all()?;
    let target = target(&request.target)?;
    let mut backups = open(config)?.along(timeline);
    if !request.undoes_revocations {
        backups = backups.keeping_revocations(&CREDENTIALS);
    }

    let restored =
        with_spinner("reading the repository", |report| backups.restore(pgdata, &target, &SETS, report))?;
    super::revocations::print(&restored.revocations);

    let (label, last_commit) = (&restored.backup.label, &restored.last_commit);
    let reach =
        last_commit.as_ref().map_or(String::new(), |time| format!("; the last commit is from {time}"));
    let lines = [
        format!("restored {} from backup {label}{reach}", pgdata.display()),
        "To replace the old server, stop it, start PostgreSQL on this directory, then: seawall backup setup"
            .to_owned(),
        "For a rehearsal, only start PostgreSQL.".to_owned(),
    ];
    let lines = lines.into_iter().chain(history::is_enabled(config).then(|| history::NEXT_STEP.to_owned()));
    show(json, json!({ "snapshot": label, "last_commit": last_commit }), lines)
}

/// Runs the schedule until a signal arrives.
pub(super) fn schedule(config: &Config, metrics_file: Option<&Path>) -> Result<(), Failure> {
    if !config.backup.postgres.is_enabled() {
        return Err(Failure::Usage("set backup.postgres.data_dir to the server's data directory".to_owned()));
    }
    left_out::require_all()?;
    crate::up::init_logging(&config.log)?;
    let (stop, metrics, scope) = (stop_on_signal()?, Metrics::default(), Scope::new("backup"));
    scope.attach(metrics.registry());
    let _scheduler =
        Scheduler::start(&config.backup, &SETS, metrics, Arc::new(SystemClock::new())).map_err(failed)?;
    let mut written = None;
    while !stop.load(Ordering::Relaxed) {
        let text = scope.encode_text();
        if let Some(file) = metrics_file.filter(|_| written.as_ref() != Some(&text)) {
            match write_metrics(file, &text) {
                Err(error) if written.is_none() => return Err(Failure::cannot_write(file, error)),
                // Backups matter more than their metrics, whose age raises an alert anyway.
                Err(error) => tracing::error!(%error, "cannot write the metrics file"),
                Ok(()) => {}
            }
            written = Some(text);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Replaces the file atomically, and lets the exporter's user read it.
fn write_metrics(file: &Path, text: &str) -> std::io::Result<()> {
    let new = Replacement::create(file.with_extension("tmp"))?;
    new.file().write_all(text.as_bytes())?;
    new.file().set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
    new.commit(file, Durability::Unsynced)
}
