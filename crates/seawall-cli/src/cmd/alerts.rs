//! `seawall alerts`, and `seawall alerts test|silence|unsilence|rules|dashboards`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use seawall_operator::alerts::{Rules, dashboards};
use seawall_policy::duration;
use serde_json::{Value, json};

use super::http::{ApiClient, ServerArgs, block_on};
use super::terminal::{escape, print, print_line, table, write_stdout};
use crate::config::ConfigSource;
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
    /// Make the operator send a test alert to each receiver; exits 1 if one fails
    Test,
    /// Keep matching alerts from all receivers for a time
    #[command(
        after_help = "  seawall alerts silence pool=shop --for 30m\n  seawall alerts silence SeawallCacheHits --for 24h"
    )]
    Silence(SilenceArgs),
    /// End a silence
    Unsilence {
        /// The id that `seawall alerts` lists
        id: String,
    },
    /// Print the configured alerts as a Prometheus rule file
    Rules,
    /// Write the Grafana dashboards into a directory
    Dashboards {
        /// Output directory; created if it does not exist
        dir: PathBuf,
    },
}

#[derive(Args)]
struct SilenceArgs {
    /// An alert's name, or LABEL=VALUE; an alert must match all
    #[arg(required = true, value_name = "MATCHER")]
    matchers: Vec<String>,
    /// How long the silence lasts, up to 720h
    #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = duration::parse)]
    duration: Duration,
    /// The reason, for others to read
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

impl SilenceArgs {
    fn request(&self) -> Result<Value, Failure> {
        let mut matchers = BTreeMap::new();
        for matcher in &self.matchers {
            let (key, value) = matcher.split_once('=').unwrap_or(("alertname", matcher.as_str()));
            if key.ends_with('!') || matcher.contains("!~") || value.starts_with('~') {
                return Err(Failure::Usage(format!("{matcher}: only LABEL=VALUE is supported")));
            }
            if matchers.insert(key, value.trim_matches('"')).is_some() {
                return Err(Failure::Usage(format!("{key} is given twice; add a silence for each value")));
            }
        }

        let comment = self.comment.as_deref().unwrap_or_default();
        Ok(json!({ "matchers": matchers, "duration": duration::format(self.duration), "comment": comment }))
    }
}

impl AlertsArgs {
    /// Calls the operator, and prints and returns its response.
    fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        describe: fn(&Value) -> String,
    ) -> Result<Value, Failure> {
        let server = self.remote.server(&self.source, |config| config.operator.listener.listen)?;
        let response: Value = block_on(REQUEST_TIMEOUT, async |http| {
            let operator = ApiClient::new(http, server, self.remote.token()?, self.json);
            operator.call(method, path, None, body.as_ref()).await
        })?;

        print(self.json, &response, || describe(&response))?;
        Ok(response)
    }
}

pub(crate) fn run(args: AlertsArgs) -> Result<ExitCode, Failure> {
    match args.verb.as_ref().unwrap_or(&Verb::List) {
        Verb::List => {
            args.call(Method::GET, "/v1/alerts", None, describe)?;
        }
        Verb::Test => {
            let report = args.call(Method::POST, "/v1/alerts/test", None, describe_test)?;
            if items(&report["receivers"]).iter().any(|receiver| receiver["error"].is_string()) {
                return Err(Failure::Failed("the test alert did not reach every receiver".into()));
            }
        }
        Verb::Silence(silence) => {
            args.call(Method::POST, "/v1/alerts/silences", Some(silence.request()?), describe_added)?;
        }
        Verb::Unsilence { id } => {
            if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return Err(Failure::Usage(format!(
                    "{id:?} is not a silence's id; `seawall alerts` lists them"
                )));
            }
            args.call(Method::DELETE, &format!("/v1/alerts/silences/{id}"), None, |_| {
                "silence ended".into()
            })?;
        }
        _ if args.json => return Err(Failure::Usage("--json does not apply to rules and dashboards".into())),
        Verb::Rules => {
            let config = args.source.load()?.operator.alerts;
            if let Some(problem) = config.check().into_iter().next() {
                return Err(Failure::Usage(problem));
            }
            write_stdout(Rules::configured(&config).to_prometheus().as_bytes())?;
        }
        Verb::Dashboards { dir } => write_dashboards(dir)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value, pointer: &str) -> String {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
}

fn alert_row(alert: &Value) -> [String; 5] {
    let fields = ["/state", "/labels/severity", "/labels/alertname", "/since", "/annotations/summary"];
    let mut row = fields.map(|field| text(alert, field));
    if !items(&alert["silenced_by"]).is_empty() {
        row[0] += ", silenced";
    }
    row
}

fn silence_row(silence: &Value) -> [String; 4] {
    let matchers = silence["matchers"].as_object().into_iter().flatten();
    let matchers = Vec::from_iter(matchers.map(|(key, value)| format!("{key}={}", text(value, ""))));
    [text(silence, "/id"), matchers.join(" "), text(silence, "/ends_at"), text(silence, "/comment")]
}

fn describe_added(silence: &Value) -> String {
    let [id, matchers, ends_at, _] = silence_row(silence);
    let count = &silence["matching_alerts"];
    let added = escape(&format!(
        "silence {id}: {matchers} until {ends_at}; it matches {count} of the current alerts"
    ));
    if count.as_u64() != Some(0) {
        return added;
    }
    format!("{added}\nFor an application, use pool=NAME. `seawall alerts --json` shows each alert's labels.")
}

fn describe_test(report: &Value) -> String {
    let row =
        |receiver: &Value| [text(receiver, "/name"), receiver["error"].as_str().unwrap_or("sent").to_owned()];
    table(["RECEIVER", "RESULT"], items(&report["receivers"]).iter().map(row))
}

fn describe(report: &Value) -> String {
    let list = |key: &str| items(&report[key]).iter();
    let rows = list("alerts").map(alert_row);
    let mut lines = vec![match list("alerts").next() {
        Some(_) => table(["STATE", "SEVERITY", "ALERT", "SINCE", "SUMMARY"], rows),
        None if report["evaluated_at"].is_null() => "the rules have not been evaluated yet".to_owned(),
        None => "no alerts".to_owned(),
    }];
    if list("silences").next().is_some() {
        lines.push(String::new());
        lines.push(table(["SILENCE", "LABELS", "UNTIL", "COMMENT"], list("silences").map(silence_row)));
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_that_matches_nothing_names_the_label_of_applications() {
        assert!(describe_added(&json!({ "matching_alerts": 0 })).contains("pool=NAME"));
        assert!(!describe_added(&json!({ "matching_alerts": 1 })).contains("pool=NAME"));
    }
}
