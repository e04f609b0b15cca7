//! Simulates a range of seeds. Stops at the first violation and prints what is needed to replay it.

use std::process::ExitCode;

use clap::Parser;
use seawall_sim::{Fault, Options, run};

/// Simulate registry clusters under faults, one per seed
#[derive(Parser)]
struct Args {
    /// Number of seeds to run
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Simulated milliseconds of fault injection per seed
    #[arg(long, default_value_t = 15_000)]
    millis: u64,
    /// Print the summary as JSON
    #[arg(long)]
    json: bool,
    /// Inject a bug; exit with success only if it is detected
    #[arg(long)]
    fault: Option<Fault>,
}

#[expect(clippy::print_stdout, reason = "command-line output")]
fn main() -> ExitCode {
    let Args { seeds, from, millis, json, fault } = Args::parse();
    let (mut completed, mut unknown, mut faults) = (0, 0, 0);
    for seed in from..from + seeds {
        let report = run(Options { fault, millis, ..Options::new(seed) });
        if report.violation.is_some() {
            println!("{report}");
            return if fault.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
        completed += report.completed;
        unknown += report.unknown;
        faults += report.faults;
    }
    if json {
        println!(
            "{{\"responses\": {completed}, \"unknown outcomes\": {unknown}, \"faults\": {faults}, \"violations\": 0}}"
        );
    } else {
        println!(
            "{seeds} seeds: {completed} responses, {unknown} unknown outcomes, {faults} faults, no \
                 violations"
        );
    }
    if fault.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
