//! The benchmark binary that `cargo xtask bench` runs. See `docs/internals/benchmarks.md`.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool prints its output")]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use seawall_lab::bench::evaluation::Verdict;
use seawall_lab::bench::figures::Figures;
use seawall_lab::bench::{self, Bench, InjectedFault, Options, Selection};

/// Exit code for a missed target.
const EXIT_MISSED: u8 = 3;
const QUICK_ROUNDS: u32 = 6;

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
    /// Use less data and fewer rounds; the results are for development, not publication
    #[arg(long, conflicts_with = "smoke")]
    quick: bool,
    /// Path to the `seawall` binary; not needed for `policy` and `store`
    #[arg(long, value_name = "PATH", required_if_eq_any([("name", "links"), ("name", "balancer"), ("name", "geodns"), ("name", "chat"), ("name", "graph"), ("name", "feed"), ("name", "registry"), ("name", "cluster"), ("name", "counts"), ("smoke", "true")]))]
    seawall: Option<PathBuf>,
    /// Also write the figures to this file; after a failure, those measured until then
    #[arg(long, value_name = "FILE", requires = "name")]
    json: Option<PathBuf>,
    /// Run only these rows, such as `http1` or `links/10ms`; an unknown one lists them
    #[arg(long, alias = "workload", value_name = "ROW", value_delimiter = ',', requires = "name")]
    only: Vec<String>,
    /// Rounds per side; four times as many halve the confidence interval
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: Option<u32>,
    /// Duration of a round, from 0.1 to 60
    #[arg(long, value_name = "N", value_parser = parse_seconds)]
    seconds: Option<Duration>,
    /// Run the writers of the `store` benchmark against this directory or database until standard input
    /// closes
    #[arg(long, hide = true, value_name = "LOCATION")]
    writers: Option<String>,
    /// Inject a fault into our side to check that the benchmark detects it
    #[arg(long, value_enum, hide = true, value_name = "FAULT")]
    failpoint: Vec<InjectedFault>,
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse::<f64>().ok().filter(|seconds| (0.1..=60.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("expected a number from 0.1 to 60")
}

impl Args {
    fn options(&self, bench: Bench, figures: &Figures) -> Options {
        let (mut rounds, mut duration) = bench.default_rounds();
        if self.smoke {
            rounds = 1;
            duration = Duration::from_secs(1);
        } else if self.quick {
            rounds = rounds.min(QUICK_ROUNDS);
        }
        Options {
            seawall: self.seawall.clone().unwrap_or_default(),
            rounds: self.rounds.unwrap_or(rounds),
            duration: self.seconds.unwrap_or(duration),
            full: !self.smoke,
            quick: self.quick,
            faults: self.failpoint.clone(),
            only: Selection(self.only.clone()),
            figures: figures.clone(),
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(location) = &args.writers {
        return match bench::store::write(location).map(|stats| serde_json::to_string(&stats)) {
            Ok(json) => {
                println!("{}", json.unwrap_or_default());
                ExitCode::SUCCESS
            }
            Err(error) => report_error(&error),
        };
    }

    let benches = args.name.map_or_else(|| Bench::ALL.to_vec(), |name| vec![name]);
    let figures = Figures::default();
    let outcome = seawall_drill::block_on(async {
        let mut verdicts = Vec::new();
        for bench in benches {
            let options = args.options(bench, &figures);
            verdicts.push(bench::run(bench, &options, &mut |line| println!("{line}")).await?);
        }
        Ok::<_, seawall_lab::LabError>(verdicts)
    });
    if let Some(path) = &args.json
        && let Err(error) = write_figures(path, &figures)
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
