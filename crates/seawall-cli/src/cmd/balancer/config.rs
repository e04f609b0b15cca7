//! `seawall balancer config status|show|history|diff|apply|rollback|audit`.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use http::Method;
use seawall_balancer::live::api::{Apply, AuditEntry, Checked, Rollback, Snapshot, Status, Version};
use seawall_balancer::live::{diff, render};
use seawall_policy::Wall;
use serde_json::json;

use super::table;
use crate::cmd::http::ApiClient;
use crate::cmd::terminal::escape;
use crate::config::ConfigSource;
use crate::exit::Failure;
use crate::input::read_text;

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Show the version in use, any rejected change, and the drains and weights
    #[command(after_help = "Exits 1 if a change was rejected, or the registry or the disk cannot be used.")]
    Status,
    /// Print a version as TOML
    Show {
        /// Version number (default: the one in use)
        #[arg(id = "number", value_name = "VERSION")]
        version: Option<u64>,
        /// Print only the registry's document, as written: the input of `apply`
        #[arg(long)]
        document: bool,
    },
    /// List the stored versions
    History,
    /// Compare two versions, or the one in use with a file
    Diff {
        /// Old version (default: the one before the version in use)
        old: Option<u64>,
        /// New version (default: the one in use)
        new: Option<u64>,
        /// Show what this file would change: a document for `apply`, or without config_key a seawall.toml
        #[arg(long, value_name = "FILE", conflicts_with = "old")]
        file: Option<PathBuf>,
    },
    /// Validate a document, write it to config_key, and wait until this balancer has applied it
    Apply {
        /// TOML with a `[balancer]` section
        file: PathBuf,
        /// Fail unless this is the version in use
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
    },
    /// Return to an earlier version: on every balancer with config_key, otherwise until the next reload
    Rollback {
        /// Version number (default: undo the last change)
        #[arg(id = "number", value_name = "VERSION")]
        version: Option<u64>,
    },
    /// Print the audit log, oldest first
    Audit {
        /// Number of entries
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
}

pub(super) async fn run(admin: &ApiClient, verb: Verb, source: &ConfigSource) -> Result<(), Failure> {
    let before: Status = admin.get("/config").await?;
    let current = before.version.number;
    match verb {
        Verb::Status => status(admin, &before),
        Verb::Show { version, document } => {
            let snapshot = snapshot(admin, version.unwrap_or(current)).await?;
            let text = if document { snapshot.document.as_ref() } else { Some(&snapshot.config) };
            let missing = || format!("version {} has no document from the registry", snapshot.version.number);
            let text = text.ok_or_else(|| Failure::Failed(missing()))?;
            admin.print(&snapshot, || escape_lines(text))
        }
        Verb::History => {
            let versions: Vec<Version> = admin.get("/config/versions").await?;
            let row = |Version { number, time_ms, source }: &Version| {
                let mark = if *number == current { "in use" } else { "" };
                [number.to_string(), Wall(*time_ms).to_string(), source.clone(), mark.to_owned()]
            };
            admin.print(&versions, || table(["version", "applied", "source", ""], versions.iter().map(row)))
        }
        Verb::Diff { file: Some(file), .. } => {
            let new = preview(admin, &file, &before, source).await?;
            print_diff(admin, &snapshot(admin, current).await?, (&file.display().to_string(), &new))
        }
        Verb::Diff { old, new, file: None } => {
            let old = snapshot(admin, old.unwrap_or(current.saturating_sub(1).max(1))).await?;
            let new = snapshot(admin, new.unwrap_or(current)).await?;
            print_diff(admin, &old, (&format!("version {}", new.version.number), &new.config))
        }
        Verb::Apply { file, if_version } => {
            let request = Apply { document: read_text(&file)?, if_version };
            print_change(
                admin,
                current,
                &admin.call(Method::POST, "/config/apply", None, Some(&request)).await?,
            )
        }
        Verb::Rollback { version } => {
            let request = Rollback { version };
            print_change(
                admin,
                current,
                &admin.call(Method::POST, "/config/rollback", None, Some(&request)).await?,
            )
        }
        Verb::Audit { limit } => {
            let entries: Vec<AuditEntry> = admin.get(&format!("/config/audit?limit={limit}")).await?;
            let row = |AuditEntry { time_ms, action, by, detail }: &AuditEntry| {
                [Wall(*time_ms).to_string(), action.clone(), by.clone(), detail.clone()]
            };
            admin.print(&entries, || table(["time", "action", "by", "detail"], entries.iter().map(row)))
        }
    }
}

async fn snapshot(admin: &ApiClient, number: u64) -> Result<Snapshot, Failure> {
    admin.get(&format!("/config/versions/{number}")).await
}

/// The configuration that `file` would give.
async fn preview(
    admin: &ApiClient,
    file: &Path,
    status: &Status,
    source: &ConfigSource,
) -> Result<String, Failure> {
    if status.config_key.is_empty() {
        let config = ConfigSource { file: Some(file.to_owned()), ..source.clone() }.load()?;
        return render(&config.balancer).map_err(Failure::Failed);
    }
    let request = Apply { document: read_text(file)?, if_version: None };
    let checked: Checked = admin.call(Method::POST, "/config/check", None, Some(&request)).await?;
    Ok(checked.config)
}

fn status(admin: &ApiClient, status: &Status) -> Result<(), Failure> {
    let Version { number, time_ms, source } = &status.version;
    let mut lines = vec![format!("version {number}, from {source}, applied {}", Wall(*time_ms))];
    if !status.config_key.is_empty() {
        let state = status.key_index.map_or("no value read".to_owned(), |index| format!("index {index}"));
        lines.push(format!("following key {} ({state})", status.config_key));
    }
    let mut add =
        |label: &str, items: &[String]| lines.extend(items.iter().map(|item| format!("{label}: {item}")));
    add("key rejected", &status.key_problems);
    add("file rejected", &status.file_problems);
    add("cannot read the key", status.registry_error.as_slice());
    add("disk", status.storage_error.as_slice());
    add("needs a restart", &status.needs_restart);
    add("set by an operator", &status.overrides.iter().map(ToString::to_string).collect::<Vec<_>>());
    let drain = |region| format!("geodns drain {region}");
    add("set by an operator", &status.drained_regions.iter().map(drain).collect::<Vec<_>>());
    admin.print(status, || escape_lines(&lines.join("\n")))?;
    if status.is_rejected() || status.registry_error.is_some() || status.storage_error.is_some() {
        return Err(Failure::Failed(format!("the balancer is degraded, and keeps serving version {number}")));
    }
    Ok(())
}

fn print_diff(admin: &ApiClient, old: &Snapshot, new: (&str, &str)) -> Result<(), Failure> {
    let diff = diff((&format!("version {}", old.version.number), &old.config), new);
    admin.print(&json!({ "diff": diff }), || {
        if diff.is_empty() { "no differences".to_owned() } else { escape_lines(&diff) }
    })
}

fn print_change(admin: &ApiClient, before: u64, status: &Status) -> Result<(), Failure> {
    let number = status.version.number;
    admin.print(status, || match escape(&status.config_key) {
        _ if number == before => format!("version {number} stays in use"),
        key if key.is_empty() => {
            format!(
                "version {number} applied; it holds until the next SIGHUP or restart, so change the file too"
            )
        }
        key => format!("version {number} applied; every balancer that follows {key} applies it too"),
    })
}

/// Keeps tabs, so that a document can be saved and applied again.
fn escape_lines(text: &str) -> String {
    let line = |line: &str| line.split('\t').map(escape).collect::<Vec<_>>().join("\t");
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}
