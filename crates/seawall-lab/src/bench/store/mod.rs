//! Store benchmark: the cost of a durable row in SQLite and in PostgreSQL, the cost of a cache hit, and how
//! long writers stall during a shard migration.
//!
//! ```text
//! writers.rs     64 writers in a separate process, which isolates their fsyncs and CPU time
//! archiving.rs   the same writers while their changes are archived
//! pgbench.rs     the same rows on PostgreSQL, against pgbench
//! cache.rs       an in-process cache hit, against a plain map
//! migration.rs   migrates many rows while others are written
//! ```
//!
//! `hk` is the shard-key hash.

mod archiving;
mod cache;
mod migration;
pub(super) mod pgbench;
mod writers;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_store::{Failpoints, Files, Migration, Options as StoreOptions, ShardSet};
use tempfile::TempDir;

use super::estimate::Estimate;
use super::evaluation::{Evaluation, Verdict, evaluate_ratios};
use super::outcome::verdict_label;
use super::targets::{StoreTargets, Target};
use super::{InjectedFault, Options, Print};
use crate::LabError;
use crate::bench::schedule::turns;
use seawall_testkit::servers::program::Cores;

use writers::WRITERS;
pub use writers::write;

/// A tmpfs directory, where fsync is free.
const TMPFS_DIR: &str = "/dev/shm";
/// Rows migrated in a full run.
const MIGRATED_ROWS: u64 = 1_000_000;

/// `written` receives the writers' rows; `before` holds the rows loaded before a migration.
const TABLES: &[Migration] = &[Migration {
    version: 1,
    sql: "CREATE TABLE written (hk BIGINT NOT NULL, id BIGINT NOT NULL, body TEXT NOT NULL, PRIMARY KEY (hk, id));
          CREATE TABLE before (hk BIGINT NOT NULL, id BIGINT NOT NULL, body TEXT NOT NULL, PRIMARY KEY (hk, id));",
}];
const SET: &str = "bench";

/// Round duration and number of migrated rows.
#[derive(Debug, Clone, Copy)]
struct RunSize {
    duration: Duration,
    rows: u64,
}

impl RunSize {
    fn from_options(options: &Options) -> RunSize {
        let duration = options.duration;
        match () {
            () if !options.full => RunSize { duration: Duration::from_millis(200), rows: 2_000 },
            () if options.quick => RunSize { duration, rows: MIGRATED_ROWS / 10 },
            () => RunSize { duration, rows: MIGRATED_ROWS },
        }
    }
}

struct CheckResult {
    name: &'static str,
    verdict: Verdict,
    value: f64,
}

pub(super) fn run(
    targets: &StoreTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let size = RunSize::from_options(options);
    print(&format!(
        "store: {} writers with one 100-byte row in flight each; {} alternating rounds of {} s per \
             side; {}",
        WRITERS,
        options.rounds,
        size.duration.as_secs_f64(),
        cores.describe()
    ));
    let slow_server = "eight of our rows count as one, and writers stall for the whole migration";
    options.print_faults("nothing; this benchmark has no baseline to duplicate", slow_server, print);
    let checks = [
        synced_throughput(targets, options, size, print)?,
        rows_per_sync(targets, options, size, print)?,
        archiving::run(&targets.archiving, options, size, print)?,
        pgbench::run(&targets.postgres, options, size, cores, print)?,
        migration::run(&targets.migration_pause, options, size, print)?,
    ];
    cache::run(size, options, print)?;
    Ok(summary(&checks, print))
}

/// Measures SQLite throughput on disk relative to tmpfs, which shows the cost of waiting for fsync.
fn synced_throughput(
    targets: &StoreTargets,
    options: &Options,
    size: RunSize,
    print: Print<'_>,
) -> Result<CheckResult, LabError> {
    let (mut ratios, mut rates) = (Vec::new(), [0.0, 0.0]);
    for round in 0..options.rounds {
        let mut disk = 0.0;
        let mut memory = 0.0;
        for is_on_disk in turns(round, [true, false]) {
            if is_on_disk {
                disk = writers::rate(&temp_dir(None)?, size.duration, options)?;
            } else {
                let tmpfs = temp_dir(Some(Path::new(TMPFS_DIR)))?;
                memory = writers::rate(&tmpfs, size.duration, &without_faults(options))?;
            }
        }
        ratios.push(disk / memory);
        rates = [rates[0] + disk, rates[1] + memory];
    }
    let [disk, memory] = rates.map(|sum| sum / f64::from(options.rounds));
    let sync = writers::sync_time(&temp_dir(None)?)?.as_secs_f64();
    print(&format!(
        "  SQLite: {disk:.0} rows/s on disk, {memory:.0} on tmpfs, where fsync is free; one fsync takes {:.1} ms here, which limits {WRITERS} writers to {:.0} rows/s",
        sync * 1e3,
        WRITERS as f64 / sync
    ));
    let evaluation = evaluate_ratios(&targets.synced, ratios, None, options.full);
    options.figures.evaluated("synced", Some("tmpfs"), &targets.synced, &evaluation);
    options.figures.plain("rows", "per second", [disk]);
    options.figures.plain("sync", "ms", [sync * 1e3]);
    Ok(report_rounds("rate with syncs", &targets.synced, &evaluation, print))
}

/// Measures how many rows share one fsync.
fn rows_per_sync(
    targets: &StoreTargets,
    options: &Options,
    size: RunSize,
    print: Print<'_>,
) -> Result<CheckResult, LabError> {
    let (rows, syncs) = writers::count_syncs(&temp_dir(None)?, size.duration, options)?;
    print(&format!(
        "  under strace: {rows} rows, {syncs} calls of fsync and fdatasync, checkpoints included"
    ));
    Ok(report_single("rows per sync", &targets.group_commit, rows as f64 / syncs as f64, options, print))
}

fn without_faults(options: &Options) -> Options {
    Options { faults: Vec::new(), ..options.clone() }
}

/// Prints the result of a multi-round measurement.
fn report_rounds(
    name: &'static str,
    target: &Target,
    evaluation: &Evaluation,
    print: Print<'_>,
) -> CheckResult {
    print(&format!(
        "    {}: {name}, ratio of {} {}",
        verdict_label(evaluation.verdict),
        target.measure.label(),
        evaluation.describe(target)
    ));
    CheckResult { name, verdict: evaluation.verdict, value: evaluation.ratio.mean }
}

/// Evaluates and prints a measurement that needs only one round.
fn report_single(
    name: &'static str,
    target: &Target,
    value: f64,
    options: &Options,
    print: Print<'_>,
) -> CheckResult {
    let verdict = Verdict::of(target.measure.meets(value, target.limit), options.full);
    let evaluation = Evaluation { ratios: vec![value], ratio: Estimate::of(&[value]), verdict };
    options.figures.evaluated(name, None, target, &evaluation);
    let (label, sign) = (verdict_label(verdict), target.measure.comparison_sign());
    print(&format!("    {label}: {name} {value:.2}, target {sign} {:.2}", target.limit));
    CheckResult { name, verdict, value }
}

fn summary(checks: &[CheckResult], print: Print<'_>) -> Verdict {
    let verdict = Verdict::overall(&checks.iter().map(|check| check.verdict).collect::<Vec<_>>());
    let met = checks.iter().filter(|check| check.verdict == Verdict::Met).count();
    let cells: Vec<String> =
        checks.iter().map(|check| format!("{} {:.2}", check.name, check.value)).collect();
    print(&format!(
        "store: {}: {met} of {} targets met; {}",
        verdict_label(verdict),
        checks.len(),
        cells.join(", ")
    ));
    verdict
}

/// Creates a temporary directory for shards, in `parent` or, if that is `None`, on disk.
fn temp_dir(parent: Option<&Path>) -> Result<TempDir, LabError> {
    let parent = parent.map_or_else(std::env::temp_dir, Path::to_owned);
    TempDir::new_in(&parent).map_err(LabError::io(format!("create a directory in {}", parent.display())))
}

/// Opens the benchmark's shards in `dir`, or on a PostgreSQL `server` with `dir` as the local data directory.
fn open(dir: &Path, server: Option<&str>) -> Result<(Files, ShardSet), LabError> {
    let options = StoreOptions {
        data: dir.to_owned(),
        clock: Arc::new(SystemClock::new()),
        seed: 1,
        plants: Failpoints::default(),
    };
    let files = match server {
        None => Files::new(options),
        Some(url) => {
            let server = seawall_store::Server::parse(url, None)
                .map_err(store_error("parse the address of PostgreSQL"))?;
            Files::on_servers(
                options,
                vec![server],
                Box::new(|_, _, _| Err("there is no registry".to_owned())),
            )
        }
    };
    let set = files.open(SET, 1, TABLES).map_err(store_error("open the benchmark's shards"))?;
    Ok((files, set))
}

/// Returns a `map_err` adapter for a store operation that must succeed.
fn store_error<E: std::error::Error>(operation: &'static str) -> impl FnOnce(E) -> LabError {
    move |error| LabError::Store { operation, reason: seawall_net::host::chain(&error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tmpfs_is_an_error_not_a_fallback_to_disk() {
        let parent = temp_dir(None).unwrap();
        assert!(temp_dir(Some(&parent.path().join("missing"))).is_err());
    }

    #[test]
    fn overall_verdict_is_met_only_if_all_are() {
        let overall = |verdicts: &[Verdict]| {
            let checks: Vec<CheckResult> = verdicts
                .iter()
                .map(|verdict| CheckResult { name: "x", verdict: *verdict, value: 1.0 })
                .collect();
            summary(&checks, &mut |_| {})
        };
        assert_eq!(overall(&[Verdict::Met, Verdict::Met]), Verdict::Met);
        assert_eq!(overall(&[Verdict::Met, Verdict::NotEvaluated, Verdict::Missed]), Verdict::Missed);
        assert_eq!(overall(&[Verdict::Met, Verdict::NotEvaluated]), Verdict::NotEvaluated);
    }
}
