//! The operator's directory: its list of hosts, and changes that a failure leaves unapplied.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use seawall_net::file::{sync_dir, sync_tree};
use seawall_operator::regions::topology::{self, Topology};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::error::Error;
use crate::{journal, names};

pub const ADMIN_TOKEN: &str = "admin.token";
pub const METRICS_TOKEN: &str = "metrics.token";
const MANIFEST: &str = "cluster.toml";
/// Names Seawall, because `cluster init` may be given a directory that holds the user's files.
const STAGING_PREFIX: &str = ".new-seawall-";
/// Also matches the staging directories of earlier releases.
const ANY_STAGING_PREFIX: &str = ".new-";
const STAGING_RANDOM_LEN: usize = 6;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub domain: String,
    /// Not empty.
    pub hosts: Vec<String>,
    /// The database hosts, if Patroni runs the database.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub patroni: Vec<String>,
    /// Whether `regions.toml` divides the hosts into regions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub regions: bool,
    /// The hosts that were removed and not added again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
}

impl Manifest {
    pub fn read(dir: &Path) -> Result<Manifest, Error> {
        let file = dir.join(MANIFEST);
        let invalid = |error: &str| Error::cannot_read(&file, error);
        let text = fs::read_to_string(&file).map_err(|error| {
            invalid(&format!("{error}; pass the directory that `seawall cluster init` wrote as --dir"))
        })?;
        let Manifest { domain, hosts, patroni, regions, removed } =
            toml::from_str(&text).map_err(|error| invalid(error.message()))?;
        let domain = names::domain(&domain).map_err(|error| invalid(&format!("domain: {error}")))?;
        let canonical = |key: &str, hosts: &[String]| {
            let hosts: Result<Vec<_>, _> = hosts.iter().map(|host| names::host(host)).collect();
            hosts.map_err(|error| invalid(&format!("{key}: {error}")))
        };
        let (hosts, patroni) = (canonical("hosts", &hosts)?, canonical("patroni", &patroni)?);
        if hosts.is_empty() {
            Err(invalid("it lists no host"))
        } else {
            Ok(Manifest { domain, hosts, patroni, regions, removed: canonical("removed", &removed)? })
        }
    }

    /// The regions of the cluster in `dir`, if it has any.
    pub fn topology(&self, dir: &Path) -> Result<Option<Topology>, Error> {
        self.regions.then(|| Topology::read(&dir.join(topology::FILE))).transpose().map_err(Error::Config)
    }

    pub fn write(&self, dir: &Path) -> Result<(), Error> {
        let text = toml::to_string(self).map_err(Error::internal)?;
        write(
            &dir.join(MANIFEST),
            format!("# Change it with `seawall cluster add`, `remove` and `replace`.\n{text}"),
        )
    }
}

/// Keeps other `seawall cluster` commands out of `dir` until the result is dropped.
pub fn lock(dir: &Path) -> Result<File, Error> {
    let handle = lock_to_resume(dir)?;
    if dir.join(journal::DIRECTORY).exists() {
        return Err(Error::Failed(format!(
            "a change of hosts in {} is unfinished; repeat that `seawall cluster add`, `add-region`, `remove` or \
             `replace` first",
            dir.display()
        )));
    }
    Ok(handle)
}

/// Like [`lock`], for a caller that calls [`journal::finish`] before it reads `dir`.
pub fn lock_to_resume(dir: &Path) -> Result<File, Error> {
    let handle = File::open(dir).map_err(|error| Error::cannot_read(dir, error))?;
    match handle.try_lock() {
        Err(fs::TryLockError::WouldBlock) => {
            Err(Error::Failed(format!("another `seawall cluster` command is using {}", dir.display())))
        }
        Ok(()) => {
            remove_abandoned(dir);
            Ok(handle)
        }
        // Some network file systems have no locks. A staging directory may then be in use.
        Err(fs::TryLockError::Error(_)) => Ok(handle),
    }
}

/// Deletes the copies of secrets that a killed command has left.
fn remove_abandoned(dir: &Path) {
    let is_cluster = dir.join(MANIFEST).exists();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_own = name.strip_prefix(STAGING_PREFIX).is_some_and(|rest| rest.len() == STAGING_RANDOM_LEN);
        if is_own || (is_cluster && name.starts_with(ANY_STAGING_PREFIX)) {
            // The next command tries again.
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}

/// Files that take their place in a directory only once all of them are written and checked.
pub struct Staging {
    temporary: TempDir,
    target: PathBuf,
}

impl Staging {
    pub fn new(target: &Path) -> Result<Staging, Error> {
        let temporary =
            tempfile::Builder::new().prefix(STAGING_PREFIX).rand_bytes(STAGING_RANDOM_LEN).tempdir_in(target);
        let temporary = temporary.map_err(|error| Error::cannot_write(target, error))?;
        Ok(Staging { temporary, target: target.to_owned() })
    }

    pub fn path(&self) -> &Path {
        self.temporary.path()
    }

    pub(crate) fn target(&self) -> &Path {
        &self.target
    }

    /// Creates a subdirectory.
    pub fn directory(&self, name: &str) -> Result<PathBuf, Error> {
        let dir = self.path().join(name);
        create(&dir).map(|()| dir)
    }

    /// Moves the files into place. Each replaces its predecessor atomically, because a process may be watching it.
    pub fn commit(self) -> Result<(), Error> {
        // Copied files and new subdirectories are not durable yet.
        let merged = sync_tree(self.path()).and_then(|()| merge(self.path(), &self.target));
        merged.map_err(|error| Error::cannot_write(&self.target, error))
    }
}

pub(crate) fn merge(from: &Path, to: &Path) -> std::io::Result<()> {
    let mut entries = fs::read_dir(from)?.collect::<Result<Vec<_>, _>>()?;
    // The lists of hosts go last, so that a command which was interrupted before can be repeated.
    entries
        .sort_by_key(|entry| [topology::FILE, MANIFEST].iter().position(|last| entry.file_name() == *last));
    for entry in entries {
        let target = to.join(entry.file_name());
        if target.is_dir() { merge(&entry.path(), &target)? } else { fs::rename(entry.path(), target)? }
    }
    sync_dir(to)
}

/// Creates a directory that only its owner can enter.
pub fn create(dir: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|error| Error::cannot_write(dir, error))
}

/// Creates a file that only its owner can read.
pub fn write(file: &Path, contents: impl AsRef<[u8]>) -> Result<(), Error> {
    write_with_mode(file, contents.as_ref(), 0o600)
}

/// Creates a file that holds no secret and is copied to where other users read it.
pub fn write_public(file: &Path, contents: impl AsRef<[u8]>) -> Result<(), Error> {
    write_with_mode(file, contents.as_ref(), 0o644)
}

fn write_with_mode(file: &Path, contents: &[u8], mode: u32) -> Result<(), Error> {
    let created = OpenOptions::new().write(true).create_new(true).mode(mode).open(file);
    let written = created.and_then(|mut handle| handle.write_all(contents).and_then(|()| handle.sync_all()));
    written.map_err(|error| Error::cannot_write(file, error))
}

pub fn read(file: &Path) -> Result<String, Error> {
    seawall_input::read_to_string(file).map_err(|error| Error::cannot_read(file, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_staging_directory_of_a_killed_init_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let users = [".new-config", ".new-seawall-settings"].map(|name| dir.path().join(name));
        for own in &users {
            create(own).unwrap();
        }

        let running = lock(dir.path()).unwrap();
        let staging = Staging::new(dir.path()).unwrap();
        write(&staging.path().join(ADMIN_TOKEN), "secret").unwrap();
        assert!(lock(dir.path()).is_err());
        assert!(staging.path().exists());

        running.unlock().unwrap();
        let _lock = lock(dir.path()).unwrap();
        assert!(!staging.path().exists());
        assert!(users.iter().all(|own| own.exists()));
    }
}
