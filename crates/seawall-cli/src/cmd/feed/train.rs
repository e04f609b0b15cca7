//! `seawall feed train`: trains a ranking model from an interaction log. Runs offline.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use seawall_feed::rank::train::train;

use super::interactions::{self, FormatArgs};
use crate::cmd::terminal::print_line;
use crate::exit::{Failure, TARGET_MISSED};
use crate::input::{EncodingArg, InputFile};

#[derive(Args)]
pub(crate) struct TrainArgs {
    /// Table or JSON with source, target and time (in that order if there is no header); - reads standard
    /// input
    #[arg(long, value_name = "FILE")]
    interactions: PathBuf,
    /// Print each ranking method's scores, with 95 % confidence intervals
    #[arg(long)]
    report: bool,
    /// Also evaluate on the held-out last part of the log; use only once, after all tuning
    #[arg(long = "final")]
    is_final: bool,
    /// Write the model to this file, unless it fails to beat chronological order
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    encoding: EncodingArg,
}

pub(super) fn run(args: &TrainArgs, json: bool) -> Result<ExitCode, Failure> {
    let source = InputFile::open(&args.interactions, &args.encoding)?;
    let log = interactions::read(&source, &args.format).map_err(|error| source.failure(&error))?;
    source.progress().finish_and_clear();
    source.print_notes();
    let training = train(&log, args.is_final)
        .map_err(|e| Failure::Failed(format!("{}: {} interactions read: {e}", source.name(), log.len())))?;
    if json {
        // Serializing numbers and strings cannot fail.
        print_line(&serde_json::to_string(&training.report).unwrap_or_default())?;
    } else if args.report || training.model.is_none() {
        print_line(training.report.to_string().trim_end())?;
    }
    let Some(model) = training.model else { return Ok(ExitCode::from(TARGET_MISSED)) };
    if let Some(out) = &args.out {
        std::fs::write(out, model.to_json()).map_err(|e| Failure::cannot_write(out, e))?;
    }
    Ok(ExitCode::SUCCESS)
}
