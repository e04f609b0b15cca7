//! Creates and validates the data directory before anything else starts, so that a bad one fails with a
//! single clear error.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use seawall_backup::restore::STAGING_DIR;
use seawall_cluster::shards;
use seawall_net::file::{self, Durability};
use seawall_net::host::{Failpoints, chain};
use seawall_policy::Clock;
use seawall_store::Files;
use seawall_store::installation::Installation;

use super::System;
use crate::config::{self, Config};
use crate::{left_out, private};

/// Version of the directory layout. Bumped when an older build could misread it; each file also has its own
/// version.
const FORMAT: u32 = seawall_backup::finish::DIRECTORY_FORMAT;
const FORMAT_FILE: &str = "format";

/// Creates the directory, or checks that this build can use the existing one.
pub(super) fn prepare(data: &Path) -> Result<(), String> {
    let unusable = |e: std::io::Error| {
        format!(
            "cannot use the data directory {} ({e}); check its owner, or choose another with --data DIR",
            data.display()
        )
    };
    private::new_files();
    file::create_dir_durably(data).map_err(unusable)?;
    if let Err(error) = private::data_directory(data) {
        tracing::warn!(directory = %data.display(), %error, "cannot make the data directory private to its owner");
    }
    if data.join(STAGING_DIR).exists() {
        let data = data.display();
        return Err(format!(
            "a restore into {data} is running or was interrupted; let it finish, or run it again"
        ));
    }
    let receipt = data.join(super::backup::layout::RECEIPT);
    // Another process on this directory may delete it first.
    fs::remove_file(&receipt)
        .or_else(|error| if receipt.exists() { Err(unusable(error)) } else { Ok(()) })?;
    let file = data.join(FORMAT_FILE);
    match fs::read_to_string(&file) {
        Ok(_) => check(data),
        Err(e) if e.kind() == ErrorKind::NotFound => {
            // Write atomically: several processes may start on the same empty directory at once.
            let temp_path = data.join(format!("{FORMAT_FILE}.{}", std::process::id()));
            file::replace(&file, temp_path, format!("{FORMAT}\n"), Durability::Durable).map_err(unusable)
        }
        Err(e) => Err(unusable(e)),
    }
}

/// Checks that `data` is a data directory that this build can read.
pub(crate) fn check(data: &Path) -> Result<(), String> {
    let file = data.join(FORMAT_FILE);
    let text = fs::read_to_string(&file).map_err(|error| {
        format!("cannot read {} ({error}); is this a seawall data directory?", file.display())
    })?;
    match text.trim().parse::<u32>() {
        Ok(found) if found <= FORMAT => left_out::require_users_of(data)
            .map_err(|error| format!("cannot use the data in {}: {error}", data.display())),
        Ok(found) => Err(format!(
            "the data directory {} has format {found} and this build reads up to {FORMAT}; use a newer seawall",
            data.display()
        )),
        Err(_) => Err(format!("{} must contain a number; is this a seawall data directory?", file.display())),
    }
}

pub(crate) fn random_seed() -> Result<u64, String> {
    seawall_net::random::bytes().map(u64::from_ne_bytes).map_err(|e| e.to_string())
}

/// Configures the storage locations without opening a shard.
pub(super) fn storage(
    data: &Path,
    clock: Arc<dyn Clock>,
    seed: u64,
    failpoints: &Failpoints,
    config: &Config,
    discovery: &seawall_cluster::Settings,
    node: &seawall_net::node::Node,
) -> Result<Storage, String> {
    let new_id = config.up.installation_id().map_err(|error| format!("up.installation: {error}"))?;
    let installation = Installation::open_with(data, new_id, clock.clone()).map_err(|error| chain(&error))?;
    let installation = installation.isolated(node.is_isolated);

    let store = &config.store;
    let options = || seawall_store::Options {
        data: data.to_owned(),
        clock: clock.clone(),
        seed,
        plants: seawall_store::Failpoints { ack_before_commit: failpoints.has("ack-before-commit") },
    };
    let local = Files::new(options()).with_connections_max(store.connections_max);
    let databases = config::databases(store)?;
    let files = if databases.is_empty() {
        local.clone()
    } else {
        let names: Vec<String> = databases.iter().map(ToString::to_string).collect();
        tracing::info!(
            databases = names.join(", "),
            "links, chat, graph and feed store their data in PostgreSQL"
        );
        Files::on_servers(
            options(),
            databases,
            shards::maps_for_node(discovery.clone(), node, clock.clone(), seed),
        )
        .with_connections_max(store.connections_max)
    };
    let storage = Storage { local, store: files.with_installation(installation) };
    storage.reload(store);
    Ok(storage)
}

/// The storage location of each system.
pub(super) struct Storage {
    local: Files,
    /// Checked against the directory's record. The same files as `local`, unless a database is configured.
    pub(super) store: Files,
}

impl Storage {
    /// Applies the keys that may change while the process runs.
    pub(super) fn reload(&self, config: &config::Store) {
        self.store.set_lag_bound(config.lag.bound());
    }

    /// The registry always uses local files: everything else depends on it, so it must not depend on a database.
    pub(super) fn for_system(&self, system: System) -> &Files {
        match system {
            System::Registry | System::Agent | System::Operator => &self.local,
            // It opens no shards, and only reads the record.
            System::Balancer => &self.store,
            System::Sharded(_) => &self.store,
        }
    }
}

/// Returns the discovery settings, reading the token file.
pub(super) fn discovery(config: &Config, data: &Path) -> Result<seawall_cluster::Settings, String> {
    let tokens = config::tokens(&config.discovery.token_file)
        .map_err(|error| format!("discovery.token_file: {error}"))?;
    Ok(seawall_cluster::Settings {
        config: config.discovery.config(),
        token: tokens.into_iter().next(),
        cache_dir: data.join("discovery"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_format_is_rejected_in_one_line() {
        let dir = tempfile::tempdir().unwrap();
        prepare(dir.path()).unwrap();
        prepare(dir.path()).unwrap();
        fs::write(dir.path().join(FORMAT_FILE), "2\n").unwrap();
        let error = prepare(dir.path()).unwrap_err();
        assert!(error.contains("format 2") && error.contains("newer seawall"), "{error}");
        assert!(!error.contains('\n'), "{error}");
    }

    #[test]
    fn uncreatable_directory_error_suggests_a_fix() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = prepare(&file.path().join("below-a-file")).unwrap_err();
        assert!(error.contains("--data DIR"), "{error}");
    }
}
