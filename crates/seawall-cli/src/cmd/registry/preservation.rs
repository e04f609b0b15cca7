//! `seawall registry self-preservation [release]`.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::Value;

use super::client::RegistryClient;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

const PATH: &str = "/v1/operator/self-preservation";

#[derive(Subcommand)]
pub(super) enum Verb {
    /// End every preservation; the held instances are evicted, at most 15 % of a group per window
    Release,
}

pub(super) async fn run(registry: &RegistryClient, verb: Option<Verb>) -> Result<ExitCode, Failure> {
    let report = match verb {
        Some(Verb::Release) => registry.put(&format!("{PATH}/release"), "").await?,
        None => registry.get(PATH).await?,
    };
    registry.print(&report, || describe(&report))?;
    Ok(ExitCode::SUCCESS)
}

fn describe(report: &Value) -> String {
    let text = |value: &Value| escape(value.as_str().unwrap_or_default());
    let percent = |value: &Value| value["Ratio"].as_f64().unwrap_or_default() * 100.0;
    if report["Mode"] == "off" {
        return "self-preservation is off".to_owned();
    }
    let group = |group: &Value| {
        let name = format!("{} {}", text(&group["Kind"]), text(&group["Name"]));
        let state = match group["Preserved"] == true {
            true => format!("{} held for up to {} s more", group["Held"], group["SecondsLeft"]),
            false => "released".to_owned(),
        };
        let (leases, evicting) = (&group["Leases"], &group["Evicting"]);
        format!("{name:<24} {:.0} % of {leases} on time; {state}; {evicting} to evict", percent(group))
    };
    let state = if report["Active"] == true { "active" } else { "not active" };
    let (mode, held) = (text(&report["Mode"]), &report["Held"]);
    let summary =
        format!("{state} (mode {mode}); {:.0} % of heartbeats on time, {held} held", percent(report));
    let groups = report["Groups"].as_array().into_iter().flatten().map(group);
    groups.chain([summary]).collect::<Vec<_>>().join("\n")
}
