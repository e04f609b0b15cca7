//! Tells an installation that is only stopped from one that is gone, by its data directories.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use super::state;

/// A data directory, and where it was last used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataDir {
    id: String,
    machine: String,
    path: String,
}

/// What this machine can tell about the data directories of another copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Presence {
    /// One is at this path, and may be started again.
    Present(String),
    /// Deleted, moved away or replaced.
    Gone,
    /// On other machines, or unreadable.
    Unknown,
}

impl DataDir {
    /// Identifies the directory `data` of this machine.
    pub fn of(data: &Path) -> io::Result<DataDir> {
        fs::create_dir_all(data.join(state::DIRECTORY))?;
        let path = data.canonicalize()?.display().to_string();
        Ok(DataDir { id: id_of(data)?, machine: machine(), path })
    }

    /// Stays the same across renames, reboots and containers, and differs in a copy of the files.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    fn presence(&self) -> Presence {
        match id_of(Path::new(&self.path)) {
            Ok(id) if id == self.id => Presence::Present(self.path.clone()),
            Err(error) if error.kind() != ErrorKind::NotFound => Presence::Unknown,
            _ if self.machine == machine() => Presence::Gone,
            _ => Presence::Unknown,
        }
    }

    #[cfg(test)]
    pub(super) fn on_another_machine(&self) -> DataDir {
        DataDir { id: self.id.clone(), machine: "other".to_owned(), path: format!("{}/absent", self.path) }
    }
}

impl Presence {
    /// A cluster is restored host by host, and each sees only that its own directory is gone.
    pub(super) fn of(directories: &[DataDir]) -> Presence {
        let rank = |presence: &Presence| match presence {
            Presence::Present(_) => 0,
            Presence::Gone => 1,
            Presence::Unknown => 2,
        };
        directories.iter().map(DataDir::presence).min_by_key(rank).unwrap_or(Presence::Gone)
    }
}

/// Of a subdirectory, because a restore may fill the same directory again.
fn id_of(data: &Path) -> io::Result<String> {
    let metadata = data.join(state::DIRECTORY).metadata()?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok(format!("{}-{}", metadata.ino(), created.unwrap_or_default().as_nanos()))
}

/// Containers of one image share the machine id, and a rehearsal's hosts may have the original's names.
fn machine() -> String {
    let files = ["/proc/sys/kernel/hostname", "/etc/machine-id"];
    format!("{:016x}", crate::hk(&files.map(|file| fs::read(file).unwrap_or_default()).concat()))
}
