//! `seawall store`: migrates stored data to another database, reshards it, and verifies its integrity.
//!
//! Works directly on files and databases. Running systems detect the new location by themselves.

mod adopt;
mod distance;
mod reshard;
mod switchover;

use std::fs;
use std::io::IsTerminal;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_policy::{Clock, duration};
use seawall_store::moving::{
    Move, MoveError, MoveFailpoints, MoveReport, Phase, Progress, TableChecksum, VerifyReport, verify,
};
use serde_json::{Value, json};

use super::terminal::{json as json_line, print_line};
use crate::config::sharded::SETS;
use crate::exit::Failure;
use crate::up::random_seed;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Migrate links, analytics, chat, graph and feed from a data directory to PostgreSQL while they run
    ///
    /// Copies the data, compares both sides, and switches one shard at a time, pausing writes briefly for
    /// each. Running processes follow automatically. If interrupted, run the same command again to resume.
    /// `--rollback` undoes the move at any time before `--complete`. After `--complete`, set `store.url` to
    /// the database.
    #[command(
        after_help = "  seawall store move --from sqlite://./seawall-data --to postgres://seawall@127.0.0.1/seawall"
    )]
    Move(MoveArgs),
    /// List the shards of links, analytics, chat, graph and feed, with hash range, location, rows and size
    Shards(reshard::ShardsArgs),
    /// Split one shard of a system in two while it runs
    ///
    /// Copies the shard into two halves, compares them with it, and switches, pausing writes briefly. Running
    /// processes follow automatically. If interrupted, run the same command again to resume. `--rollback` undoes
    /// the split at any time before `--complete`, which must precede the system's next split.
    #[command(after_help = "  seawall store split links --shard 0\n  seawall store split links --complete")]
    Split(reshard::SplitArgs),
    /// Spread shards evenly over the databases of store.url while the systems run
    ///
    /// Moves whole shards, one at a time, in the same steps as a split. Every process must already have all
    /// databases in its store.url.
    #[command(after_help = "  seawall store rebalance --dry-run")]
    Rebalance(reshard::RebalanceArgs),
    /// Declare that a PostgreSQL database was restored on purpose, and is the one to use from now on
    ///
    /// Needed if a start fails because the database is an old copy, and after restoring a disk snapshot.
    /// Running systems restart, and what they had cached is discarded. Other copies of the database are
    /// refused from then on.
    #[command(after_help = "  seawall store adopt postgres://seawall@restored-db/seawall")]
    Adopt(adopt::AdoptArgs),
    /// Read all data in a store and check its integrity; given two stores, also compare them
    ///
    /// Exits 1 if a problem is found. The checksums of two stores are comparable only while there are no
    /// writes.
    #[command(after_help = "  seawall store verify sqlite://./seawall-data")]
    Verify(VerifyArgs),
    /// Ask Patroni to make a standby the primary; running systems hold their calls meanwhile
    #[command(after_help = "  seawall store switchover --dir cluster")]
    Switchover(switchover::SwitchoverArgs),
}

#[derive(Args)]
pub(crate) struct MoveArgs {
    /// Source data directory, as passed to `seawall up --data`
    #[arg(long, value_name = "sqlite://DIR")]
    from: String,
    /// Target database; it must exist and contain no tables of these systems
    #[arg(long, value_name = "postgres://USER@HOST:PORT/DATABASE")]
    to: String,
    /// File containing the database password; running systems read the same file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    step: StepArgs,
}

/// The steps that a move, a split and a rebalance share.
#[derive(Args)]
struct StepArgs {
    /// Copy and compare, but do not switch; run again without this flag to finish
    #[arg(long, group = "step")]
    no_switch: bool,
    /// After the switch, keep the old shards up to date for this long, so that a rollback has little to copy
    #[arg(long, group = "step", value_name = "TIME", value_parser = duration::parse)]
    soak: Option<Duration>,
    /// Delete the copies that are not yet switched to or were rolled back
    #[arg(long, group = "step")]
    cancel: bool,
    /// Switch back to the old shards, including all writes since the switch
    #[arg(long, group = "step")]
    rollback: bool,
    /// Make the switch permanent: delete the old shards' rows and stop tracking changes in the new ones
    #[arg(long, group = "step")]
    complete: bool,
    /// Print the result for each shard as JSON
    #[arg(long, conflicts_with_all = ["cancel", "complete"])]
    json: bool,
}

#[derive(Args)]
pub(crate) struct VerifyArgs {
    /// One or two stores, each a data directory or a database
    #[arg(value_name = "URL", num_args = 1..=2, required = true)]
    locations: Vec<String>,
    /// File containing the database password
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    match verb {
        Verb::Adopt(args) => adopt::run(&args, &clock),
        Verb::Move(args) => run_move(args, clock),
        Verb::Shards(args) => reshard::shards(&args, clock),
        Verb::Split(args) => reshard::split(&args, clock),
        Verb::Rebalance(args) => reshard::rebalance(&args, clock),
        Verb::Verify(args) => run_verify(&args, &clock),
        Verb::Switchover(args) => switchover::run(&args),
    }
}

fn failed(error: &MoveError) -> Failure {
    Failure::Failed(chain(error))
}

fn run_move(args: MoveArgs, clock: Arc<dyn Clock>) -> Result<ExitCode, Failure> {
    let Some(from) = args.from.strip_prefix("sqlite://") else {
        return Err(Failure::Usage("--from must be a data directory, written as sqlite://DIR".to_owned()));
    };
    // Use an absolute path: running systems may have a different working directory.
    let absolute = |file: &Path| fs::canonicalize(file).map_err(|e| Failure::cannot_read(file, e));
    let job = Move {
        from: from.into(),
        to: args.to,
        password_file: args.password_file.as_deref().map(absolute).transpose()?,
        sets: SETS.to_vec(),
        clock,
        seed: random_seed().map_err(Failure::Failed)?,
        plants: MoveFailpoints::default(),
    };
    let bar = progress_bar();
    let on_progress = |progress: &Progress<'_>| {
        update_progress(&bar, progress);
        ControlFlow::Continue(())
    };
    let (shards, outcome, hint) = if args.step.cancel {
        let hint = "Move cancelled. The data in the files is unchanged.";
        (job.cancel().map(|()| Vec::new()), "cancelled", hint)
    } else if args.step.complete {
        let hint = "The move is complete. Set store.url to the database.\n\
             Uploads and the registry have not moved; for other hosts, see docs/operations/cluster-restore.md.";
        (job.complete().map(|()| Vec::new()), "completed", hint)
    } else if args.step.rollback {
        let hint = "Running systems use the files again. --cancel deletes the database's copy.";
        (job.roll_back(on_progress), "returned", hint)
    } else if args.step.no_switch {
        let hint = "Nothing was switched. Run again without --no-switch to continue, or with --cancel.";
        (job.prepare(on_progress), "ready", hint)
    } else {
        let hint = "Running systems use the database. Next, run with --complete and set store.url, or undo with \
             --rollback.";
        (job.run(on_progress), "moved", hint)
    };
    bar.finish_and_clear();
    print_reports(&shards.map_err(|error| failed(&error))?, outcome, hint, args.step.json)?;
    if let Some(time) = args.step.soak {
        bar.reset();
        let soaked = job.soak(time, on_progress);
        bar.finish_and_clear();
        soaked.map_err(|error| failed(&error))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn print_reports(shards: &[MoveReport], outcome: &str, hint: &str, is_json: bool) -> Result<(), Failure> {
    if is_json {
        let shard = |moved: &MoveReport| json!({ "shard": moved.shard, "rows": moved.rows, "pause_ms": moved.pause.as_secs_f64() * 1e3 });
        print_line(&json_line(&json!({ outcome: shards.iter().map(shard).collect::<Vec<Value>>() })))?;
    } else {
        for MoveReport { shard, rows, pause } in shards {
            let pause_ms = pause.as_secs_f64() * 1e3;
            print_line(&format!("{shard} {outcome}: {rows} rows, writes waited {pause_ms:.0} ms"))?;
        }
        print_line(hint)?;
    }
    Ok(())
}

fn progress_bar() -> ProgressBar {
    let bar = ProgressBar::new(0);
    if !std::io::stderr().is_terminal() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    let style = ProgressStyle::with_template("{prefix} {bar:30} {human_pos} of {human_len} rows {msg}");
    bar.with_style(style.expect("the template is valid"))
}

fn update_progress(bar: &ProgressBar, progress: &Progress<'_>) {
    let label = match progress.phase {
        Phase::Copying => "copied",
        Phase::Comparing => "compared",
        Phase::Switching => "left to switch",
        Phase::Streaming => "not in the old shard yet",
    };
    bar.set_prefix(progress.shard.to_owned());
    bar.set_message(label);
    bar.set_length(progress.of);
    bar.set_position(progress.rows);
}

fn run_verify(args: &VerifyArgs, clock: &Arc<dyn Clock>) -> Result<ExitCode, Failure> {
    let verify_store = |store: &String| verify(store, args.password_file.as_deref(), &SETS, clock);
    let results: Result<Vec<VerifyReport>, _> = args.locations.iter().map(verify_store).collect();
    let results = results.map_err(|e| failed(&e))?;
    let mut problems: Vec<String> = results.iter().flat_map(|store| store.wrong.clone()).collect();
    if let [left, right] = &results[..] {
        problems.extend(differences(left, right));
    }
    let tables = &results[0].tables;
    if args.json {
        let table = |sum: &TableChecksum| json!({ "shard": sum.shard, "table": sum.table, "rows": sum.rows, "sum": format!("{:016x}", sum.sum) });
        print_line(&json_line(
            &json!({ "tables": tables.iter().map(table).collect::<Vec<Value>>(), "wrong": problems }),
        ))?;
    } else {
        for TableChecksum { shard, table, rows, sum } in tables {
            print_line(&format!("{shard:12} {table:24} {rows:>12} rows  {sum:016x}"))?;
        }
        problems.iter().try_for_each(|problem| print_line(problem).map(drop))?;
        if problems.is_empty() {
            print_line(if results.len() == 2 {
                "both stores are intact and identical"
            } else {
                "all data is intact"
            })?;
        }
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns one message per table that differs between the two stores.
fn differences(left: &VerifyReport, right: &VerifyReport) -> Vec<String> {
    let named = |store: &VerifyReport| -> Vec<(String, TableChecksum)> {
        store.tables.iter().map(|sum| (format!("{} {}", sum.shard, sum.table), sum.clone())).collect()
    };
    let (left, right) = (named(left), named(right));
    let changed = left.iter().filter(|named| !right.contains(named));
    let only_in_right = right.iter().filter(|(name, _)| !left.iter().any(|(known, _)| known == name));
    changed.chain(only_in_right).map(|(name, _)| format!("{name} differs between the two stores")).collect()
}
