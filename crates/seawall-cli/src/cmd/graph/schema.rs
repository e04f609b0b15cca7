//! `seawall graph schema`: shows, checks and applies schemas.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use http::Method;
use seawall_graph::api::http::queries::{Index, IndexProgress, Indexes};
use seawall_graph::schema::{Schema, TypesInUse};
use serde_json::json;

use super::common::{fetch_schema, fetch_schema_text};
use crate::cmd::http::{ApiClient, response_error};
use crate::cmd::terminal;
use crate::exit::Failure;
use crate::input::read_text;

const INDEX_POLL: Duration = Duration::from_millis(250);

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
    /// Show the index of each unique field; exits 1 unless all are ready
    Indexes,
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
            let schema = match Schema::parse(&text) {
                Ok(schema) => schema,
                Err(problems) => return report(graph, &problems, ""),
            };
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
            report(graph, &wait_for_indexes(graph, &schema).await?, "applied")
        }
        Verb::Indexes => {
            let Indexes { indexes } = graph.get("/v1/schema/indexes").await?;
            for index in &indexes {
                graph.print(index, || describe(index))?;
            }
            let are_ready = indexes.iter().all(|index| index.state == IndexProgress::Ready);
            Ok(if are_ready { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
    }
}

/// Waits until no index is being built, and returns the problems of those that have duplicates.
async fn wait_for_indexes(graph: &ApiClient, schema: &Schema) -> Result<Vec<String>, Failure> {
    if !schema.has_unique_fields() {
        return Ok(Vec::new());
    }

    let mut is_announced = false;
    loop {
        let Indexes { indexes } = graph.get("/v1/schema/indexes").await?;
        if indexes.iter().all(|index| index.state != IndexProgress::Building) {
            let blocked = indexes.iter().filter(|index| index.state == IndexProgress::Duplicates);
            return Ok(blocked.map(|index| format!("applied, but {}", describe(index))).collect());
        }

        if !std::mem::replace(&mut is_announced, true) {
            eprintln!("seawall: indexing the unique fields; that continues if you interrupt this command");
        }
        tokio::time::sleep(INDEX_POLL).await;
    }
}

fn describe(index: &Index) -> String {
    let name = terminal::escape(&format!("{}.{}", index.otype, index.field));
    match index.state {
        IndexProgress::Ready => format!("{name} is ready"),
        IndexProgress::Building => format!("{name} is being built"),
        IndexProgress::Duplicates => {
            let mut pairs = Vec::new();
            for pair in &index.duplicates {
                pairs.push(pair.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(" and "));
            }
            format!("{name} has duplicates; change or delete one object of each pair: {}", pairs.join(", "))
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
