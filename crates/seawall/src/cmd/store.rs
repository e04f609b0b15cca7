//! `seawall store move|verify`: taking what the systems keep to another database, and reading all of it.
//!
//! Speaks to files and databases, not to running systems: those find out by themselves where their data is.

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
use seawall_store::Migration;
use seawall_store::moving::{Move, MoveError, MovePlants, Moved, Phase, Progress, Sum, Verified, verify};
use serde_json::{Value, json};

use super::terminal::{json as json_line, line};
use crate::exit::Failure;
use crate::up::seed;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Take the data of links, chat, graph and feed from a data folder to PostgreSQL, while they run
    ///
    /// Copies, compares both sides, and switches one shard after another; writes wait for a moment each time. Running
    /// processes follow by themselves. Broken off, the same command goes on where it was. Until `--complete`, `--rollback`
    /// brings everything back. After it, let `store.url` name the database.
    #[command(
        after_help = "  seawall store move --from sqlite://./seawall-data --to postgres://seawall@127.0.0.1/seawall"
    )]
    Move(MoveArgs),
    /// Read everything a place holds and say whether all of it is whole; with two places, whether they hold the same
    ///
    /// Exits 1 when something is wrong. The sums of two places can be compared only while nobody writes.
    #[command(after_help = "  seawall store verify sqlite://./seawall-data")]
    Verify(VerifyArgs),
}

#[derive(Args)]
pub(crate) struct MoveArgs {
    /// The data folder, as `seawall up --data` has it
    #[arg(long, value_name = "sqlite://DIR")]
    from: String,
    /// The database; it must exist, and have no tables of these systems
    #[arg(long, value_name = "postgres://USER@HOST:PORT/DATABASE")]
    to: String,
    /// The password for it; running systems read the same file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Copy and compare, but do not switch; the same command without it does the rest
    #[arg(long, group = "step")]
    no_switch: bool,
    /// After the switch, keep the files up to date for so long, so that a rollback has little to copy
    #[arg(long, group = "step", value_name = "TIME", value_parser = duration::parse)]
    soak: Option<Duration>,
    /// Delete the database's copy of what has not been switched yet, or was rolled back
    #[arg(long, group = "step")]
    cancel: bool,
    /// Bring what was switched back into the files, with all that was written since
    #[arg(long, group = "step")]
    rollback: bool,
    /// Give up the way back: delete the rows in the files, and stop noting changes in the database
    #[arg(long, group = "step")]
    complete: bool,
    /// What became of each shard, as JSON
    #[arg(long, conflicts_with_all = ["cancel", "complete"])]
    json: bool,
}

#[derive(Args)]
pub(crate) struct VerifyArgs {
    /// A data folder or a database, or two of them
    #[arg(value_name = "URL", num_args = 1..=2, required = true)]
    places: Vec<String>,
    /// The password for databases
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// As JSON
    #[arg(long)]
    json: bool,
}

/// What can be on a database; the registry and the balancer always use the folder.
const SETS: [(&str, &[Migration]); 4] = [
    (seawall_links::storage::SET, seawall_links::storage::SCHEMA),
    (seawall_chat::storage::SET, seawall_chat::storage::SCHEMA),
    (seawall_graph::storage::SET, seawall_graph::storage::SCHEMA),
    (seawall_feed::storage::SET, seawall_feed::storage::SCHEMA),
];

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    match verb {
        Verb::Move(args) => take(args, clock),
        Verb::Verify(args) => read(&args, &clock),
    }
}

fn failed(error: &MoveError) -> Failure {
    Failure::Failed(chain(error))
}

fn take(args: MoveArgs, clock: Arc<dyn Clock>) -> Result<ExitCode, Failure> {
    let Some(from) = args.from.strip_prefix("sqlite://") else {
        return Err(Failure::Usage("--from is a data folder: sqlite://DIR".to_owned()));
    };
    // Whoever follows may have been started elsewhere.
    let whole = |file: &Path| {
        fs::canonicalize(file).map_err(|e| Failure::Failed(format!("cannot read {}: {e}", file.display())))
    };
    let job = Move {
        from: from.into(),
        to: args.to,
        password_file: args.password_file.as_deref().map(whole).transpose()?,
        sets: SETS.to_vec(),
        clock,
        seed: seed().map_err(Failure::Failed)?,
        plants: MovePlants::default(),
    };
    let bar = bar();
    let tell = |progress: &Progress<'_>| {
        show(&bar, progress);
        ControlFlow::Continue(())
    };
    let (shards, became, next) = if args.cancel {
        (job.cancel().map(|()| Vec::new()), "cancelled", "Taken back: what is in the files stays there.")
    } else if args.complete {
        (
            job.complete().map(|()| Vec::new()),
            "completed",
            "The move is complete. Let store.url name the database.",
        )
    } else if args.rollback {
        (
            job.roll_back(tell),
            "returned",
            "Running systems use the files again. --cancel deletes the database's copy.",
        )
    } else if args.no_switch {
        (job.prepare(tell), "ready", "Nothing was switched. Go on without --no-switch, or --cancel.")
    } else {
        let next = "Running systems use the database. Next: --complete and store.url, or --rollback.";
        (job.run(tell), "moved", next)
    };
    bar.finish_and_clear();
    let shards = shards.map_err(|error| failed(&error))?;
    if args.json {
        let shard = |moved: &Moved| json!({ "shard": moved.shard, "rows": moved.rows, "pause_ms": moved.pause.as_secs_f64() * 1e3 });
        line(&json_line(&json!({ became: shards.iter().map(shard).collect::<Vec<Value>>() })))?;
    } else {
        for Moved { shard, rows, pause } in &shards {
            line(&format!(
                "{shard} {became}: {rows} rows, writes waited {:.0} ms",
                pause.as_secs_f64() * 1e3
            ))?;
        }
        line(next)?;
    }
    if let Some(time) = args.soak {
        bar.reset();
        let soaked = job.soak(time, tell);
        bar.finish_and_clear();
        soaked.map_err(|error| failed(&error))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn bar() -> ProgressBar {
    let bar = ProgressBar::new(0);
    if !std::io::stderr().is_terminal() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    let style = ProgressStyle::with_template("{prefix} {bar:30} {human_pos} of {human_len} rows {msg}");
    bar.with_style(style.expect("the template is right"))
}

fn show(bar: &ProgressBar, progress: &Progress<'_>) {
    let what = match progress.phase {
        Phase::Copying => "copied",
        Phase::Comparing => "compared",
        Phase::Switching => "left to switch",
        Phase::Streaming => "not in the file yet",
    };
    bar.set_prefix(progress.shard.to_owned());
    bar.set_message(what);
    bar.set_length(progress.of);
    bar.set_position(progress.rows);
}

fn read(args: &VerifyArgs, clock: &Arc<dyn Clock>) -> Result<ExitCode, Failure> {
    let read = |place: &String| verify(place, args.password_file.as_deref(), &SETS, clock);
    let found = args.places.iter().map(read).collect::<Result<Vec<Verified>, _>>().map_err(|e| failed(&e))?;
    let mut wrong: Vec<String> = found.iter().flat_map(|place| place.wrong.clone()).collect();
    if let [one, other] = &found[..] {
        wrong.extend(differences(one, other));
    }
    let tables = &found[0].tables;
    if args.json {
        let table = |sum: &Sum| json!({ "shard": sum.shard, "table": sum.table, "rows": sum.rows, "sum": format!("{:016x}", sum.sum) });
        line(&json_line(
            &json!({ "tables": tables.iter().map(table).collect::<Vec<Value>>(), "wrong": wrong }),
        ))?;
    } else {
        for Sum { shard, table, rows, sum } in tables {
            line(&format!("{shard:10} {table:24} {rows:>12} rows  {sum:016x}"))?;
        }
        wrong.iter().try_for_each(|what| line(what).map(drop))?;
        if wrong.is_empty() {
            line(if found.len() == 2 { "both are whole and hold the same" } else { "all of it is whole" })?;
        }
    }
    Ok(if wrong.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Tables that are not the same in two places.
fn differences(one: &Verified, other: &Verified) -> Vec<String> {
    let named = |of: &Verified| -> Vec<(String, Sum)> {
        of.tables.iter().map(|sum| (format!("{} {}", sum.shard, sum.table), sum.clone())).collect()
    };
    let (one, other) = (named(one), named(other));
    let in_both = one.iter().filter(|named| !other.contains(named));
    let only_there = other.iter().filter(|(name, _)| !one.iter().any(|(known, _)| known == name));
    in_both.chain(only_there).map(|(name, _)| format!("{name} is not the same in both places")).collect()
}
