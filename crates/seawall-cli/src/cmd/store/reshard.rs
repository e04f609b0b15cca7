//! `seawall store shards|split|rebalance`: lists a system's shards, and changes their number and databases.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use clap::builder::PossibleValuesParser;
use indicatif::HumanBytes;
use seawall_cluster::descriptor::OwnDatabase;
use seawall_policy::Clock;
use seawall_store::Server;
use seawall_store::moving::{MoveFailpoints, Plan, Progress, Reshard, ShardInfo, ShardState, Step};
use serde_json::{Value, json};

use super::{StepArgs, distance, failed, print_reports, progress_bar, update_progress};
use crate::cmd::terminal::{json as json_line, print_line};
use crate::config;
use crate::config::ConfigSource;
use crate::config::sharded::{SETS, set_names};
use crate::exit::Failure;
use crate::up::random_seed;

/// Where the shards are: in the databases of `store.url`, or else in the data directory.
#[derive(Args)]
struct Location {
    /// Data directory, as passed to `seawall up`; unused if store.url is set
    #[arg(long, value_name = "DIR", default_value = "./seawall-data")]
    data: PathBuf,
    #[command(flatten)]
    source: ConfigSource,
}

#[derive(Args)]
pub(crate) struct ShardsArgs {
    /// Systems to list (default: all)
    #[arg(value_name = "SYSTEM", value_parser = systems())]
    systems: Vec<String>,
    #[command(flatten)]
    location: Location,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct SplitArgs {
    /// The system whose shard is split
    #[arg(value_parser = systems())]
    system: String,
    /// Index of the shard to split (default: the largest)
    #[arg(long, value_name = "N")]
    shard: Option<u32>,
    /// Database for the upper half, from store.url: its URL, HOST:PORT/NAME or NAME (default: the shard's own)
    #[arg(long, value_name = "DATABASE")]
    to: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args)]
pub(crate) struct RebalanceArgs {
    /// Systems whose shards are counted and moved (default: all)
    #[arg(value_name = "SYSTEM", value_parser = systems())]
    systems: Vec<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args)]
struct CommonArgs {
    #[command(flatten)]
    location: Location,
    /// Print the plan, and change nothing
    #[arg(long, group = "step")]
    dry_run: bool,
    #[command(flatten)]
    step: StepArgs,
}

fn systems() -> PossibleValuesParser {
    PossibleValuesParser::new(set_names())
}

impl Location {
    fn job(&self, systems: &[String], plan: Plan, clock: Arc<dyn Clock>) -> Result<Reshard, Failure> {
        let config = self.source.load()?;
        let mut databases = config::databases(&config.store).map_err(Failure::Failed)?;
        // A job has one list of databases, so a set on its own database needs its own job.
        let mut left_out = Vec::new();
        for OwnDatabase { set, server, .. } in config.own_databases() {
            if systems == [set] {
                databases = Vec::from_iter(server);
            } else if systems.iter().any(|system| system == set) {
                return Err(Failure::Usage(format!("{set} have a database of their own; name them alone")));
            } else {
                left_out.push(set);
            }
        }

        let is_chosen = |(set, _): &(&'static str, _)| {
            !left_out.contains(set) && (systems.is_empty() || systems.iter().any(|system| system == set))
        };
        Ok(Reshard {
            data: self.data.clone(),
            databases,
            sets: SETS.iter().copied().filter(is_chosen).collect(),
            plan,
            clock,
            seed: random_seed().map_err(Failure::Failed)?,
            failpoints: MoveFailpoints::default(),
        })
    }
}

pub(super) fn shards(args: &ShardsArgs, clock: Arc<dyn Clock>) -> Result<ExitCode, Failure> {
    let shards =
        args.location.job(&args.systems, Plan::Rebalance, clock)?.shards().map_err(|e| failed(&e))?;
    let state = |shard: &ShardInfo| match shard.state {
        ShardState::Active => "active",
        ShardState::Copying => "copying",
        ShardState::Retired => "retired",
        _ => "abandoned",
    };
    // Unsigned and in hexadecimal, so that ranges read in order and no JSON parser rounds them.
    let range = |shard: &ShardInfo| {
        shard.range.map(|ends| <[i64; 2]>::from(ends).map(|hk| format!("{:016x}", hk.abs_diff(i64::MIN))))
    };
    if args.json {
        let object = |shard: &ShardInfo| {
            let ShardInfo { shard: name, location, rows, bytes, .. } = shard;
            json!({ "shard": name, "state": state(shard), "range": range(shard), "location": location, "rows": rows, "bytes": bytes })
        };
        print_line(&json_line(&json!({ "shards": shards.iter().map(object).collect::<Vec<Value>>() })))?;
        return Ok(ExitCode::SUCCESS);
    }
    let line = |[shard, state, range, rows, size, location]: [&str; 6]| {
        print_line(&format!("{shard:12} {state:9} {range:33} {rows:>11} {size:>11}  {location}"))
    };
    line(["SHARD", "STATE", "HASH RANGE", "ROWS", "SIZE", "LOCATION"])?;
    for shard in &shards {
        let range = range(shard).map_or("-".to_owned(), |ends| ends.join("-"));
        let (rows, size) = (shard.rows.to_string(), HumanBytes(shard.bytes).to_string());
        line([&shard.shard, state(shard), &range, &rows, &size, &shard.location])?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn split(args: &SplitArgs, clock: Arc<dyn Clock>) -> Result<ExitCode, Failure> {
    let systems = std::slice::from_ref(&args.system);
    let mut job = args.common.location.job(systems, Plan::Rebalance, clock)?;
    let to = args.to.as_deref().map(|to| find_database(&job.databases, to)).transpose()?;
    job.plan = Plan::Split { shard: args.shard, to };
    run(&job, &args.common, "split")
}

pub(super) fn rebalance(args: &RebalanceArgs, clock: Arc<dyn Clock>) -> Result<ExitCode, Failure> {
    let job = args.common.location.job(&args.systems, Plan::Rebalance, clock)?;
    if job.databases.len() == 1 && args.common.dry_run && !args.common.step.json {
        print_line("store.url names one database. Add another to move shards to it.")?;
    }
    run(&job, &args.common, "moved")
}

/// The index of the database that `--to` names. The error does not repeat the value, which may have a password.
fn find_database(databases: &[Server], to: &str) -> Result<usize, Failure> {
    let names: Vec<String> = databases.iter().map(ToString::to_string).collect();
    let address = Server::parse(to, None).map_or(to.to_owned(), |server| server.to_string());
    let is_match = |at: &usize| names[*at] == address || names[*at].rsplit('/').next() == Some(to);
    match (0..names.len()).filter(is_match).collect::<Vec<_>>()[..] {
        [at] => Ok(at),
        _ if names.is_empty() => {
            Err(Failure::Usage("--to needs PostgreSQL, and store.url is not set".to_owned()))
        }
        _ => Err(Failure::Usage(format!(
            "--to must name one database of store.url ({}); add a new one there, for all processes, first",
            names.join(", ")
        ))),
    }
}

/// `done` is the word for a shard that has been cut over.
fn run(
    job: &Reshard,
    CommonArgs { location, dry_run, step }: &CommonArgs,
    done: &str,
) -> Result<ExitCode, Failure> {
    let copies = !(*dry_run || step.cancel || step.complete);
    if copies && !location.source.load()?.store.region.is_empty() {
        distance::require_near_primary(&job.databases, &*job.clock)?;
    }

    // Otherwise a wrong --data or --config would look like success.
    let has_leftovers =
        || job.shards().map(|shards| shards.iter().any(|shard| shard.state != ShardState::Active));
    let is_idle = (step.complete || step.cancel) && !has_leftovers().map_err(|error| failed(&error))?;
    if *dry_run || !(step.cancel || step.complete || step.rollback || step.json) {
        print_plan(&job.steps().map_err(|error| failed(&error))?, step.json)?;
    }
    if *dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    let bar = progress_bar();
    let on_progress = |progress: &Progress<'_>| {
        update_progress(&bar, progress);
        ControlFlow::Continue(())
    };
    let (shards, outcome, hint) = if step.cancel {
        (
            job.cancel().map(|()| Vec::new()),
            "cancelled",
            "No copies are left. The shards in use are unchanged.",
        )
    } else if step.complete {
        (job.complete().map(|()| Vec::new()), "completed", "Complete. No retired shard has rows left.")
    } else if step.rollback {
        let hint = "Running systems use the earlier shards again. --cancel deletes the others.";
        (job.roll_back(on_progress), "returned", hint)
    } else if step.no_switch {
        let hint = "Nothing was switched. Run again without --no-switch to continue, or with --cancel.";
        (job.prepare(on_progress), "ready", hint)
    } else {
        let shards = job.run(on_progress);
        let hint = match shards.as_ref().is_ok_and(Vec::is_empty) {
            true => "The shards are already spread evenly.",
            false => {
                "Running systems use the new shards. Next, run with --complete, or undo with --rollback."
            }
        };
        (shards, done, hint)
    };
    bar.finish_and_clear();
    let idle_hint = "There was no split or rebalance under way; check --data and --config. \
                     A database failover may have lost it: see `seawall store shards`.";
    let hint = if is_idle { idle_hint } else { hint };
    print_reports(&shards.map_err(|error| failed(&error))?, outcome, hint, step.json)?;
    if let Some(time) = step.soak {
        bar.reset();
        let soaked = job.soak(time, on_progress);
        bar.finish_and_clear();
        soaked.map_err(|error| failed(&error))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn print_plan(steps: &[Step], is_json: bool) -> Result<(), Failure> {
    if is_json {
        let object = |step: &Step| json!({ "shard": step.shard, "from": step.from, "to": step.to });
        return print_line(&json_line(&json!({ "plan": steps.iter().map(object).collect::<Vec<Value>>() })))
            .map(drop);
    }
    for Step { shard, from, to, .. } in steps {
        print_line(&format!("{shard}: {from} -> {}", to.join(" and ")))?;
    }
    if steps.is_empty() {
        print_line("Nothing to copy: the shards are already where the command would put them.")?;
    }
    Ok(())
}
