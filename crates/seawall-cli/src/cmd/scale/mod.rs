//! `seawall scale`: autoscaling.

mod live;
mod simulate;

use std::process::ExitCode;

use clap::Subcommand;

use crate::exit::Failure;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show each group's actual and desired size, and the advice for the database, Redis and the registry
    Status(live::OperatorArgs),
    /// List the changes of the groups' sizes, with their reasons and outcomes
    Decisions(live::OperatorArgs),
    /// List the proposed shard splits
    Approvals(live::OperatorArgs),
    /// Let the operator run a proposed shard split
    Approve(live::ProposalArgs),
    /// Withdraw a proposed shard split that has not started
    Reject(live::ProposalArgs),
    /// Compare autoscaling policies on a traffic trace
    ///
    /// Runs the operator's own decision logic against simulated instances, and prints each policy's cost, its
    /// time and share of requests over capacity, and its number of actions. Runs offline and changes nothing.
    #[command(
        after_help = "  seawall scale simulate --chart week.svg\n  seawall scale simulate cpu-70 web-latency --trace traffic.csv --capacity 500 --min 2 --max 40"
    )]
    Simulate(Box<simulate::SimulateArgs>),
}

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Status(args) => live::status(&args),
        Verb::Decisions(args) => live::decisions(&args),
        Verb::Approvals(args) => live::approvals(&args),
        Verb::Approve(args) => live::resolve(&args, "approve"),
        Verb::Reject(args) => live::resolve(&args, "reject"),
        Verb::Simulate(args) => simulate::run(&args),
    }
}
