//! `seawall feed train`: a model from a record of who turned to whom. Asks no server.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use seawall_feed::rank::train::train;

use super::interactions::{self, FormatArgs};
use crate::cmd::terminal::line;
use crate::exit::{Failure, TARGET_MISSED};
use crate::input::Source;
use crate::input::source::EncodingArg;

#[derive(Args)]
pub(crate) struct TrainArgs {
    /// A table or JSON with source, target and time; without a header, in that order. - is standard input
    #[arg(long, value_name = "FILE")]
    interactions: PathBuf,
    /// Print how each way to rank does, with 95 % intervals
    #[arg(long)]
    report: bool,
    /// Measure on the last part of the record as well; to be asked once, when everything is chosen
    #[arg(long = "final")]
    is_final: bool,
    /// Where the model goes; it is not written where it ranks no better than the order of time
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    encoding: EncodingArg,
}

pub(super) fn run(args: &TrainArgs, json: bool) -> Result<ExitCode, Failure> {
    let failed = |what: String| Failure::Failed(what);
    let source = Source::open(&args.interactions, &args.encoding)?;
    let record = interactions::read(&source, &args.format).map_err(|error| source.failure(&error))?;
    source.progress().finish_and_clear();
    source.print_notes();
    let training = train(&record, args.is_final)
        .map_err(|e| failed(format!("{}: {} interactions read: {e}", source.name(), record.len())))?;
    if json {
        // Numbers and names always serialise.
        line(&serde_json::to_string(&training.report).unwrap_or_default())?;
    } else if args.report || training.model.is_none() {
        line(training.report.to_string().trim_end())?;
    }
    let Some(model) = training.model else { return Ok(ExitCode::from(TARGET_MISSED)) };
    if let Some(out) = &args.out {
        let written = std::fs::write(out, model.text());
        written.map_err(|e| failed(format!("cannot write {}: {e}", out.display())))?;
    }
    Ok(ExitCode::SUCCESS)
}
