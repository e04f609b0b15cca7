//! What a build does about the systems whose Cargo features are off.
//!
//! It accepts their configuration sections, so that all hosts can share a file. It refuses their data, of which it
//! would back up, restore or move only a part.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use seawall_backup::finish::shard_files;
use seawall_cluster::Deps;
use seawall_cluster::descriptor::{Definition, Port, ShardedSystem};
use seawall_net::host::{Fault, Starting};
use seawall_net::listener_config::ListenerConfig;
use seawall_store::installation::Record;
use serde::{Deserialize, Serialize};
use toml::Table;

use crate::config::{Config, paths};
use crate::exit::Failure;
use crate::up::System;

/// The commands that need the operator's code.
const OPERATOR_COMMANDS: &[&str] = &[
    "run", "apps", "deploy", "rollback", "logs", "status", "doctor", "alerts", "cluster", "region", "scale",
    "plan", "store",
];
const DRILL_COMMANDS: &[&str] = &["drill", "load"];

#[derive(Debug, thiserror::Error)]
#[error("this build leaves out {0}; use one with the Cargo feature `{0}`, which is on by default")]
pub(crate) struct NotBuilt(&'static str);

impl From<NotBuilt> for Failure {
    fn from(error: NotBuilt) -> Failure {
        Failure::Usage(error.to_string())
    }
}

pub(crate) fn require(systems: &[System]) -> Result<(), NotBuilt> {
    match systems.iter().find(|system| !system.is_built()) {
        Some(system) => Err(NotBuilt(system.name())),
        None => Ok(()),
    }
}

/// Requires the feature that has the top-level command `name`.
pub(crate) fn require_command(name: &str) -> Result<(), NotBuilt> {
    if DRILL_COMMANDS.contains(&name) && !cfg!(feature = "drills") {
        return Err(NotBuilt("drills"));
    }
    if OPERATOR_COMMANDS.contains(&name) {
        return require(&[System::Operator]);
    }
    require(System::ALL.into_iter().find(|system| system.name() == name).as_slice())
}

/// For work on a whole database or cluster, which may hold any system's data.
pub(crate) fn require_all() -> Result<(), NotBuilt> {
    let mut systems = System::ALL.to_vec();
    systems.retain(|system| system.descriptor().stores_data);
    require(&systems)
}

/// Requires the systems that have run on the directory `data`.
pub(crate) fn require_users_of(data: &Path) -> Result<(), NotBuilt> {
    let mut systems = System::ALL.to_vec();
    systems.retain(|system| !system.is_built() && has_set(data, system.name()));
    require(&systems)
}

/// Requires the systems whose uploads or history any host can reach: a shared store has them, and PostgreSQL lists them.
pub(crate) fn require_uploaders(config: &Config) -> Result<(), NotBuilt> {
    if config.store.url.is_empty() { Ok(()) } else { require(&config.origin.with_shared_data) }
}

/// The files that their sections of `config` name. A restored configuration needs them to run on a full build.
pub(crate) fn files(config: &Table) -> Vec<PathBuf> {
    let mut sections = Table::new();
    for system in System::ALL {
        if !system.is_built()
            && let Some(section) = config.get(system.name())
        {
            sections.insert(system.name().to_owned(), section.clone());
        }
    }
    paths::files(sections)
}

/// A directory of version 0.2 has no record, and a set in PostgreSQL has no files.
fn has_set(data: &Path, set: &str) -> bool {
    Record::read(data).ok().flatten().is_some_and(|record| record.sets.contains_key(set))
        || shard_files(data, set).is_ok_and(|files| !files.is_empty())
}

/// The section of such a system. Only its address is read, at which the operator and `seawall status` look for it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[allow(dead_code, reason = "the default build leaves nothing out")]
pub(crate) struct LeftOut<const PORT: u16> {
    listen: Option<SocketAddr>,
}

impl<const PORT: u16> ShardedSystem for LeftOut<PORT> {
    fn definition() -> Definition {
        Definition::default()
    }

    fn start(self, _: Deps<Self>) -> Starting {
        Box::pin(async { Err(Fault::new("this build leaves the system out")) })
    }

    fn for_copy(&self) -> Self {
        Self::default()
    }

    fn check(&self) -> Vec<String> {
        Vec::new()
    }

    fn listener(&self) -> ListenerConfig {
        let default = ListenerConfig::loopback(PORT);
        ListenerConfig { listen: self.listen.unwrap_or(default.listen), ..default }
    }

    fn ports(&self) -> Vec<Port> {
        Vec::new()
    }

    fn addresses_mut(&mut self) -> Vec<&mut SocketAddr> {
        Vec::new()
    }

    fn shards(&self) -> u32 {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_keeps_only_the_address() {
        let section: LeftOut<1> = toml::from_str("shed = 'mine'\nredis.url = 'redis://:secret@a'").unwrap();
        assert_eq!(section.listener().listen.port(), 1);
        assert!(toml::Table::try_from(section).unwrap().is_empty());

        let section: LeftOut<1> = toml::from_str("listen = '127.0.0.1:2'").unwrap();
        assert_eq!(section.listener().listen.port(), 2);
    }

    #[test]
    fn shards_are_found_without_a_record() {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("chat-0.db"), "").unwrap();
        assert!(has_set(data.path(), "chat"));
        assert!(!has_set(data.path(), "feed"));
    }
}
