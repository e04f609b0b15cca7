//! Copies an application's directory, so that what it writes there, such as a SQLite file, is not production's.
//!
//! No symbolic link leads out of the copy, because releases often link to a shared database or `.env`. The exception is
//! a link to a compiled program: a virtual environment's `python` finds its libraries by its real path.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::scenario::DrillError;

/// Limits on all copies together. More is probably a home directory, or users' uploads.
const BYTES_MAX: u64 = 4 << 30;
const ENTRIES_MAX: usize = 500_000;

/// What is not copied as it is.
pub(super) struct Rules<'a> {
    /// Takes the place of `replaced`, and of every file with a name such as `.env`.
    pub(super) env_file: &'a Path,
    pub(super) replaced: &'a [PathBuf],
    pub(super) left_out: &'a [PathBuf],
    pub(super) check_interrupt: &'a dyn Fn() -> Result<(), DrillError>,
}

pub(super) struct Copier<'a> {
    rules: Rules<'a>,
    /// The canonical path of each tree so far, and that of its copy.
    trees: Vec<(PathBuf, PathBuf)>,
    bytes: u64,
    entries: usize,
}

impl<'a> Copier<'a> {
    pub(super) fn new(rules: Rules<'a>) -> Copier<'a> {
        Copier { rules, trees: Vec::new(), bytes: 0, entries: 0 }
    }

    /// Copies what `path` leads to. If that has a copy already, `to` becomes a link to it.
    pub(super) fn copy(&mut self, path: &Path, to: &Path) -> Result<(), DrillError> {
        if let Some(copy) = self.copy_of(path) {
            return symlink(copy, to).map_err(cannot_copy(path));
        }

        let from = fs::canonicalize(path).map_err(cannot_copy(path))?;
        if is_program(&from) {
            return symlink(from, to).map_err(cannot_copy(path));
        }
        self.trees.push((from.clone(), to.to_owned()));
        self.copy_entry(&from, to)
    }

    /// Where the copy of an existing file is.
    pub(super) fn copy_of(&self, path: &Path) -> Option<PathBuf> {
        let path = fs::canonicalize(path).ok()?;
        let (from, to) = self.trees.iter().find(|(from, _)| path.starts_with(from))?;
        // `join` would add a slash after a tree that is a single file.
        Some(to.iter().chain(path.strip_prefix(from).ok()?).collect())
    }

    fn copy_entry(&mut self, from: &Path, to: &Path) -> Result<(), DrillError> {
        (self.rules.check_interrupt)()?;
        // A dangling link is left out too: a write through it would create its target.
        let is_gone = matches!(from.try_exists(), Ok(false));
        if is_gone || from.ends_with(".git") || self.rules.left_out.iter().any(|path| path == from) {
            return Ok(());
        }
        if self.is_environment(from) {
            // `fs::copy` refuses /dev/null.
            let variables = fs::read(self.rules.env_file).map_err(cannot_copy(self.rules.env_file))?;
            return fs::write(to, variables).map_err(cannot_copy(from));
        }

        let metadata = fs::symlink_metadata(from).map_err(cannot_copy(from))?;
        self.bytes += metadata.len();
        self.entries += 1;
        if self.bytes > BYTES_MAX || self.entries > ENTRIES_MAX {
            let limits = format!("the copy would exceed {} GiB or {ENTRIES_MAX} files", BYTES_MAX >> 30);
            return Err(cannot_copy(from)(io::Error::other(limits)));
        }

        if metadata.is_symlink() {
            self.copy(from, to)?;
        } else if metadata.is_file() {
            fs::copy(from, to).map_err(cannot_copy(from))?;
        } else if metadata.is_dir() {
            fs::create_dir_all(to).map_err(cannot_copy(from))?;
            for entry in fs::read_dir(from).map_err(cannot_copy(from))? {
                let entry = entry.map_err(cannot_copy(from))?;
                self.copy_entry(&entry.path(), &to.join(entry.file_name()))?;
            }
        }
        Ok(())
    }

    fn is_environment(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_named = name.starts_with(".env") || name.ends_with(".env");
        (is_named || self.rules.replaced.iter().any(|replaced| replaced == path)) && !path.is_dir()
    }
}

fn is_program(path: &Path) -> bool {
    let mut magic = [0; 4];
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
        && magic == *b"\x7fELF"
}

fn cannot_copy(path: &Path) -> impl FnOnce(io::Error) -> DrillError {
    move |error| {
        let fix = "drill a clean checkout with --set app.NAME.dir=DIR";
        let source = io::Error::other(format!("{}: {error}; {fix}", path.display()));
        DrillError::Setup { operation: "copy the application", source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_has_no_production_environment_and_no_link_to_production_data() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        for dir in ["app/data", "shared"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        for file in ["app/.env.local", "app/secrets", "app/shop.db", "shared/vars", "shared/a.db", "b.db"] {
            fs::write(root.join(file), "production").unwrap();
        }
        fs::write(root.join("drill"), "drill").unwrap();
        fs::write(root.join("python"), b"\x7fELF").unwrap();
        for (link, target) in [
            ("app/.env", "shared/vars"),
            ("app/storage", "shared"),
            ("shared/cycle", "app"),
            ("app/first", "b.db"),
            ("app/second", "b.db"),
            ("app/dangling", "new.db"),
            ("app/python", "python"),
        ] {
            symlink(root.join(target), root.join(link)).unwrap();
        }

        let copy = root.join("copy");
        let rules = Rules {
            env_file: &root.join("drill"),
            replaced: &[root.join("app/secrets")],
            left_out: &[root.join("app/data")],
            check_interrupt: &|| Ok(()),
        };
        Copier::new(rules).copy(&root.join("app"), &copy).unwrap();

        for file in [".env", ".env.local", "secrets"] {
            assert_eq!(fs::read_to_string(copy.join(file)).unwrap(), "drill", "{file}");
        }
        for file in ["shop.db", "storage/a.db", "storage/cycle/shop.db", "first", "second"] {
            assert!(copy.join(file).canonicalize().unwrap().starts_with(&copy), "{file}");
        }
        assert!(!copy.join("data").exists() && !copy.join("dangling").is_symlink());
        assert_eq!(copy.join("python").read_link().unwrap(), root.join("python"));
    }
}
