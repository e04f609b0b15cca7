//! Caches each service's last instance list in a file, so that a process can start while the registry is
//! down.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_net::file::{self, Durability};
use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

use super::Instance;

/// Changes whenever an older build could misread the file.
const FORMAT: u32 = 1;
/// Largest file read; 100,000 instances take about 20 MB.
const BYTES_MAX: u64 = 64 * 1024 * 1024;

/// An instance list and the time at which the registry last confirmed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CachedInstances {
    format: u32,
    pub(super) since: i64,
    pub(super) instances: Vec<Instance>,
}

impl CachedInstances {
    pub(super) fn new(since: Wall, instances: Vec<Instance>) -> CachedInstances {
        CachedInstances { format: FORMAT, since: since.0, instances }
    }
}

fn path(dir: &Path, service: &str) -> PathBuf {
    dir.join(format!("discovery-{}.json", utf8_percent_encode(service, NON_ALPHANUMERIC)))
}

/// Loads the cached list, if there is one that this build can read.
pub(super) fn load(dir: &Path, service: &str) -> Option<CachedInstances> {
    let path = path(dir, service);
    let size = fs::metadata(&path).ok()?.len();
    if size > BYTES_MAX {
        tracing::warn!(path = %path.display(), size, "ignoring discovery cache: file too large");
        return None;
    }
    let cached =
        fs::read(&path).and_then(|b| serde_json::from_slice::<CachedInstances>(&b).map_err(io::Error::other));
    match cached {
        Ok(cached) if cached.format == FORMAT => Some(cached),
        Ok(cached) => {
            tracing::warn!(path = %path.display(), format = cached.format, "ignoring discovery cache: written by a newer build");
            None
        }
        Err(e) => {
            tracing::warn!(path = %path.display(), error = %e, "ignoring unreadable discovery cache");
            None
        }
    }
}

pub(super) fn save(dir: &Path, service: &str, cached: &CachedInstances) -> io::Result<()> {
    write_json_atomically(dir, &path(dir, service), cached)
}

/// Writes `content` as JSON and replaces the file atomically: a crash leaves either the old or the new file.
pub(crate) fn write_json_atomically(dir: &Path, path: &Path, content: &impl Serialize) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let text = serde_json::to_vec(content)?;
    // The name must be unique: processes may share the directory, and systems in one process may watch the
    // same service.
    file::replace(path, file::unique_temporary(path)?, text, Durability::OldOrNew)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_list_loads_back() {
        let dir = tempfile::tempdir().unwrap();
        let cached = CachedInstances::new(Wall(7), Vec::new());
        save(dir.path(), "a/../b", &cached).unwrap();
        assert_eq!(load(dir.path(), "a/../b"), Some(cached));
        assert_eq!(load(dir.path(), "other"), None);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "the name stays inside the directory");
    }

    #[test]
    fn concurrent_saves_of_one_service_do_not_collide() {
        let dir = tempfile::tempdir().unwrap();
        let save_repeatedly = |since| {
            (0..50).for_each(|_| save(dir.path(), "web", &CachedInstances::new(since, Vec::new())).unwrap())
        };
        std::thread::scope(|s| {
            s.spawn(|| save_repeatedly(Wall(1)));
            s.spawn(|| save_repeatedly(Wall(2)));
        });
        assert!(load(dir.path(), "web").is_some());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
    }

    #[test]
    fn ignores_newer_format_and_truncated_file() {
        let dir = tempfile::tempdir().unwrap();
        for text in [r#"{"format":2,"since":0,"instances":[]}"#, r#"{"format":1,"#] {
            fs::write(path(dir.path(), "web"), text).unwrap();
            assert_eq!(load(dir.path(), "web"), None);
        }
    }
}
