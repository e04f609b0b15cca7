//! Finds the files of a data directory that belong in a backup: all except those listed here.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use seawall_store::archive::descriptors::{self, FileId};
use seawall_store::uploads;

use super::CaptureError;

/// Symbolic links are followed, because a part of the directory may be on another disk. This ends a loop of them.
const DEPTH_MAX: usize = 16;
/// Warnings per capture.
const REPORTED_MAX: usize = 100;

/// Files by their path, relative and separated by `/`.
pub(super) type Listing = BTreeMap<String, Stamp>;

/// Changes whenever a file does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) id: FileId,
    /// Tells apart files that had the same inode, where the file system records it.
    created: Option<SystemTime>,
    pub(super) len: u64,
    changed: (i64, i64),
}

impl Stamp {
    fn new(metadata: &Metadata) -> Stamp {
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        Stamp {
            id: descriptors::id(metadata),
            created: metadata.created().ok(),
            len: metadata.len(),
            changed,
        }
    }

    pub(super) fn is_same_file(&self, other: &Stamp) -> bool {
        (self.id, self.created) == (other.id, other.created)
    }
}

/// Whether SQLite may have the file open.
pub(super) fn is_database(path: &str) -> bool {
    path.ends_with(".db")
}

/// Whether a file is only ever appended to: segments of the registry's log, and the balancer's audit log.
pub(super) fn is_append_only(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.ends_with(".log") || (name.starts_with("audit.") && name.ends_with(".jsonl"))
}

/// Whether a file marks its directory as a file store, which `files.url` can put anywhere.
fn is_marker(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    name.strip_prefix(uploads::MARKER_PREFIX).is_some_and(is_id)
}

/// Whether a file or directory is left out.
fn is_excluded(path: &str) -> bool {
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    // Locks, temporary files, and what is read through a database's main file.
    let suffixes = [".lock", "-lock", ".tmp", ".db-wal", ".db-shm", ".db-journal"];
    if name == "lock" || suffixes.iter().any(|suffix| name.ends_with(suffix)) {
        return true;
    }
    match parent {
        "" => {
            let is_temporary_format =
                name.strip_prefix("format.").is_some_and(|pid| pid.parse::<u32>().is_ok());
            // Uploaded files have a backup of their own. Under systemd, this directory is the applications' home.
            let directories = [uploads::DIRECTORY, "forgotten", "witness", "lost+found", ".npm", ".cache"];
            name.starts_with("seawall.pid") || is_temporary_format || directories.contains(&name)
        }
        // This host's processes, with their logs and variables.
        "operator" if name == "processes" => true,
        "registry" => name.ends_with(".new"),
        // The search index is rebuilt from the shards. A journal serves the sessions of one process.
        "chat" => name == "search" || name.starts_with("gateway-"),
        // Addresses of live processes, and a copy of the shared tokens, which would lack later revocations. The shard
        // maps next to them are kept: a process that starts before the registry needs them.
        "discovery" => name.starts_with("discovery-") || name == "shared.tokens",
        // The original's alerts and metrics, which are rewritten as a whole every few minutes.
        "operator" => {
            matches!(name, "alerts.json" | "alerts.new" | "silences.json" | "silences.new" | "series")
        }
        "backup" => name != "installation",
        _ => false,
    }
}

/// Lists a data directory again and again.
#[derive(Default)]
pub(super) struct Lister {
    /// Their prefixes. Each is read only once.
    file_stores: HashSet<String>,
    /// The paths that were left out with a warning.
    reported: HashSet<PathBuf>,
}

impl Lister {
    pub(super) fn list(&mut self, data: &Path) -> Result<Listing, CaptureError> {
        let mut listing = Listing::new();
        let mut pending = vec![String::new()];
        while let Some(prefix) = pending.pop() {
            if self.file_stores.contains(&prefix) {
                continue;
            }
            let dir = data.join(&prefix);
            let names = match self.names(&dir) {
                Err(error) if error.kind() == ErrorKind::NotFound && !prefix.is_empty() => continue,
                names => names.map_err(CaptureError::read(&dir))?,
            };
            if !prefix.is_empty() && names.iter().any(|name| is_marker(name)) {
                self.file_stores.insert(prefix);
                continue;
            }

            for path in names.iter().map(|name| format!("{prefix}{name}")).filter(|path| !is_excluded(path)) {
                let Some(metadata) = self.metadata(&data.join(&path))? else { continue };
                if metadata.is_file() {
                    listing.insert(path, Stamp::new(&metadata));
                } else if metadata.is_dir() {
                    if path.split('/').count() > DEPTH_MAX {
                        let error =
                            io::Error::other("it is nested too deeply; look for a loop of symbolic links");
                        return Err(CaptureError::read(&data.join(path))(error));
                    }
                    pending.push(path + "/");
                }
            }
        }
        Ok(listing)
    }

    fn names(&mut self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            match entry?.file_name().into_string() {
                Ok(name) => names.push(name),
                Err(name) => self.report(&dir.join(name), "its name is not UTF-8"),
            }
        }
        Ok(names)
    }

    /// `None` if there is nothing to read.
    fn metadata(&mut self, path: &Path) -> Result<Option<Metadata>, CaptureError> {
        match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if path.is_symlink() {
                    self.report(path, "it links to something that does not exist; is a disk not mounted?");
                }
                Ok(None)
            }
            metadata => metadata.map(Some).map_err(CaptureError::read(path)),
        }
    }

    fn report(&mut self, path: &Path, reason: &str) {
        if self.reported.len() < REPORTED_MAX && self.reported.insert(path.to_owned()) {
            tracing::warn!(?path, reason, "file left out of the backup");
        }
    }
}

/// A path that was created, removed or replaced between two listings.
pub(super) fn first_difference<'a>(before: &'a Listing, after: &'a Listing) -> Option<&'a String> {
    let is_kept =
        |path: &String| before.get(path).zip(after.get(path)).is_some_and(|(a, b)| a.is_same_file(b));
    before.keys().chain(after.keys()).find(|path| !is_kept(path))
}
