//! The benchmark binary that `cargo xtask bench` runs. See `docs/internals/benchmarks.md`.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool prints its output")]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use seawall_lab::bench::evaluation::{ROUNDS_MIN, Verdict};
use seawall_lab::bench::figures::Figures;
use seawall_lab::bench::{self, Bench, InjectedFault, Options, Workload};

/// Exit code for a missed target.
const EXIT_MISSED: u8 = 3;

/// Compares Seawall's CPU time with a baseline's, in alternating rounds.
#[derive(Parser)]
#[command(
    name = "bench",
    after_help = "Exit codes: 0 ok or inconclusive, 1 failed, 2 usage, 3 a target was missed."
)]
struct Args {
    /// The benchmark to run
    #[arg(value_enum, required_unless_present_any = ["smoke", "writers"])]
    name: Option<Bench>,
    /// Briefly run every benchmark, or the named one, to check that it works; gives no verdict
    #[arg(long, conflicts_with_all = ["rounds", "seconds", "failpoint"])]
    smoke: bool,
    /// Use fewer and shorter rounds; the results are for development, not publication
    #[arg(long, conflicts_with_all = ["smoke", "rounds", "seconds"])]
    quick: bool,
    /// Path to the `seawall` binary; not needed for `policy` and `store`
    #[arg(long, value_name = "PATH", required_if_eq_any([("name", "links"), ("name", "balancer"), ("name", "geodns"), ("name", "chat"), ("name", "graph"), ("name", "feed"), ("name", "registry"), ("smoke", "true")]))]
    seawall: Option<PathBuf>,
    /// Also write the figures to this file; after a failure, those measured until then
    #[arg(long, value_name = "FILE", requires = "name")]
    json: Option<PathBuf>,
    /// Run only these workloads of the `balancer` benchmark
    #[arg(long, value_enum, value_name = "NAME", value_delimiter = ',')]
    workload: Vec<Workload>,
    /// Rounds per side
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of a round, in seconds; 10 for `links`, whose analytics work in long cycles
    #[arg(long, value_name = "N", default_value_t = 2, default_value_if("name", "links", "10"), value_parser = clap::value_parser!(u32).range(1..=60))]
    seconds: u32,
    /// Run the writers of the `store` benchmark against this directory or database until standard input
    /// closes
    #[arg(long, hide = true, value_name = "LOCATION")]
    writers: Option<String>,
    /// Inject a fault into our side to check that the benchmark detects it
    #[arg(long, value_enum, hide = true, value_name = "FAULT")]
    failpoint: Vec<InjectedFault>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(location) = args.writers {
        return match bench::store::write(&location).map(|stats| serde_json::to_string(&stats)) {
            Ok(json) => {
                println!("{}", json.unwrap_or_default());
                ExitCode::SUCCESS
            }
            Err(error) => report_error(&error),
        };
    }
    if !args.workload.is_empty() && args.name != Some(Bench::Balancer) {
        Args::command().error(ErrorKind::ArgumentConflict, "only `balancer` takes --workload").exit();
    }
    let benches = args.name.map_or_else(|| Bench::ALL.to_vec(), |name| vec![name]);
    // wrk accepts only whole seconds.
    let (rounds, seconds) = match () {
        () if args.smoke => (1, 1),
        () if args.quick => (ROUNDS_MIN as u32, 1),
        () => (args.rounds, args.seconds),
    };
    let options = Options {
        seawall: args.seawall.unwrap_or_default(),
        rounds,
        seconds,
        full: !args.smoke,
        quick: args.quick,
        faults: args.failpoint,
        workloads: args.workload,
        figures: Figures::default(),
    };
    let outcome = seawall_drill::block_on(async {
        let mut verdicts = Vec::new();
        for bench in benches {
            verdicts.push(bench::run(bench, &options, &mut |line| println!("{line}")).await?);
        }
        Ok::<_, seawall_lab::LabError>(verdicts)
    });
    if let Some(path) = &args.json
        && let Err(error) = write_figures(path, &options.figures)
    {
        eprintln!("bench: cannot write {}: {error}", path.display());
        return ExitCode::FAILURE;
    }
    match outcome {
        Ok(Ok(verdicts)) if verdicts.contains(&Verdict::Missed) => ExitCode::from(EXIT_MISSED),
        Ok(Ok(_)) => ExitCode::SUCCESS,
        Ok(Err(error)) => report_error(&error),
        Err(error) => report_error(&error),
    }
}

fn write_figures(path: &Path, figures: &Figures) -> std::io::Result<()> {
    std::fs::write(path, serde_json::to_vec(&figures.to_vec())?)
}

/// Prints the error and its chain of causes on one line.
fn report_error(error: &dyn Error) -> ExitCode {
    eprintln!("bench: {}", seawall_net::host::chain(error));
    ExitCode::FAILURE
}
