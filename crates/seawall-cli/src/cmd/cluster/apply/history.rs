//! What has been applied from this copy of the operator's directory.

use std::collections::BTreeSet;
use std::path::Path;

use seawall_deploy::directory::{self, Staging};
use serde::{Deserialize, Serialize};

use super::survey::NO_REVISION;
use crate::exit::Failure;

const FILE: &str = "applied.toml";
/// Of each list. A host that has missed more runs than this counts as changed from another copy.
const ENTRIES_MAX: usize = 1000;

#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    /// The hosts that were installed, until their removal has been applied.
    pub(super) hosts: BTreeSet<String>,
    /// The names of the runs, oldest first.
    pub(super) revisions: Vec<String>,
    /// The digests of the binaries, oldest first.
    pub(super) binaries: Vec<String>,
}

impl History {
    pub(super) fn read(dir: &Path) -> Result<History, Failure> {
        let file = dir.join(FILE);
        if !file.exists() {
            return Ok(History::default());
        }
        toml::from_str(&directory::read(&file)?).map_err(|error| Failure::cannot_read(&file, error.message()))
    }

    /// False if a host with this revision was last changed from another copy.
    pub(super) fn knows(&self, revision: &str) -> bool {
        revision == NO_REVISION || self.revisions.iter().any(|known| known == revision)
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), Failure> {
        let text = toml::to_string_pretty(self).map_err(Failure::internal)?;
        let staging = Staging::new(dir)?;
        directory::write(
            &staging.path().join(FILE),
            format!("# Written by `seawall cluster apply`.\n{text}"),
        )?;
        Ok(staging.commit()?)
    }
}

/// Makes `entry` the newest of `list`.
pub(super) fn append(list: &mut Vec<String>, entry: &str) {
    list.retain(|other| other != entry);
    list.push(entry.to_owned());
    list.drain(..list.len().saturating_sub(ENTRIES_MAX));
}
