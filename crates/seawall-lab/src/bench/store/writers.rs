//! Writers in a process of their own. They write until their standard input ends, and then say how much.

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
use seawall_store::{Batch, Expect, Op, Sql, Written};
use serde::{Deserialize, Serialize};

use super::{Options, Plant, odd, open};
use crate::LabError;
use seawall_testkit::servers::program::{Program, pinned};

/// Each has one row under way.
pub(super) const WRITERS: u64 = 64;
/// Patience for a row: far beyond a move's pause.
const PATIENCE: Duration = Duration::from_secs(30);
const STRACE: Program = Program { name: "strace", package: "strace" };
const INSERT: Sql =
    Sql { name: "insert a row", text: "INSERT INTO written (hk, id, body) VALUES ($1, $2, $3)" };

/// What the writers have done.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Work {
    /// Rows that were acknowledged.
    pub rows: u64,
    /// From the first row asked for to the last answer.
    pub seconds: f64,
    /// The longest time without any answer.
    pub pause: f64,
}

/// Writes into a folder, or into the database of a URL, until standard input ends. For a process of its own.
///
/// # Errors
/// When a row is refused.
pub fn write(place: &str) -> Result<Work, LabError> {
    let folder = tempfile::tempdir().map_err(LabError::io("make a folder"))?;
    let server = place.starts_with("postgres://").then_some(place);
    let (_files, set) = open(if server.is_some() { folder.path() } else { Path::new(place) }, server)?;
    let is_over = Arc::new(AtomicBool::new(false));
    let over = is_over.clone();
    std::thread::spawn(move || {
        // However it ends, nobody wants more.
        let _ = stdin().read_to_end(&mut Vec::new());
        over.store(true, Ordering::Relaxed);
    });
    let clock = SystemClock::new();
    let (begun, rows) = (clock.now(), Cell::new(0_u64));
    let (last, pause) = (Cell::new(begun), Cell::new(Duration::ZERO));
    let writing = (0..WRITERS).map(async |writer| {
        // Other rows than in the round before, which may have written to the same table.
        let mut rng = Rng::new(u64::from(std::process::id()) << 32 | writer);
        while !is_over.load(Ordering::Relaxed) {
            // Anywhere in the table, as keys are in real ones.
            let [hk, id] = [rng.next_u64(), rng.next_u64()].map(u64::cast_signed);
            let ops = vec![Op {
                sql: &INSERT,
                args: vec![hk.into(), id.into(), "v".repeat(100).into()],
                expect: Expect::Any,
            }];
            let batch = Batch { hk, key: None, owned: None, ops, tell: Vec::new() };
            match set.of(hk).write(batch, clock.now() + PATIENCE).await {
                Written::Committed { .. } => {}
                refused => return Err(format!("{refused:?}")),
            }
            let now = clock.now();
            pause.set(pause.get().max(now.since(last.replace(now))));
            rows.set(rows.get() + 1);
        }
        Ok(())
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.map_err(LabError::io("start a runtime"))?.block_on(join_all(writing));
    let errors: Vec<String> = done.into_iter().filter_map(Result::err).collect();
    if let Some(first) = errors.first() {
        let (side, detail) = (place.to_owned(), first.clone());
        return Err(LabError::Load { side, errors: errors.len() as u64, detail });
    }
    let seconds = last.get().since(begun).as_secs_f64();
    Ok(Work { rows: rows.get(), seconds, pause: pause.get().as_secs_f64() })
}

/// Has writers write while `meanwhile` runs, in a process on `core`, behind `before` if a program is given.
pub(super) fn write_while<T>(
    place: &str,
    core: Option<u32>,
    before: Option<Command>,
    meanwhile: impl FnOnce() -> Result<T, LabError>,
) -> Result<(Work, T), LabError> {
    let binary = std::env::current_exe().map_err(LabError::io("find this program"))?;
    let (binary, args) = pinned(&binary, vec!["--writers".into(), place.into()], core);
    let mut command = match before {
        Some(mut before) => {
            before.arg(binary);
            before
        }
        None => Command::new(binary),
    };
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut writers = command.spawn().map_err(LabError::io("start the writers"))?;
    let input = writers.stdin.take();
    let done = meanwhile();
    drop(input);
    let output = writers.wait_with_output().map_err(LabError::io("wait for the writers"))?;
    if !output.status.success() {
        let output_text = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(LabError::Failed {
            name: "writers".to_owned(),
            status: output.status,
            output: output_text,
        });
    }
    let work = serde_json::from_slice(&output.stdout).map_err(odd("what the writers said"))?;
    Ok((work, done?))
}

/// Has them write for so long.
pub(super) fn write_for(
    place: &str,
    core: Option<u32>,
    before: Option<Command>,
    time: Duration,
) -> Result<Work, LabError> {
    let waiting = || {
        std::thread::sleep(time);
        Ok(())
    };
    write_while(place, core, before, waiting).map(|(work, ())| work)
}

/// Rows a second.
pub(super) fn rate(folder: &tempfile::TempDir, time: Duration, options: &Options) -> Result<f64, LabError> {
    let work = write_for(&folder.path().display().to_string(), None, None, time)?;
    Ok(counted(work.rows, options) / work.seconds)
}

/// Rows as they count. The plant must outweigh the widest margin: rows per sync are nearly four times their bar.
pub(super) fn counted(rows: u64, options: &Options) -> f64 {
    rows as f64 / if options.plants(Plant::SlowServer) { 8.0 } else { 1.0 }
}

/// How long the disk takes to be sure of what is written again in one place, as a group of rows is: the median of some.
pub(super) fn sync_time(folder: &tempfile::TempDir) -> Result<Duration, LabError> {
    const TRIES: usize = 21;
    let (clock, block) = (SystemClock::new(), vec![1; 256 << 10]);
    let file = File::create(folder.path().join("block")).map_err(LabError::io("make a file"))?;
    let mut times = Vec::new();
    for _ in 0..TRIES {
        let begun = clock.now();
        file.write_all_at(&block, 0).and_then(|()| file.sync_data()).map_err(LabError::io("write a file"))?;
        times.push(clock.now().since(begun));
    }
    times.sort_unstable();
    Ok(times[TRIES / 2])
}

/// Rows, and the calls that waited for the disk meanwhile.
pub(super) fn syncs(
    folder: &tempfile::TempDir,
    time: Duration,
    options: &Options,
) -> Result<(u64, u64), LabError> {
    let counts = folder.path().join("syncs");
    let mut strace = Command::new(STRACE.find()?);
    // The filter keeps every other call at its speed.
    let how = ["--follow-forks", "--seccomp-bpf", "--summary-only", "--trace=fsync,fdatasync", "--output"];
    strace.args(how).arg(&counts);
    let place = folder.path().join("data").display().to_string();
    let work = write_for(&place, None, Some(strace), time)?;
    let text = fs::read_to_string(&counts).map_err(LabError::io("read what strace counted"))?;
    let calls = calls(&text).ok_or(LabError::Unreadable { what: "the summary of strace", found: text })?;
    Ok((counted(work.rows, options) as u64, calls))
}

/// The total of a summary: the fourth column of its last line.
fn calls(summary: &str) -> Option<u64> {
    let total = summary.lines().rfind(|line| line.ends_with("total"))?;
    total.split_whitespace().nth(3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_of_all_kinds_are_counted_together() {
        let summary = "% time     seconds  usecs/call     calls    errors syscall\n\
                       ------ ----------- ----------- --------- --------- ----------------\n \
                       99.00    0.100000        1000       100           fdatasync\n  \
                       1.00    0.001000         500         2           fsync\n\
                       ------ ----------- ----------- --------- --------- ----------------\n\
                       100.00    0.101000         990       102           total\n";
        assert_eq!(calls(summary), Some(102));
        assert_eq!(calls(""), None);
    }
}
