//! Migrates rows from SQLite to PostgreSQL under write load. No row may be lost, and writers may stall only
//! briefly. `hk` is the shard-key hash.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};
use seawall_store::moving::{Move, MoveFailpoints, TableChecksum, verify};
use seawall_store::{Batch, Expect, Op, Sql, WriteOutcome};

use super::writers::write_while;
use super::{
    CheckResult, InjectedFault, Options, RunSize, SET, TABLES, open, report_single, store_error, temp_dir,
};
use crate::LabError;
use crate::bench::targets::Target;
use crate::bench::{Print, runtime};
use seawall_testkit::servers::postgres::{self, USER};

/// Rows per write while filling.
const FILL_BATCH_ROWS: u64 = 1000;
/// Concurrent writes while filling.
const FILL_CONCURRENCY: u64 = 4;
const FILL: Sql = Sql { name: "fill", text: "INSERT INTO before (hk, id, body) VALUES ($1, $2, $3)" };

pub(super) fn run(
    target: &Target,
    options: &Options,
    size: RunSize,
    print: Print<'_>,
) -> Result<CheckResult, LabError> {
    let dir = temp_dir(None)?;
    fill(dir.path(), size.rows)?;
    let runtime = runtime()?;
    let server = runtime.block_on(postgres::start(None, None))?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let (from, to) =
        (dir.path().display().to_string(), format!("postgres://{USER}@{}/postgres", server.address()));
    let checksums = |location: &str| -> Result<Vec<TableChecksum>, LabError> {
        Ok(verify(location, None, &[(SET, TABLES)], &clock)
            .map_err(store_error("compute the table checksums"))?
            .tables)
    };
    let before = checksums(&format!("sqlite://{from}"))?;
    let job = Move {
        from: dir.path().to_owned(),
        to: to.clone(),
        password_file: None,
        sets: vec![(SET, TABLES)],
        clock: clock.clone(),
        seed: 1,
        plants: MoveFailpoints::default(),
    };
    let (stats, (elapsed, moved)) = write_while(&from, None, None, || {
        let start = clock.now();
        let moved = job.run(|_| ControlFlow::Continue(())).map_err(store_error("migrate the shard"))?;
        let elapsed = clock.now().since(start);
        // Let the writers continue against the new location.
        std::thread::sleep(size.duration);
        Ok((elapsed, moved))
    })?;
    let after = checksums(&to)?;
    let rows = |table: &str| after.iter().find(|sum| sum.table == table).map_or(0, |sum| sum.rows);
    let is_same = before.iter().filter(|sum| sum.table == "before").all(|sum| after.contains(sum));
    if rows("written") != stats.rows || !is_same {
        let detail = format!(
            "found {} of {} written rows; pre-existing rows unchanged: {is_same}",
            rows("written"),
            stats.rows
        );
        return Err(LabError::requests_failed("PostgreSQL, after the migration", 1, detail));
    }
    let pause = moved.iter().map(|moved| moved.pause).max().unwrap_or_default();
    print(&format!(
        "  migrated {} rows in {:.1} s while {} were written: none lost, none changed; the lock was held for {:.0} ms",
        size.rows,
        elapsed.as_secs_f64(),
        stats.rows,
        pause.as_secs_f64() * 1e3
    ));
    options.figures.plain("move/duration", "s", [elapsed.as_secs_f64()]);
    options.figures.plain("move/lock", "ms", [pause.as_secs_f64() * 1e3]);
    let stall = if options.injects(InjectedFault::SlowServer) { elapsed.as_secs_f64() } else { stats.pause };
    Ok(report_single("longest write stall, s", target, stall, options, print))
}

/// Loads the rows that exist before the migration.
fn fill(dir: &Path, rows: u64) -> Result<(), LabError> {
    let (_files, set) = open(dir, None)?;
    let clock = SystemClock::new();
    let workers = (0..FILL_CONCURRENCY).map(async |worker| {
        let mut rng = Rng::new(worker + 100);
        for from in (worker * FILL_BATCH_ROWS..rows).step_by((FILL_CONCURRENCY * FILL_BATCH_ROWS) as usize) {
            let op = |id: u64| {
                let [hk, id] = [rng.next_u64(), id].map(u64::cast_signed);
                let args = vec![hk.into(), id.into(), "v".repeat(100).into()];
                Op { sql: &FILL, args, expect: Expect::Any }
            };
            let ops = (from..rows.min(from + FILL_BATCH_ROWS)).map(op).collect();
            let batch = Batch { hk: 0, key: None, owned: None, ops, tell: Vec::new() };
            let written = set.get(0).write(batch, clock.now() + Duration::from_secs(60)).await;
            if !matches!(written, WriteOutcome::Committed { .. }) {
                return Err(format!("{written:?}"));
            }
        }
        Ok(())
    });
    let results = runtime()?.block_on(join_all(workers));
    let first_error = results.into_iter().find_map(Result::err);
    first_error.map_or(Ok(()), |detail| Err(LabError::requests_failed("SQLite", 1, detail)))
}
