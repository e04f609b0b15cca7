//! Backs up uploaded files, each once, beside the snapshots instead of in them.
//!
//! ```text
//! upload, deletion ──copier──► pool ◄──round── file store       pool ──restore──► file store
//!                               ▲        │
//!                             prune ◄─ ledger
//! ```
//!
//! A file never changes, so it needs no checkpoint: the rows of `media_files` say which files a moment has, on SQLite
//! as on PostgreSQL. The *pool* holds the copies of one system's files, for all its hosts. Each process's `copier`
//! adds a file when it is uploaded, and makes sure of it before it is deleted. A *round* compares all rows with the
//! pool, copies what a crash or an outage has left out, and records in this host's *ledger* which files and backups
//! exist. From the ledgers, `prune` knows which deleted files no backup can refer to.
//!
//! The segments of the `history` tier never change either, and have a pool of their own.

mod backups;
mod copier;
mod history;
mod ledger;
mod pool;
mod prune;
mod restore;
mod round;
mod schedule;
mod session;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use seawall_net::host::chain;
use seawall_policy::Clock;
use seawall_store::uploads::{Inventory, Shards};
use serde::Serialize;

use crate::{Config, Error};

pub use copier::Copier;
pub use history::{HistoryBackup, Repair};
pub use prune::{Pruned, prune};
pub use seawall_store::uploads::FileStore;

/// The subdirectory of `backup.url` for the pools, and of a host's backups for its ledgers.
const DIRECTORY: &str = "uploads";

/// The uploaded files of an installation. All methods block.
#[derive(Clone)]
pub struct Uploads {
    config: Config,
    data: PathBuf,
    stores: Vec<FileStore>,
    /// `None` in a build without chat.
    history: Option<seawall_history::Config>,
    shards: Shards,
    clock: Arc<dyn Clock>,
}

/// The result of backing up, restoring or verifying files.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The files in use.
    pub files: usize,
    pub copied: usize,
    /// The files in use that are not where they should be.
    pub missing: usize,
    pub problems: Vec<String>,
}

impl Uploads {
    /// `shards` is `None` if they are those of `data`. Makes no request.
    #[must_use]
    pub fn new(
        config: &Config,
        data: &Path,
        stores: Vec<FileStore>,
        shards: Option<Shards>,
        clock: Arc<dyn Clock>,
    ) -> Uploads {
        let shards = shards.unwrap_or_else(|| Shards::Directory(data.to_owned()));
        Uploads { config: config.clone(), data: data.to_owned(), stores, history: None, shards, clock }
    }

    /// Includes the segments that chat's index names, whether or not `config` turns the tier on.
    #[must_use]
    pub fn with_history(self, config: &seawall_history::Config) -> Uploads {
        Uploads { history: Some(config.clone()), ..self }
    }

    /// The backups of the history tier.
    #[must_use]
    pub fn history(&self) -> HistoryBackup<'_> {
        HistoryBackup { uploads: self }
    }

    /// The systems that can have files.
    pub fn systems(&self) -> impl Iterator<Item = &'static str> {
        self.stores.iter().map(|store| store.system)
    }

    fn store(&self, system: &str) -> Option<&FileStore> {
        self.stores.iter().find(|store| store.system == system)
    }

    /// `None` if the system has never had a file.
    fn inventory(&self, store: &FileStore) -> Result<Option<Inventory>, Error> {
        let inventory = self.shards.inventory(store.system, &self.clock);
        inventory.map_err(|source| Error::FileTable { system: store.system, source: Box::new(source) })
    }
}

impl Report {
    fn of(inventory: &Inventory) -> Report {
        Report { files: inventory.files.iter().filter(|file| file.is_in_use).count(), ..Report::default() }
    }

    /// Records one failure per file as one problem: "3 of chat's 10 uploaded files STATE", and the first cause.
    fn add_missing(&mut self, store: &FileStore, state: &str, failures: &[Error]) {
        let Some(first) = failures.first() else { return };
        self.missing += failures.len();
        self.problems.push(format!(
            "{} of {}'s {} uploaded files {state}: {}",
            failures.len(),
            store.system,
            self.files,
            chain(first)
        ));
    }
}

#[cfg(test)]
mod tests;
