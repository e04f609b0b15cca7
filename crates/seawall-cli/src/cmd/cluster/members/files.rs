//! Stages the files of a change of members.
//!
//! A new host's directory starts as a copy of a similar host's, its *model*, so it has the operator's later changes and
//! the current secrets. The other hosts' files change only where they name members.

use std::fs;
use std::path::{Path, PathBuf};

use seawall_deploy::authority::Authority;
use seawall_deploy::directory::{self, Staging};
use seawall_deploy::{host, journal, patroni, prometheus, random_hex, regions};

use super::membership::{Membership, Role};
use super::tokens::TokenChanges;
use super::{config, database_files};
use crate::cmd::cluster::metrics_ports;
use crate::config::Config;
use crate::exit::Failure;

/// Holds the directories of removed hosts. They are kept because they may contain the operator's own files.
const RETIRED: &str = ".removed";
/// The secrets that only one region's hosts share.
const REGIONAL_KEYS: [&str; 2] = ["raft.key", "ticket.key"];

pub(super) struct Change<'a> {
    pub(super) dir: &'a Path,
    pub(super) old: Membership,
    pub(super) new: Membership,
    pub(super) tokens: TokenChanges,
    /// The registry may not have formed yet, and would wait for a new host that its `join` lists named.
    pub(super) is_offline: bool,
    staging: Staging,
}

impl<'a> Change<'a> {
    pub(super) fn new(dir: &'a Path, old: Membership, new: Membership) -> Result<Change<'a>, Failure> {
        let staging = Staging::new(dir)?;
        Ok(Change { dir, old, new, tokens: TokenChanges::default(), is_offline: false, staging })
    }

    pub(super) fn arrivals(&self, role: Role) -> Vec<String> {
        self.new.hosts(role).into_iter().filter(|host| !self.old.has(role, host)).collect()
    }

    pub(super) fn departure(&self) -> Option<&str> {
        self.new.manifest.removed.iter().map(String::as_str).find(|host| self.old.contains(host))
    }

    /// The host from whose files those of `host` derive: itself, or else the first in its region, or else the first.
    pub(super) fn model(&self, role: Role, host: &str) -> String {
        let distance = |own: &String| (own != host, self.old.region_name(own) != self.new.region_name(host));
        self.old.hosts(role).into_iter().min_by_key(distance).unwrap_or_default()
    }

    pub(super) fn is_in_new_region(&self, host: &str) -> bool {
        self.old.region_name(&self.model(Role::Seawall, host)) != self.new.region_name(host)
    }

    pub(super) fn current(&self, role: Role, host: &str) -> PathBuf {
        self.dir.join(role.directory(host))
    }

    pub(super) fn staged(&self, role: Role, host: &str) -> Result<PathBuf, Failure> {
        Ok(self.staging.directory(&role.directory(host))?)
    }

    /// Stages a file, unless it has this text already.
    pub(super) fn write(&self, role: Role, host: &str, name: &str, text: &str) -> Result<(), Failure> {
        if fs::read_to_string(self.current(role, host).join(name)).is_ok_and(|current| current == text) {
            return Ok(());
        }
        Ok(directory::write(&self.staged(role, host)?.join(name), text)?)
    }

    /// A configuration with the ports of Seawall's hosts.
    pub(super) fn any_config(&self) -> Result<Config, Failure> {
        config::load(self.dir, &self.old.manifest)
    }

    /// Stages the files that describe the whole cluster.
    pub(super) fn write_shared(&self) -> Result<(), Failure> {
        let Membership { manifest, topology } = &self.new;
        let root = self.staging.path();
        if let Some(topology) = topology {
            manifest.hosts.iter().try_for_each(|host| self.staged(Role::Seawall, host).map(drop))?;
            regions::write_copies(root, topology, manifest)?;
        }
        prometheus::write(root, &manifest.hosts, &metrics_ports(&self.any_config()?), topology.as_ref())?;
        Ok(manifest.write(root)?)
    }

    pub(super) fn write_arrivals(&mut self, authority: &Authority) -> Result<(), Failure> {
        for role in Role::ALL {
            for host in self.arrivals(role) {
                let current = self.current(role, &host);
                if current.exists() {
                    return Err(Failure::Failed(format!("{} exists; move it away first", current.display())));
                }
                self.write_identity(role, &host, authority)?;
            }
        }

        for name in REGIONAL_KEYS {
            let key = random_hex()? + "\n";
            for host in self.arrivals(Role::Seawall).iter().filter(|host| self.is_in_new_region(host)) {
                self.write(Role::Seawall, host, name, &key)?;
            }
        }

        // Only now are all tokens known. A configuration comes last, because it is checked with its files.
        for role in [Role::Seawall, Role::Global] {
            for host in self.arrivals(role) {
                self.write_tokens(role, &host)?;
                self.copy_other_files(role, &host)?;
                config::create(self, role, &host)?;
            }
        }
        Ok(())
    }

    pub(super) fn update_remaining(&self) -> Result<(), Failure> {
        for role in Role::ALL {
            for host in self.new.hosts(role).iter().filter(|host| self.old.has(role, host)) {
                if role == Role::Database {
                    database_files::update(self, host)?;
                } else {
                    self.write_tokens(role, host)?;
                    config::update(self, role, host)?;
                }
            }
        }
        Ok(())
    }

    /// For a change that keeps the members, and so can be staged again after an interruption.
    pub(super) fn commit(self) -> Result<(), Failure> {
        Ok(self.staging.commit()?)
    }

    /// Leaves the files for [`journal::finish`], in this command or its repetition.
    pub(super) fn record(self, report: &str) -> Result<(), Failure> {
        Ok(journal::record(self.staging, report)?)
    }

    /// Stages a new host's certificates and token. A database host has its token in its configuration, and is then complete.
    fn write_identity(&mut self, role: Role, name: &str, authority: &Authority) -> Result<(), Failure> {
        let dir = self.staged(role, name)?;
        let manifest = &self.new.manifest;
        match role {
            Role::Seawall => {
                self.tokens.new.push(host::write_own_token(&dir, name, manifest.regions)?);
                Ok(host::write_certificates(&dir, name, &manifest.domain, authority)?)
            }
            Role::Database => {
                let (secret, token) = patroni::new_token(name, manifest.regions)?;
                self.tokens.new.push(token);
                patroni::write_certificate(self.staging.path(), name, authority)?;
                database_files::create(self, name, &secret)?;
                self.copy_other_files(role, name)
            }
            Role::Global => Ok(host::write_node_certificate(&dir, name, authority)?),
        }
    }

    fn write_tokens(&self, role: Role, name: &str) -> Result<(), Failure> {
        let text = directory::read(&self.current(role, &self.model(role, name)).join(host::TOKENS))?;
        let inherits = role == Role::Seawall && self.is_in_new_region(name);
        self.write(role, name, host::TOKENS, &self.tokens.apply(&text, self.departure(), inherits))
    }

    /// Copies what the model has and the new host still lacks. Leaves out subdirectories, which may hold a host's data.
    fn copy_other_files(&self, role: Role, name: &str) -> Result<(), Failure> {
        let from = self.current(role, &self.model(role, name));
        let to = self.staged(role, name)?;
        for entry in fs::read_dir(&from).map_err(|error| Failure::cannot_read(&from, error))? {
            let entry = entry.map_err(|error| Failure::cannot_read(&from, error))?;
            let file = entry.path();
            let target = to.join(entry.file_name());

            let is_foreign =
                self.is_in_new_region(name) && entry.file_name().to_string_lossy().starts_with("redis.");
            if file.is_file() && !target.exists() && !is_foreign && entry.file_name() != host::CONFIG {
                fs::copy(&file, target).map_err(|error| Failure::cannot_read(&file, error))?;
            }
        }
        Ok(())
    }
}

/// Moves the directories of a removed host out of the way.
pub(super) fn retire(dir: &Path, host: &str) -> Result<(), Failure> {
    let parent = dir.join(RETIRED);
    for name in Role::ALL.map(|role| role.directory(host)).iter().filter(|name| dir.join(name).exists()) {
        directory::create(&parent)?;
        // A name can be added and removed repeatedly.
        let prefix = name.replace('/', "-") + "-";
        let target = tempfile::Builder::new().prefix(&prefix).tempdir_in(&parent);
        let moved = target.and_then(|target| fs::rename(dir.join(name), target.keep()));
        moved.map_err(|error| Failure::cannot_write(&parent, error))?;
    }
    Ok(())
}
