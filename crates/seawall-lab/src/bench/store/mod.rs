//! The store itself: what a durable row costs in a file and on a server, what an answer from memory does, and how long
//! writers wait while a shard moves.
//!
//! ```text
//! writers.rs   64 writers in a process of their own, so that its syncs and its CPU time can be told from everything else's
//! servers.rs   the same rows on PostgreSQL, against pgbench
//! near.rs      an answer from memory, beside a plain map
//! moving.rs    many rows that move while others are written
//! ```

mod moving;
mod near;
mod servers;
mod writers;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_store::{Files, Migration, Options as StoreOptions, Plants, ShardSet};
use tempfile::TempDir;

use super::bars::{Bar, StoreBars};
use super::judge::{Judgement, Verdict, judge_ratios};
use super::outcome::word;
use super::{Options, Plant};
use crate::LabError;
use seawall_testkit::servers::program::Cores;

use writers::WRITERS;
pub use writers::write;

/// A folder in memory, where syncs cost nothing.
const MEMORY: &str = "/dev/shm";
/// Turns of disk and memory within a round. A shared machine's speed changes by a quarter from one turn to the next.
const TURNS: u32 = 4;
/// Rows that move in a run for figures.
const ROWS: u64 = 1_000_000;

/// What is written, and what was there before.
const TABLES: &[Migration] = &[Migration {
    version: 1,
    sql: "CREATE TABLE written (hk BIGINT NOT NULL, id BIGINT NOT NULL, body TEXT NOT NULL, PRIMARY KEY (hk, id));
          CREATE TABLE before (hk BIGINT NOT NULL, id BIGINT NOT NULL, body TEXT NOT NULL, PRIMARY KEY (hk, id));",
}];
const SET: &str = "bench";

/// How much a run does.
#[derive(Debug, Clone, Copy)]
struct Size {
    time: Duration,
    rows: u64,
}

impl Size {
    fn of(options: &Options) -> Size {
        let time = Duration::from_secs(options.seconds.into());
        match () {
            () if !options.full => Size { time: Duration::from_millis(200), rows: 2_000 },
            () if options.quick => Size { time, rows: ROWS / 10 },
            () => Size { time, rows: ROWS },
        }
    }
}

/// One thing that was judged.
struct Row {
    name: &'static str,
    verdict: Verdict,
    figure: f64,
}

/// Runs it; the last line said is the one to quote.
///
/// # Errors
/// When a program is missing or does not start, or something written is not there.
pub(super) fn run(
    bars: &StoreBars,
    options: &Options,
    cores: Cores,
    say: &mut dyn FnMut(&str),
) -> Result<Verdict, LabError> {
    // A thread of its own: the store drives connections that must not find themselves inside a runtime.
    std::thread::scope(|scope| {
        let (lines, said) = std::sync::mpsc::channel();
        let playing = scope.spawn(move || {
            // Nobody listening any more means the thread that says them is gone; then this one ends with it.
            play(bars, options, cores, &mut |line: String| drop(lines.send(line)))
        });
        said.iter().for_each(|line: String| say(&line));
        playing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn play(
    bars: &StoreBars,
    options: &Options,
    cores: Cores,
    say: &mut dyn FnMut(String),
) -> Result<Verdict, LabError> {
    let size = Size::of(options);
    say(format!(
        "store: {} writers with a row of 100 bytes under way each; {} rounds of {} s of each side in turns; {}",
        WRITERS,
        options.rounds,
        size.time.as_secs_f64(),
        cores.words()
    ));
    for plant in &options.plants {
        say(match plant {
            Plant::Itself => "  planted: nothing; this bench has no second copy of anything",
            Plant::SlowServer => {
                "  planted: eight rows of ours count as one, and writers wait for a whole move"
            }
            Plant::SlowBreaker => "  planted: nothing; this is not the bench of breakers",
        }
        .to_owned());
    }
    let rows = [
        file(bars, options, size, say)?,
        syncs(bars, options, size, say)?,
        servers::run(&bars.postgres, options, size, cores, say)?,
        moving::run(&bars.pause, options, size, say)?,
    ];
    near::run(size, say)?;
    Ok(summary(&rows, say))
}

/// The share of its rate that a file keeps when every answer waits for the disk.
fn file(
    bars: &StoreBars,
    options: &Options,
    size: Size,
    say: &mut dyn FnMut(String),
) -> Result<Row, LabError> {
    let (mut ratios, mut rates) = (Vec::new(), [0.0, 0.0]);
    for _ in 0..options.rounds {
        let (mut disk, mut memory) = (0.0, 0.0);
        for _ in 0..TURNS {
            disk += writers::rate(&folder(None)?, size.time, options)?;
            memory += writers::rate(&folder(Some(Path::new(MEMORY)))?, size.time, &without_plants(options))?;
        }
        ratios.push(disk / memory);
        rates = [rates[0] + disk, rates[1] + memory];
    }
    let [disk, memory] = rates.map(|sum| sum / f64::from(options.rounds * TURNS));
    let sync = writers::sync_time(&folder(None)?)?.as_secs_f64();
    say(format!(
        "  a file: {disk:.0} rows/s on disk, {memory:.0} in memory, where syncs cost nothing; one takes {:.1} ms here, so \
         {WRITERS} who wait for it can do no more than {:.0}",
        sync * 1e3,
        WRITERS as f64 / sync
    ));
    let judgement = judge_ratios(&bars.synced, ratios, None, options.full);
    Ok(judged("rate with syncs", &bars.synced, &judgement, say))
}

/// Rows that share a sync.
fn syncs(
    bars: &StoreBars,
    options: &Options,
    size: Size,
    say: &mut dyn FnMut(String),
) -> Result<Row, LabError> {
    let (rows, syncs) = writers::syncs(&folder(None)?, size.time, options)?;
    say(format!("  under strace: {rows} rows, {syncs} calls of fsync and fdatasync, checkpoints included"));
    Ok(counted("rows per sync", &bars.group, rows as f64 / syncs as f64, options, say))
}

fn without_plants(options: &Options) -> Options {
    Options { plants: Vec::new(), ..options.clone() }
}

/// Says what came of several rounds.
fn judged(name: &'static str, bar: &Bar, judgement: &Judgement, say: &mut dyn FnMut(String)) -> Row {
    let rounds: Vec<String> = judgement.ratios.iter().map(|ratio| format!("{ratio:.2}")).collect();
    say(format!(
        "    {}: {name} {:.2} × in {}, bar {} {:.2}, spread {:.1} %; by round: {}",
        word(judgement.verdict),
        judgement.ratio,
        bar.measure.words(),
        bar.measure.sign(),
        bar.must,
        judgement.spread * 100.0,
        rounds.join(" ")
    ));
    Row { name, verdict: judgement.verdict, figure: judgement.ratio }
}

/// Says what was counted and needs no second round.
fn counted(
    name: &'static str,
    bar: &Bar,
    figure: f64,
    options: &Options,
    say: &mut dyn FnMut(String),
) -> Row {
    let verdict = match options.full {
        false => Verdict::NotJudged,
        true if bar.measure.reaches(figure, bar.must) => Verdict::Met,
        true => Verdict::Missed,
    };
    say(format!("    {}: {name} {figure:.2}, bar {} {:.2}", word(verdict), bar.measure.sign(), bar.must));
    Row { name, verdict, figure }
}

fn summary(rows: &[Row], say: &mut dyn FnMut(String)) -> Verdict {
    let first =
        |is: &dyn Fn(Verdict) -> bool| rows.iter().map(|row| row.verdict).find(|verdict| is(*verdict));
    let verdict = first(&|verdict| verdict == Verdict::Missed)
        .or_else(|| first(&|verdict| verdict != Verdict::Met))
        .unwrap_or(Verdict::Met);
    let met = rows.iter().filter(|row| row.verdict == Verdict::Met).count();
    let cells: Vec<String> = rows.iter().map(|row| format!("{} {:.2}", row.name, row.figure)).collect();
    say(format!("store: {}: {met} of {} bars met; {}", word(verdict), rows.len(), cells.join(", ")));
    verdict
}

/// A folder for shards, on disk unless another place is given.
fn folder(within: Option<&Path>) -> Result<TempDir, LabError> {
    let made = match within.filter(|place| fs::metadata(place).is_ok_and(|found| found.is_dir())) {
        Some(place) => TempDir::new_in(place),
        None => TempDir::new(),
    };
    made.map_err(LabError::io("make a folder"))
}

/// The shards of the bench in a folder, or on a server with a folder beside it.
fn open(folder: &Path, server: Option<&str>) -> Result<(Files, ShardSet), LabError> {
    let options = StoreOptions {
        data: folder.to_owned(),
        clock: Arc::new(SystemClock::new()),
        seed: 1,
        plants: Plants::default(),
    };
    let files = match server {
        None => Files::new(options),
        Some(url) => {
            let server = seawall_store::Server::parse(url, None).map_err(odd("the address of PostgreSQL"))?;
            Files::on_servers(
                options,
                vec![server],
                Box::new(|_, _, _| Err("there is no registry".to_owned())),
            )
        }
    };
    let set = files.open(SET, 1, TABLES).map_err(odd("the bench's shards"))?;
    Ok((files, set))
}

/// The store refused something that must work.
fn odd<E: std::error::Error>(what: &'static str) -> impl FnOnce(E) -> LabError {
    move |error| LabError::Unreadable { what, found: seawall_net::host::chain(&error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bar_missed_is_missed_and_one_not_measured_is_not_met() {
        let of = |verdicts: &[Verdict]| {
            let rows: Vec<Row> =
                verdicts.iter().map(|verdict| Row { name: "x", verdict: *verdict, figure: 1.0 }).collect();
            summary(&rows, &mut |_| {})
        };
        assert_eq!(of(&[Verdict::Met, Verdict::Met]), Verdict::Met);
        assert_eq!(of(&[Verdict::Met, Verdict::NotJudged, Verdict::Missed]), Verdict::Missed);
        assert_eq!(of(&[Verdict::Met, Verdict::NotJudged]), Verdict::NotJudged);
    }
}
