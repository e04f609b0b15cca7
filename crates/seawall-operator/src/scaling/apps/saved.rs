//! What a host remembers of an application over a restart. The file holds secrets, and every function blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use seawall_net::file::{self, Durability, Replacement};
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use crate::scaling::driver::snapshot::Snapshot;
use crate::scaling::record;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Saved {
    /// The host's id. It is random for each application, so that small ones do not all run on the same host.
    pub(super) host: String,
    /// For the time without a registry.
    pub(super) plan: Option<Plan>,
    /// By release.
    pub(super) snapshots: BTreeMap<u32, Snapshot>,
    /// The ids of the processes that have passed a check.
    pub(super) passed: BTreeSet<String>,
}

impl Saved {
    /// Also returns a lock, which keeps the two processes of an upgrade from both starting instances.
    pub(super) fn open(path: &Path) -> io::Result<(Saved, File)> {
        if let Some(directory) = path.parent() {
            file::create_dir_durably(directory)?;
        }
        let lock = File::create(path.with_extension("lock"))?;
        lock.try_lock()
            .map_err(|error| io::Error::other(format!("another operator may be using it: {error}")))?;

        let saved = match fs::read(path) {
            // The parser's error could quote a secret.
            Ok(json) => {
                serde_json::from_slice(&json).map_err(|_| io::Error::other("it is damaged; delete it"))?
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Saved { host: record::new_id().map_err(io::Error::other)?, ..Saved::default() }
            }
            Err(error) => return Err(error),
        };
        Ok((saved, lock))
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let new = Replacement::private(path.with_extension("tmp"))?;
        new.file().write_all(&serde_json::to_vec(self)?)?;
        new.commit(path, Durability::Durable)
    }
}
