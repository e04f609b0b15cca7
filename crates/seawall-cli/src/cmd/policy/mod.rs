//! `seawall policy explain|replay|placement`.

mod explain;
mod placement;
mod replay;
mod trace;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;

use crate::config::ConfigSource;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Describe a policy in plain language and show all its keys
    ///
    /// NAME is a policy from the configuration file, a preset, or a system (for the policies it uses). If
    /// several kinds share the name, all are shown; use KIND.NAME, such as breaker.mine, to select one.
    /// Without NAME, lists all policies.
    #[command(
        after_help = "  seawall policy explain consecutive-failures\n  seawall policy explain breaker.mine --policies policies.toml\n  seawall policy explain balancer"
    )]
    Explain {
        /// Policy or system name
        name: Option<String>,
        /// Read policies from this policies-only file instead of the configuration
        #[arg(long, value_name = "FILE", conflicts_with_all = ["config", "set"])]
        policies: Option<PathBuf>,
        #[command(flatten)]
        source: ConfigSource,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Simulate a policy on recorded traffic
    ///
    /// The trace is JSON or a table with a header. It gives each call's start (time), result (outcome, or an
    /// HTTP status) and latency (latency_ms). The balancer's access log is a valid trace. The replay is
    /// read-only and open-loop: a simulated rejection or retry does not affect later calls in the trace.
    #[command(
        after_help = "  seawall policy replay failure-count --trace calls.csv\n  seawall policy replay failure-ratio --trace access.log --by backend\n  zcat access.log.2.gz | seawall policy replay retry.server-error --trace -"
    )]
    Replay(replay::ReplayArgs),
    /// Show how evenly keys are distributed, and how many move when members join or leave
    ///
    /// Places a sample of keys on N members and then on M; the smaller set is a subset of the larger.
    /// Compares the keys moved with the minimum needed to rebalance. Moves between members that remain are
    /// unnecessary. Runs offline and changes nothing.
    #[command(
        after_help = "  seawall policy placement ring --members 10 --to 11\n  seawall policy placement modulo --members 10 --to 11\n  seawall policy placement ring-bounded --members 12 --to 9 --keys 1000000 --json"
    )]
    Placement(placement::PlacementArgs),
}

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Explain { name, policies, source, json } => {
            explain::run(name.as_deref(), policies.as_deref(), &source, json)
        }
        Verb::Replay(args) => replay::run(&args),
        Verb::Placement(args) => placement::run(&args),
    }
}

/// Writes to standard output. A closed pipe, as with `| head`, is not an error.
fn print(text: &str) -> Result<ExitCode, Failure> {
    super::terminal::write_stdout(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}
