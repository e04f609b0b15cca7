//! The repository's files in memory, so that each rule is a pure function that can be tested with a few
//! strings.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use crate::run::Failure;

/// Directories skipped at any depth.
const IGNORED_DIRS: &[&str] = &[".git", "target", "seawall-data"];

/// Maps `/`-separated paths, relative to the repository root, to file contents.
#[derive(Debug, Default)]
pub(crate) struct Tree(BTreeMap<String, String>);

/// A rule violation and its location.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    path: String,
    /// One-based; 0 means the whole file.
    line: usize,
    message: String,
}

impl Problem {
    pub(crate) fn at(path: &str, line: usize, message: impl Into<String>) -> Problem {
        Problem { path: path.to_owned(), line, message: message.into() }
    }

    pub(crate) fn in_file(path: &str, message: impl Into<String>) -> Problem {
        Problem::at(path, 0, message)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path, self.message),
            line => write!(f, "{}:{line}: {}", self.path, self.message),
        }
    }
}

impl Tree {
    /// Reads the current directory. Does not use git, so that it also works in a source archive.
    pub(crate) fn read() -> Result<Tree, Failure> {
        let mut tree = Tree::default();
        tree.walk(Path::new("."), "").map_err(|e| Failure::new(format!("cannot read the tree: {e}")))?;
        Ok(tree)
    }

    fn walk(&mut self, dir: &Path, prefix: &str) -> std::io::Result<()> {
        for entry in dir.read_dir()? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = format!("{prefix}{name}");
            let kind = entry.file_type()?;
            if kind.is_dir() && !IGNORED_DIRS.contains(&name.as_str()) {
                self.walk(&entry.path(), &format!("{path}/"))?;
            } else if kind.is_file() && name != ".git" {
                // Binary files are recorded with empty content.
                let text = String::from_utf8(std::fs::read(entry.path())?).unwrap_or_default();
                self.0.insert(path, text);
            }
        }
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn from_files(files: &[(&str, &str)]) -> Tree {
        Tree(files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether `path` is a file or a non-empty directory.
    pub(crate) fn has(&self, path: &str) -> bool {
        let dir = format!("{}/", path.trim_end_matches('/'));
        path.is_empty()
            || self.0.contains_key(path)
            || self.0.range(dir.clone()..).next().is_some_and(|(first, _)| first.starts_with(&dir))
    }

    /// The file's content, or an empty string if it does not exist.
    pub(crate) fn text(&self, path: &str) -> &str {
        self.0.get(path).map_or("", String::as_str)
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(path, text)| (path.as_str(), text.as_str()))
    }

    pub(crate) fn with_suffix<'a>(&'a self, suffix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.files().filter(move |(path, _)| path.ends_with(suffix))
    }

    /// Directory name and manifest of each crate.
    pub(crate) fn manifests(&self) -> impl Iterator<Item = (&str, &str)> {
        self.files().filter_map(|(path, text)| {
            let name = path.strip_prefix("crates/")?.strip_suffix("/Cargo.toml")?;
            (!name.contains('/')).then_some((name, text))
        })
    }
}

/// The directory name of the crate that contains `path`.
pub(crate) fn crate_of(path: &str) -> Option<&str> {
    path.strip_prefix("crates/")?.split('/').next()
}

/// A problem for each line of `text` that `check` has a message for.
pub(crate) fn check_lines(path: &str, text: &str, check: impl Fn(&str) -> Option<String>) -> Vec<Problem> {
    text.lines().enumerate().filter_map(|(i, line)| Some(Problem::at(path, i + 1, check(line)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_exists_if_it_contains_a_file() {
        let tree = Tree::from_files(&[("docs/why.md", ""), ("docs-old.md", "")]);
        assert!(tree.has("docs") && tree.has("docs/") && tree.has("docs/why.md"));
        assert!(!tree.has("doc") && !tree.has("docs/how.md"));
    }

    #[test]
    fn nested_manifests_are_not_crates() {
        let tree = Tree::from_files(&[
            ("crates/a/Cargo.toml", "A"),
            ("crates/a/fuzz/Cargo.toml", "F"),
            ("Cargo.toml", "T"),
        ]);
        assert_eq!(tree.manifests().collect::<Vec<_>>(), [("a", "A")]);
    }

    #[test]
    fn problems_use_compiler_location_format() {
        assert_eq!(Problem::at("a.rs", 3, "why").to_string(), "a.rs:3: why");
        assert_eq!(Problem::in_file("a.rs", "why").to_string(), "a.rs: why");
    }
}
