//! `seawall alerts`, and `seawall alerts rules|dashboards`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use seawall_operator::alerts::{Rules, dashboards};
use serde_json::Value;

use super::http::{ApiClient, ServerArgs, block_on};
use super::terminal::{escape, print_line, table, write_stdout};
use crate::cli::ConfigSource;
use crate::exit::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Args)]
#[command(after_help = "--addr is the address of an operator, operator.listen.")]
pub(crate) struct AlertsArgs {
    #[command(flatten)]
    remote: ServerArgs,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    source: ConfigSource,
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Subcommand)]
enum Verb {
    /// List the firing, pending and recently resolved alerts (the default)
    List,
    /// Print the configured alerts as a Prometheus rule file
    Rules,
    /// Write the Grafana dashboards into a directory
    Dashboards {
        /// Output directory; created if it does not exist
        dir: PathBuf,
    },
}

pub(crate) fn run(args: AlertsArgs) -> Result<ExitCode, Failure> {
    let AlertsArgs { remote, json, source, verb } = args;
    match verb.unwrap_or(Verb::List) {
        Verb::List => {
            let server = remote.server(&source, |config| config.operator.listener.listen)?;
            block_on(REQUEST_TIMEOUT, async |http| {
                let operator = ApiClient::new(http, server, remote.token()?, json);
                let report: Value = operator.get("/v1/alerts").await?;
                operator.print(&report, || describe(&report))
            })?;
        }
        _ if json => return Err(Failure::Usage("--json applies only to `seawall alerts list`".into())),
        Verb::Rules => {
            let config = source.load()?.operator.alerts;
            if let Some(problem) = config.check().into_iter().next() {
                return Err(Failure::Usage(problem));
            }
            write_stdout(Rules::configured(&config).to_prometheus().as_bytes())?;
        }
        Verb::Dashboards { dir } => write_dashboards(&dir)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn describe(report: &Value) -> String {
    let list = |key: &str| report[key].as_array().into_iter().flatten();
    let text = |value: &Value, pointer: &str| {
        value.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let fields = ["/state", "/labels/severity", "/labels/alertname", "/since", "/annotations/summary"];
    let rows = list("alerts").map(|alert| fields.map(|field| text(alert, field)));
    let mut lines = vec![match list("alerts").next() {
        Some(_) => table(["STATE", "SEVERITY", "ALERT", "SINCE", "SUMMARY"], rows),
        None if report["evaluated_at"].is_null() => "the rules have not been evaluated yet".to_owned(),
        None => "no alerts".to_owned(),
    }];
    for (key, problem) in [("failing_rules", "cannot evaluate"), ("receivers", "cannot send to")] {
        let failing = list(key).filter(|entry| entry["error"].is_string());
        lines.extend(
            failing.map(|entry| {
                escape(&format!("{problem} {}: {}", text(entry, "/name"), text(entry, "/error")))
            }),
        );
    }
    lines.join("\n")
}

fn write_dashboards(dir: &Path) -> Result<(), Failure> {
    for (name, text) in dashboards::grafana() {
        let file = dir.join(name);
        std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(&file, text))
            .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", file.display())))?;
        print_line(&file.display().to_string())?;
    }
    Ok(())
}
