//! Where programs and downloads are.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::{Source, catalog};

/// Debian's directories for servers, nginx modules, Python libraries and data.
const SYSTEM_DIRS: &[&str] =
    &["/usr/sbin", "/sbin", "/usr/lib/nginx/modules", "/usr/lib/python3/dist-packages", "/usr/share"];

/// The directory for downloads: `SEAWALL_CACHE`, or `seawall` in the user's cache directory. It outlives the clone.
#[must_use]
pub fn cache_dir() -> PathBuf {
    let variable = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let user_cache =
        variable("XDG_CACHE_HOME").unwrap_or_else(|| env::home_dir().unwrap_or_default().join(".cache"));
    variable("SEAWALL_CACHE").unwrap_or_else(|| user_cache.join("seawall"))
}

/// Finds a program or a data file. The machine's own copy takes precedence over the cache's.
#[must_use]
pub fn find(file: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    postgres_bin_dirs()
        .into_iter()
        .chain(env::split_paths(&path))
        .chain(SYSTEM_DIRS.iter().map(PathBuf::from))
        .chain(conda_bin_dirs())
        .map(|dir| dir.join(file))
        .find(|path| path.is_file())
}

/// The directories of the programs in the cache.
pub fn conda_bin_dirs() -> impl Iterator<Item = PathBuf> {
    catalog::ALL
        .iter()
        .filter(|need| matches!(need.source, Source::Files { conda: [_, ..], .. }) && need.marker().exists())
        .map(|need| need.dir().join("bin"))
}

/// Debian's directories of PostgreSQL's programs, newest version first.
fn postgres_bin_dirs() -> Vec<PathBuf> {
    let versions = Path::new("/usr/lib/postgresql").read_dir().into_iter().flatten().flatten();
    let mut dirs: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    dirs.sort();
    dirs.reverse();
    dirs
}

/// Such as `Python-3.11.2`. A package with native code works only with the version that installed it.
pub(crate) fn python_version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let output = find("python3").and_then(|python| Command::new(python).arg("--version").output().ok());
        file_name(String::from_utf8_lossy(&output.map(|output| output.stdout).unwrap_or_default()).trim())
    });
    &VERSION
}

/// Replaces the characters that are special in a path, in a list of paths or to `env`.
pub(crate) fn file_name(text: &str) -> String {
    text.replace("==", "=").replace(['=', '@', '/', ':', ' '], "-")
}
