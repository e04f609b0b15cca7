//! `seawall registry snapshot|restore|recover`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::Subcommand;
use http::{Method, StatusCode};
use seawall_net::host::chain;
use seawall_registry::Config;
use seawall_registry::recovery::{self, Broken, Content};
use serde_json::{Value, json};

use super::call::{Registry, print, read, refused};
use crate::cmd::terminal::plain;
use crate::exit::Failure;
use crate::private;

/// Patience for a whole state.
const PATIENCE: Duration = Duration::from_secs(600);

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Save the whole state of a running registry
    ///
    /// The file appears when it is complete and was read back.
    #[command(after_help = "  seawall registry snapshot save monday.snapshot")]
    Save {
        /// Where to
        file: PathBuf,
        /// Take what the node has, also when nobody leads
        #[arg(long)]
        stale: bool,
    },
    /// Read a file to see that it could be restored
    Verify {
        /// The file
        file: PathBuf,
    },
    /// Say what a file holds
    Inspect {
        /// The file
        file: PathBuf,
    },
}

pub(super) async fn save(registry: &Registry, file: &Path, stale: bool) -> Result<ExitCode, Failure> {
    let path = if stale { "/v1/snapshot?stale" } else { "/v1/snapshot" };
    let answer = registry
        .patient(PATIENCE, recovery::SNAPSHOT_BYTES_MAX as usize)
        .send(Method::GET, path, Bytes::new())
        .await?;
    if answer.status() != StatusCode::OK {
        return Err(refused(&answer));
    }
    let backup = answer.body();
    let content = recovery::verify(backup).map_err(|broken| bad("what came", &broken))?;
    let failed = |e: std::io::Error| Failure::Failed(format!("cannot write {}: {e}", file.display()));
    // Whoever finds the file may take it for the whole.
    let half = PathBuf::from(format!("{}.part", file.display()));
    private::new_files();
    let mut out = File::create(&half).map_err(failed)?;
    out.write_all(backup)
        .and_then(|()| out.sync_all())
        .and_then(|()| fs::rename(&half, file))
        .map_err(failed)?;
    print(registry.0.json, &value(&content)?, || format!("saved {}", counted(&content)))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn verify(file: &Path, json: bool) -> Result<ExitCode, Failure> {
    let (_, content) = good(file)?;
    print(json, &json!({ "good": true }), || format!("good: {}", counted(&content)))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn inspect(file: &Path, json: bool) -> Result<ExitCode, Failure> {
    let (bytes, content) = good(file)?;
    print(json, &value(&content)?, || {
        let Content { index, nodes, checks, sessions, .. } = &content;
        format!(
            "{}\n{nodes} nodes, {checks} checks, {sessions} sessions, {} bytes\nindex {index}\nvoters: {}",
            counted(&content),
            bytes.len(),
            voters(&content)
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn restore(registry: &Registry, file: &Path) -> Result<ExitCode, Failure> {
    let (bytes, content) = good(file)?;
    let patient = registry.patient(PATIENCE, recovery::SNAPSHOT_BYTES_MAX as usize);
    read(&patient.send(Method::PUT, "/v1/snapshot", bytes.into()).await?)?;
    print(registry.0.json, &value(&content)?, || format!("the cluster now has {}", counted(&content)))?;
    Ok(ExitCode::SUCCESS)
}

/// Restores into a data folder.
pub(super) fn begin(file: &Path, data: &Path, config: &Config, json: bool) -> Result<ExitCode, Failure> {
    let (bytes, _) = good(file)?;
    private::new_files();
    let content =
        recovery::restore(data, &bytes, config).map_err(|broken| bad("the data folder", &broken))?;
    let text = || format!("a new cluster with {}; {}", counted(&content), next_steps(data));
    print(json, &value(&content)?, text)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn recover(data: &Path, config: &Config, json: bool) -> Result<ExitCode, Failure> {
    private::new_files();
    let content = recovery::go_on_alone(data, config).map_err(|broken| bad("the data folder", &broken))?;
    print(json, &value(&content)?, || {
        format!(
            "a new cluster with {}, from index {} on\nbefore, these voted: {}\n{}",
            counted(&content),
            content.index,
            voters(&content),
            next_steps(data)
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

fn next_steps(data: &Path) -> String {
    format!(
        "start it with `seawall up --data {}`; on every other node remove the folder `registry` in its data folder, name \
         this one in registry.cluster.join, and start it: with its old folder it is refused",
        data.display()
    )
}

/// A file's bytes and what they hold, if they could be restored.
fn good(file: &Path) -> Result<(Vec<u8>, Content), Failure> {
    let name = file.display().to_string();
    let bytes = fs::read(file).map_err(|e| Failure::Failed(format!("cannot read {name}: {e}")))?;
    let content = recovery::verify(&bytes).map_err(|broken| bad(&name, &broken))?;
    Ok((bytes, content))
}

fn bad(what: &str, broken: &Broken) -> Failure {
    Failure::Failed(format!("{what} cannot be used: {}", plain(&chain(broken))))
}

fn value(content: &Content) -> Result<Value, Failure> {
    serde_json::to_value(content).map_err(|e| Failure::Internal(e.to_string()))
}

fn counted(content: &Content) -> String {
    format!("{} keys and {} service instances", content.keys, content.instances)
}

fn voters(content: &Content) -> String {
    let one = |(name, address): &(String, String)| match name == address {
        true => plain(name),
        false => format!("{} ({})", plain(name), plain(address)),
    };
    content.voters.iter().map(one).collect::<Vec<_>>().join(", ")
}
