//! `seawall drill list|run|matrix|app`.

mod app;
mod chaos;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use seawall_drill::scenario::matrix::{self, Matrix};
use seawall_drill::scenario::{self, DrillError, Mechanism, Options};
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_policy::{Clock, duration};
use serde_json::json;

use self::app::AppArgs;
use self::chaos::ChaosArgs;
use crate::exit::{Failure, TARGET_MISSED};

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List the drills and the guarantee that each one checks
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Run one drill: start a fleet in a temporary directory, inject faults, and measure as a client
    ///
    /// Exits 3 if a target is missed. The drills on several hosts need root, and name any missing program.
    #[command(
        after_help = "  seawall drill run links-process-kill\n  seawall drill run links-process-kill --without retry\n  \
                      seawall drill run chaos --topology three-hosts --seeds 5 --report chaos.html"
    )]
    Run {
        /// Drill name; see `seawall drill list`
        name: String,
        /// Disable a mechanism, to verify that the drill then fails
        #[arg(long, value_name = "MECHANISM", value_parser = parse_mechanism)]
        without: Vec<Mechanism>,
        /// Inject a bug, to verify that the drill then fails
        #[arg(long, alias = "plant", value_name = "FAULT")]
        failpoint: Option<String>,
        /// Number of kills, for drills that kill repeatedly
        #[arg(long)]
        kills: Option<u32>,
        /// How long balancer-soak runs (default: 10m)
        #[arg(long = "for", value_name = "TIME", value_parser = duration::parse)]
        duration: Option<Duration>,
        #[command(flatten)]
        run: RunArgs,
        #[command(flatten)]
        chaos: Box<ChaosArgs>,
    },
    /// Run every drill, then its negative controls (protection disabled), which must fail
    Matrix {
        #[command(flatten)]
        run: RunArgs,
    },
    /// Drill a scratch copy of your own application, and name the setting that mends each miss
    ///
    /// Takes about two minutes and needs no root. Exits 3 if a target is missed. The copy gets only the variables of
    /// --env-file, but is not sandboxed: it still reaches any address in its own code and files.
    #[command(after_help = "  seawall drill app shop --env-file drill.env\n  \
                      seawall drill app shop --env-file drill.env --path /products --events kill,hang --report drill.html")]
    App(Box<AppArgs>),
    /// Run the application that drills deploy
    #[command(hide = true)]
    Stub {
        /// Status of the responses to a drill's requests
        #[arg(long)]
        status: u16,
    },
}

#[derive(Args, Default)]
pub(crate) struct RunArgs {
    /// Use fewer processes and shorter phases, with the same targets
    #[arg(long)]
    quick: bool,
    /// Random seed (default: chosen at random and printed)
    #[arg(long)]
    seed: Option<u64>,
    /// Binary of the release that cluster-lifecycle or chaos upgrades from (default: a copy of this one)
    #[arg(long, value_name = "FILE", value_parser = |path: &str| std::fs::canonicalize(path))]
    upgrade_from: Option<PathBuf>,
    /// Keep the processes' data and output in this directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    match verb {
        Verb::List { json } => {
            list(json);
            Ok(ExitCode::SUCCESS)
        }
        Verb::Run { name, without, failpoint, kills, duration, run, chaos } => {
            let scenario = scenario::find(&name).map_err(failure)?;
            let options = Options { without, failpoint, kills, duration, ..options(&run)? };
            let report = if name != scenario::chaos::SCENARIO.name {
                chaos.reject()?;
                scenario.run(&options, clock).map_err(failure)?
            } else if chaos.dry_run {
                return chaos.print_schedules(&options).map(|()| ExitCode::SUCCESS);
            } else {
                chaos.play(&options, &clock, run.json)?
            };
            print!("{}", if run.json { report.json() + "\n" } else { report.table() });
            Ok(exit(report.verdict.exit_code()))
        }
        Verb::Matrix { run } => {
            let matrix: Matrix = matrix::run(&options(&run)?, &clock);
            print!("{}", if run.json { json!(matrix).to_string() + "\n" } else { matrix.table() });
            Ok(exit(matrix.verdict().exit_code()))
        }
        Verb::App(args) => args.run(&clock),
        Verb::Stub { status } => app::serve_stub(status),
    }
}

fn exit(code: u8) -> ExitCode {
    debug_assert!([0, 1, TARGET_MISSED].contains(&code), "drills exit with 0, 1 or {TARGET_MISSED}");
    ExitCode::from(code)
}

fn list(as_json: bool) {
    let width = scenario::list().iter().map(|s| s.name.len()).max().unwrap_or(0);
    for s in scenario::list() {
        let controls: Vec<String> = s.controls.iter().map(|c| c.control.to_string()).collect();
        if as_json {
            println!("{}", json!({"name": s.name, "title": s.title, "row": s.promise, "controls": controls}));
        } else {
            println!("{:<width$} {}", s.name, s.title);
            println!("{:<width$} {}; must fail {}", "", s.promise, controls.join(", "));
        }
    }
}

fn options(args: &RunArgs) -> Result<Options, Failure> {
    let binary = std::env::current_exe().map_err(|e| {
        Failure::Failed(format!("cannot locate the seawall executable to start a fleet: {e}"))
    })?;
    let seed = match args.seed {
        Some(seed) => seed,
        // 32 bits are short enough to retype.
        None => crate::up::random_seed().map_err(Failure::Failed)? >> 32,
    };
    let (quick, keep) = (args.quick, args.keep.clone());
    Ok(Options {
        binary,
        seed,
        quick,
        without: Vec::new(),
        failpoint: None,
        kills: None,
        duration: None,
        upgrade_from: args.upgrade_from.clone(),
        keep,
    })
}

fn parse_mechanism(name: &str) -> Result<Mechanism, String> {
    name.parse().map_err(|e: DrillError| e.to_string())
}

fn failure(error: DrillError) -> Failure {
    match error {
        DrillError::Usage(message) => Failure::Usage(message),
        other => Failure::Failed(chain(&other)),
    }
}
