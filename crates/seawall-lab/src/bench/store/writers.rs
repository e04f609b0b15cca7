//! Concurrent writers in a child process. They write until standard input closes and then print their
//! statistics.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{Read, stdin};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};
use seawall_store::{Batch, Expect, Op, Sql, WriteOutcome};
use serde::{Deserialize, Serialize};

use super::{InjectedFault, Options, open, store_error};
use crate::LabError;
use crate::bench::runtime;
use seawall_testkit::servers::program::{Program, pinned};

/// Each writer has one row in flight.
pub(super) const WRITERS: u64 = 64;
/// Far longer than the pause of a migration.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const STRACE: Program = Program { name: "strace" };
const INSERT: Sql =
    Sql { name: "insert a row", text: "INSERT INTO written (hk, id, body) VALUES ($1, $2, $3)" };

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct WriterStats {
    /// Rows that were acknowledged.
    pub rows: u64,
    /// Seconds from the first request to the last acknowledgement.
    pub seconds: f64,
    /// The longest gap between acknowledgements, in seconds.
    pub pause: f64,
}

/// Writes to `location`, a directory or a PostgreSQL URL, until standard input closes. Runs in the child
/// process.
///
/// # Errors
/// If a write is rejected.
pub fn write(location: &str) -> Result<WriterStats, LabError> {
    let dir = tempfile::tempdir().map_err(LabError::io("create a temporary directory"))?;
    let server = location.starts_with("postgres://").then_some(location);
    let (_files, set) = open(if server.is_some() { dir.path() } else { Path::new(location) }, server)?;
    let stopped = Arc::new(AtomicBool::new(false));
    let stop_flag = stopped.clone();
    std::thread::spawn(move || {
        // Stop on end of input or on a read error.
        let _ = stdin().read_to_end(&mut Vec::new());
        stop_flag.store(true, Ordering::Relaxed);
    });
    let clock = SystemClock::new();
    let (start, rows) = (clock.now(), Cell::new(0_u64));
    let (last, pause) = (Cell::new(start), Cell::new(Duration::ZERO));
    let tasks = (0..WRITERS).map(async |writer| {
        // Seed with the process id, because an earlier round may have written to the same table.
        let mut rng = Rng::new(u64::from(std::process::id()) << 32 | writer);
        while !stopped.load(Ordering::Relaxed) {
            // Random positions in the table, like real keys. `hk` is the shard-key hash.
            let [hk, id] = [rng.next_u64(), rng.next_u64()].map(u64::cast_signed);
            let args = vec![hk.into(), id.into(), "v".repeat(100).into()];
            let ops = vec![Op { sql: &INSERT, args, expect: Expect::Any }];
            let batch = Batch { hk, key: None, owned: None, ops, tell: Vec::new() };
            match set.of(hk).write(batch, clock.now() + WRITE_TIMEOUT).await {
                WriteOutcome::Committed { .. } => {}
                rejected => return Err(format!("{rejected:?}")),
            }
            let now = clock.now();
            pause.set(pause.get().max(now.since(last.replace(now))));
            rows.set(rows.get() + 1);
        }
        Ok(())
    });
    let results = runtime()?.block_on(join_all(tasks));
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    if let Some(first) = errors.first() {
        return Err(LabError::requests_failed(location, errors.len() as u64, first));
    }
    let seconds = last.get().since(start).as_secs_f64();
    Ok(WriterStats { rows: rows.get(), seconds, pause: pause.get().as_secs_f64() })
}

/// Runs the writers in a child process while `action` runs, optionally pinned to `core` and under a `wrapper`
/// program.
pub(super) fn write_while<T>(
    location: &str,
    core: Option<u32>,
    wrapper: Option<Command>,
    action: impl FnOnce() -> Result<T, LabError>,
) -> Result<(WriterStats, T), LabError> {
    let binary = std::env::current_exe().map_err(LabError::io("find the current executable"))?;
    let (binary, args) = pinned(&binary, vec!["--writers".into(), location.into()], core);
    let mut command = match wrapper {
        Some(mut wrapper) => {
            wrapper.arg(binary);
            wrapper
        }
        None => Command::new(binary),
    };
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut writers = command.spawn().map_err(LabError::io("start the writers"))?;
    let input = writers.stdin.take();
    let result = action();
    drop(input);
    let output = writers.wait_with_output().map_err(LabError::io("wait for the writers"))?;
    if !output.status.success() {
        let (status, output) = (output.status, String::from_utf8_lossy(&output.stderr).into_owned());
        return Err(LabError::ProcessFailed { name: "writers".to_owned(), status, output });
    }
    let stats = serde_json::from_slice(&output.stdout).map_err(store_error("parse the writers' output"))?;
    Ok((stats, result?))
}

/// Runs the writers for `duration`.
pub(super) fn write_for(
    location: &str,
    core: Option<u32>,
    wrapper: Option<Command>,
    duration: Duration,
) -> Result<WriterStats, LabError> {
    let wait = || {
        std::thread::sleep(duration);
        Ok(())
    };
    write_while(location, core, wrapper, wait).map(|(stats, ())| stats)
}

/// Measures rows per second.
pub(super) fn rate(dir: &tempfile::TempDir, duration: Duration, options: &Options) -> Result<f64, LabError> {
    let stats = write_for(&dir.path().display().to_string(), None, None, duration)?;
    Ok(counted_rows(stats.rows, options) / stats.seconds)
}

/// The row count after fault injection. The factor must exceed the widest margin: rows per sync are nearly
/// four times their target.
pub(super) fn counted_rows(rows: u64, options: &Options) -> f64 {
    rows as f64 / if options.injects(InjectedFault::SlowServer) { 8.0 } else { 1.0 }
}

/// The median time to overwrite and sync one block, which resembles a group commit.
pub(super) fn sync_time(dir: &tempfile::TempDir) -> Result<Duration, LabError> {
    const SAMPLES: usize = 21;
    let (clock, block) = (SystemClock::new(), vec![1; 256 << 10]);
    let file = File::create(dir.path().join("block")).map_err(LabError::io("create a file"))?;
    let mut times = Vec::new();
    for _ in 0..SAMPLES {
        let start = clock.now();
        file.write_all_at(&block, 0).and_then(|()| file.sync_data()).map_err(LabError::io("write a file"))?;
        times.push(clock.now().since(start));
    }
    times.sort_unstable();
    Ok(times[SAMPLES / 2])
}

/// Returns the rows written and the number of fsync and fdatasync calls, using strace.
pub(super) fn count_syncs(
    dir: &tempfile::TempDir,
    duration: Duration,
    options: &Options,
) -> Result<(u64, u64), LabError> {
    let counts = dir.path().join("syncs");
    let mut strace = Command::new(STRACE.find()?);
    // The seccomp filter keeps all other system calls at full speed.
    let flags = ["--follow-forks", "--seccomp-bpf", "--summary-only", "--trace=fsync,fdatasync", "--output"];
    strace.args(flags).arg(&counts);
    let location = dir.path().join("data").display().to_string();
    let stats = write_for(&location, None, Some(strace), duration)?;
    let text = fs::read_to_string(&counts).map_err(LabError::io("read the strace summary"))?;
    let calls =
        parse_total_calls(&text).ok_or(LabError::Parse { subject: "the summary of strace", actual: text })?;
    Ok((counted_rows(stats.rows, options) as u64, calls))
}

/// The total call count of an strace summary: the fourth column of its last line.
fn parse_total_calls(summary: &str) -> Option<u64> {
    let total = summary.lines().rfind(|line| line.ends_with("total"))?;
    total.split_whitespace().nth(3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_total_calls_from_strace_summary() {
        let summary = "% time     seconds  usecs/call     calls    errors syscall\n\
                       ------ ----------- ----------- --------- --------- ----------------\n \
                       99.00    0.100000        1000       100           fdatasync\n  \
                       1.00    0.001000         500         2           fsync\n\
                       ------ ----------- ----------- --------- --------- ----------------\n\
                       100.00    0.101000         990       102           total\n";
        assert_eq!(parse_total_calls(summary), Some(102));
        assert_eq!(parse_total_calls(""), None);
    }
}
