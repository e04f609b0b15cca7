//! `seawall registry snapshot|restore|recover`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use http::StatusCode;
use seawall_cluster::registry::{RegistryApi, Request};
use seawall_net::file::{self, Durability};
use seawall_net::host::chain;
use seawall_registry::Config;
use seawall_registry::recovery::{self, BackupSummary};
use serde_json::json;

use super::client::{RegistryClient, decode, response_error};
use crate::cmd::terminal::{escape, print};
use crate::exit::Failure;
use crate::private;

/// Timeout for transferring a whole snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Save a snapshot of a running registry
    ///
    /// The file appears only once the snapshot is complete and verified.
    #[command(after_help = "  seawall registry snapshot save monday.snapshot")]
    Save {
        /// Output file
        file: PathBuf,
        /// Use the node's local state, even if there is no leader
        #[arg(long)]
        stale: bool,
    },
    /// Check that a snapshot can be restored
    Verify {
        /// Snapshot file
        file: PathBuf,
    },
    /// Show a summary of a snapshot
    Inspect {
        /// Snapshot file
        file: PathBuf,
    },
}

pub(super) async fn save(registry: &RegistryClient, file: &Path, stale: bool) -> Result<ExitCode, Failure> {
    let path = if stale { "/v1/snapshot?stale" } else { "/v1/snapshot" };
    let response = registry
        .with_limits(SNAPSHOT_TIMEOUT, recovery::SNAPSHOT_BYTES_MAX as usize)
        .execute(Request::get(path))
        .await?;
    if response.status() != StatusCode::OK {
        return Err(response_error(&response));
    }
    let backup = response.body();
    let content = recovery::verify(backup).map_err(|error| unusable("the downloaded snapshot", &error))?;
    let failed = |e: std::io::Error| Failure::cannot_write(file, e);
    // Write to a temporary file first, so that a partial snapshot is never mistaken for a complete one.
    let temp_path = PathBuf::from(format!("{}.part", file.display()));
    private::new_files();
    file::replace(file, temp_path, backup, Durability::OldOrNew).map_err(failed)?;
    print(registry.0.json, &content, || format!("saved {}", format_counts(&content)))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn verify(file: &Path, json: bool) -> Result<ExitCode, Failure> {
    let (_, content) = read_verified(file)?;
    print(json, &json!({ "good": true }), || format!("good: {}", format_counts(&content)))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn inspect(file: &Path, json: bool) -> Result<ExitCode, Failure> {
    let (bytes, content) = read_verified(file)?;
    print(json, &content, || {
        let BackupSummary { index, nodes, checks, sessions, .. } = &content;
        format!(
            "{}\n{nodes} nodes, {checks} checks, {sessions} sessions, {} bytes\nindex {index}\nvoters: {}",
            format_counts(&content),
            bytes.len(),
            format_voters(&content)
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn restore(registry: &RegistryClient, file: &Path) -> Result<ExitCode, Failure> {
    let (bytes, content) = read_verified(file)?;
    let client = registry.with_limits(SNAPSHOT_TIMEOUT, recovery::SNAPSHOT_BYTES_MAX as usize);
    decode(&client.execute(Request::put("/v1/snapshot", bytes)).await?)?;
    print(registry.0.json, &content, || format!("the cluster now has {}", format_counts(&content)))?;
    Ok(ExitCode::SUCCESS)
}

/// Restores a snapshot into a data directory.
pub(super) fn restore_offline(
    file: &Path,
    data: &Path,
    config: &Config,
    json: bool,
) -> Result<ExitCode, Failure> {
    let (bytes, _) = read_verified(file)?;
    private::new_files();
    let content =
        recovery::restore(data, &bytes, config).map_err(|error| unusable("the data directory", &error))?;
    let text = || format!("created a new cluster with {}; {}", format_counts(&content), next_steps(data));
    print(json, &content, text)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn recover(data: &Path, config: &Config, json: bool) -> Result<ExitCode, Failure> {
    private::new_files();
    let content =
        recovery::force_new_cluster(data, config).map_err(|error| unusable("the data directory", &error))?;
    print(json, &content, || {
        format!(
            "created a new cluster with {}, starting at index {}\nprevious voters: {}\n{}",
            format_counts(&content),
            content.index,
            format_voters(&content),
            next_steps(data)
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

fn next_steps(data: &Path) -> String {
    format!(
        "start it with `seawall up --data {}`; on every other node, remove `registry` from the data \
             directory, set registry.cluster.join to this node, and start it (a node that keeps its old \
             data is rejected)",
        data.display()
    )
}

/// Reads and verifies a snapshot file. Returns its bytes and a summary.
fn read_verified(file: &Path) -> Result<(Vec<u8>, BackupSummary), Failure> {
    let name = file.display().to_string();
    let bytes = fs::read(file).map_err(|e| Failure::cannot_read(file, e))?;
    let bytes = recovery::unpack(bytes).map_err(|error| unusable(&name, &error))?;
    let content = recovery::verify(&bytes).map_err(|error| unusable(&name, &error))?;
    Ok((bytes, content))
}

fn unusable(subject: &str, error: &dyn std::error::Error) -> Failure {
    Failure::Failed(format!("{subject} cannot be used: {}", escape(&chain(error))))
}

fn format_counts(content: &BackupSummary) -> String {
    format!("{} keys and {} service instances", content.keys, content.instances)
}

fn format_voters(content: &BackupSummary) -> String {
    let format_voter = |(name, address): &(String, String)| match name == address {
        true => escape(name),
        false => format!("{} ({})", escape(name), escape(address)),
    };
    content.voters.iter().map(format_voter).collect::<Vec<_>>().join(", ")
}
