//! `seawall graph schema`: shows, checks and applies schemas.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use http::Method;
use seawall_graph::schema::{Schema, TypesInUse};
use serde_json::json;

use super::common::{fetch_schema, fetch_schema_text};
use crate::cmd::http::{ApiClient, response_error};
use crate::cmd::terminal;
use crate::exit::Failure;
use crate::input::read_text;

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Print the current schema
    #[command(after_help = "  seawall graph schema show > graph.toml")]
    Show,
    /// Report all errors in a schema file, and any data that applying it would lose
    Check {
        /// Schema file
        file: PathBuf,
        /// Check only the file, without contacting a server
        #[arg(long)]
        alone: bool,
    },
    /// Replace the current schema; rejected if stored data would be lost or misread
    Apply {
        /// Schema file
        file: PathBuf,
    },
}

pub(super) async fn run(graph: &ApiClient, verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Show => {
            let text = fetch_schema_text(graph).await?;
            graph.print(&json!({ "schema": text }), || text.trim_end().to_owned())?;
            Ok(ExitCode::SUCCESS)
        }
        Verb::Check { file, alone } => {
            let problems = match Schema::parse(&read_text(&file)?) {
                Err(problems) => problems,
                Ok(_) if alone => Vec::new(),
                Ok(new) => losses(graph, &new).await?,
            };
            report(graph, &problems, "good")
        }
        Verb::Apply { file } => {
            let text = read_text(&file)?;
            if let Err(problems) = Schema::parse(&text) {
                return report(graph, &problems, "");
            }
            let body = Some(("application/toml", text.into()));
            let response = graph.send(Method::PUT, "/v1/schema", None, body).await?;
            if !response.status().is_success() {
                let error_body: serde_json::Value =
                    serde_json::from_slice(response.body()).unwrap_or_default();
                let (code, message) = (&error_body["error"]["code"], error_body["error"]["message"].as_str());
                return match message {
                    Some(lines) if *code == "bad_schema" => {
                        report(graph, &lines.lines().map(str::to_owned).collect::<Vec<_>>(), "")
                    }
                    _ => Err(response_error(&response)),
                };
            }
            report(graph, &[], "applied")
        }
    }
}

/// Applies the server's rule: only types with stored data count, or all types if the server cannot report
/// which those are.
async fn losses(graph: &ApiClient, new: &Schema) -> Result<Vec<String>, Failure> {
    let old = fetch_schema(graph).await?;
    let mut losses = new.losses(&old);
    if !losses.is_empty() {
        match graph.get::<TypesInUse>("/v1/schema/usage").await {
            Ok(in_use) => losses = new.losses_of_stored(&old, &in_use),
            Err(_) => losses.push(
                "all types are assumed to be in use, because the server did not report their usage"
                    .to_owned(),
            ),
        }
    }
    Ok(losses)
}

/// Prints one problem per line, or `success` if there are none.
fn report(graph: &ApiClient, problems: &[String], success: &str) -> Result<ExitCode, Failure> {
    if graph.json {
        terminal::print_line(&terminal::json(&json!({ "good": problems.is_empty(), "problems": problems })))?;
    } else if problems.is_empty() {
        terminal::print_line(success)?;
    } else {
        problems.iter().for_each(|problem| eprintln!("{}", terminal::escape(problem)));
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
