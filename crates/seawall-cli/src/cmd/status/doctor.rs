//! `seawall doctor`: like `seawall status`, but prints only the findings, and fails on any.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::gate::{self, Part, Question};
use super::report::Report;
use super::{StatusArgs, exit_code};
use crate::cmd::cluster::with_settings;
use crate::cmd::terminal::{escape, print};
use crate::exit::Failure;

#[derive(Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    status: StatusArgs,
    /// Check only that the cluster keeps serving without this host
    #[arg(long, value_name = "HOST", group = "question", conflicts_with_all = ["systems", "local"])]
    may_stop: Option<String>,
    /// Check only that this host serves and has caught up
    #[arg(long, value_name = "HOST", group = "question", conflicts_with_all = ["systems", "local"])]
    is_back: Option<String>,
    /// Ask about only this part of the host
    #[arg(long, value_enum, value_name = "PART", requires = "question")]
    only: Option<Part>,
}

pub(crate) fn run(args: &DoctorArgs) -> Result<ExitCode, Failure> {
    if let Some(host) = &args.may_stop {
        return ask(args, Question::MayStop, host, "may stop");
    }
    if let Some(host) = &args.is_back {
        return ask(args, Question::IsBack, host, "is back");
    }

    let report = args.status.report(Report::has_no_findings)?;
    print(args.status.json, &report.json(report.has_no_findings()), || report.finding_lines().join("\n"))?;
    Ok(exit_code(report.has_no_findings()))
}

fn ask(args: &DoctorArgs, question: Question, host: &str, yes: &str) -> Result<ExitCode, Failure> {
    let StatusArgs { source, wait, json, .. } = &args.status;
    let config = with_settings(source.load()?, &source.set);
    let reasons = gate::objections(&config, question, host, args.only, wait.unwrap_or_default())?;

    let lines = if reasons.is_empty() { vec![format!("{host} {yes}")] } else { reasons.clone() };
    let text = || Vec::from_iter(lines.iter().map(|line| escape(line))).join("\n");
    print(*json, &json!({ "ok": reasons.is_empty(), "reasons": reasons }), text)?;
    Ok(exit_code(reasons.is_empty()))
}
