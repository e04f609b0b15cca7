//! `seawall policy placement`: reports key distribution, and key movement after a membership change.

use std::process::ExitCode;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser, ValueParser};
use seawall_policy::placement::{self, KEYS_MAX, Kind, MEMBERS_MAX};

use super::print;
use crate::exit::Failure;

/// With ten members, sampling noise changes a member's share by about 1 %.
const KEYS_DEFAULT: u64 = 100_000;

#[derive(Args)]
pub(crate) struct PlacementArgs {
    /// Placement algorithm
    #[arg(value_parser = kind_parser())]
    kind: Kind,
    /// Number of members before the change
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MEMBERS_MAX)))]
    members: u32,
    /// Number of members after the change; members are added or removed at the end
    #[arg(long, value_name = "M", value_parser = clap::value_parser!(u32).range(1..=i64::from(MEMBERS_MAX)))]
    to: u32,
    /// Number of keys in the sample, which is the same on every run
    #[arg(long, value_name = "K", default_value_t = KEYS_DEFAULT, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Parses a `Kind`, and lists all kinds in the help.
fn kind_parser() -> ValueParser {
    PossibleValuesParser::new(Kind::ALL.map(Kind::as_str)).try_map(|name| name.parse::<Kind>()).into()
}

pub(super) fn run(args: &PlacementArgs) -> Result<ExitCode, Failure> {
    let report = placement::compare(args.kind, args.members, args.to, args.keys)
        .map_err(|e| Failure::Usage(e.to_string()))?;
    let text = match args.json {
        true => serde_json::to_string(&report)
            .map_err(|e| Failure::Internal(format!("cannot serialize the report: {e}")))?,
        false => report.to_string(),
    };
    print(&(text + "\n"))
}
