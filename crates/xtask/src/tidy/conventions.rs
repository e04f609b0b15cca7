//! Repository conventions: standard file layout, file length, no leftover markers, and no machine-specific
//! paths or mirrors.

use super::bans::{has_word, numbered};
use super::source::code_and_comments;
use super::systems::{self, System};
use super::tree::{Problem, Tree, check_lines};
use crate::test;

/// Every system has the same files, so that knowing one system helps to navigate the others.
const SYSTEM_FILES: &[&str] = &["lib", "config", "api", "stack", "service", "metrics", "descriptor"];

/// A longer file can usually be split by role or phase.
const LINES_MAX: usize = 800;

/// The only lines allowed in `.ci/run` besides comments.
const CI_LINES: &[&str] = &["set -euo pipefail", "cd \"$(dirname \"$0\")/..\"", "cargo xtask ci"];

/// The only allowed source of crates. A mirror in the lock file would work on one machine only.
const CRATES_IO: &str = "registry+https://github.com/rust-lang/crates.io-index";

pub(crate) fn system_files(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for System { krate, stores_data } in systems::all(tree) {
        let storage = stores_data.then_some(&"storage");
        for file in SYSTEM_FILES.iter().chain(storage) {
            let path = format!("crates/{krate}/src/{file}.rs");
            if !tree.has(&path) && !tree.has(&format!("crates/{krate}/src/{file}/mod.rs")) {
                problems.push(Problem::in_file(&path, "missing: every system must have this file"));
            }
        }
    }
    problems
}

pub(crate) fn long_files(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (path, text) in tree.with_suffix(".rs") {
        let lines = text.lines().count();
        if lines > LINES_MAX {
            let message = format!("{lines} lines is too long: split the file by role or phase");
            problems.push(Problem::in_file(path, message));
        }
    }
    problems
}

/// Deferred work belongs in the issue tracker, not in the code.
pub(crate) fn unfinished(tree: &Tree) -> Vec<Problem> {
    const NOTES: &[&str] = &["TODO", "FIXME", "XXX"];
    const MACROS: &[&str] = &["todo!(", "unimplemented!("];
    let mut problems = Vec::new();
    for (path, text) in tree.files() {
        let text = match path.rsplit('.').next() {
            Some("rs") => code_and_comments(text),
            Some("toml" | "sh" | "sql") => text.to_owned(),
            _ => continue,
        };
        problems.extend(check_lines(path, &text, |line| {
            let note = NOTES.iter().find(|note| has_word(line, note));
            let word = note.or_else(|| MACROS.iter().find(|name| line.contains(*name)))?;
            Some(format!("`{word}`: finish the work or remove the marker"))
        }));
    }
    problems
}

/// Reports machine-specific absolute paths.
pub(crate) fn machine_paths(tree: &Tree) -> Vec<Problem> {
    let roots = ["work", "root", "home"].map(|root| format!("/{root}/"));
    let check = |line: &str| {
        let root = roots.iter().find(|root| begins_path(line, root))?;
        Some(format!("`{root}`: machine-specific path"))
    };
    tree.files().flat_map(|(path, text)| check_lines(path, text, check)).collect()
}

/// Whether `root` appears at the start of a path, rather than inside a path or URL.
fn begins_path(line: &str, root: &str) -> bool {
    line.match_indices(root).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        !before.is_some_and(|c| c.is_alphanumeric() || "_-./~}*".contains(c))
    })
}

/// Reports package index hosts. The choice of mirror is per machine.
pub(crate) fn registry_hosts(tree: &Tree) -> Vec<Problem> {
    const HOSTS: &[(&str, &str)] = &[
        ("index", "crates.io"),
        ("static", "crates.io"),
        ("proxy", "golang.org"),
        ("registry", "npmjs.org"),
        ("files", "pythonhosted.org"),
    ];
    let hosts: Vec<_> = HOSTS.iter().map(|(host, domain)| format!("{host}.{domain}")).collect();
    let check = |line: &str| {
        let host = hosts.iter().find(|host| line.contains(*host))?;
        Some(format!("`{host}`: do not hard-code a package index"))
    };
    let mut problems: Vec<_> = tree.files().flat_map(|(path, text)| check_lines(path, text, check)).collect();
    let config = ".cargo/config.toml";
    problems.extend(check_lines(config, tree.text(config), |line| {
        let is_source = ["[source", "[registr"].iter().any(|prefix| line.trim_start().starts_with(prefix));
        is_source.then(|| "configure crate sources per machine, not in the repository".to_owned())
    }));
    problems
}

/// Every locked crate must come from crates.io or from this repository.
pub(crate) fn lock_sources(tree: &Tree) -> Vec<Problem> {
    let source = format!("source = \"{CRATES_IO}\"");
    check_lines("Cargo.lock", tree.text("Cargo.lock"), |line| {
        (line.starts_with("source = ") && line != source).then(|| format!("{line}: use crates.io"))
    })
}

/// CI must run only the command that developers can run locally.
pub(crate) fn ci_script(tree: &Tree) -> Vec<Problem> {
    let path = ".ci/run";
    let mut problems = check_lines(path, tree.text(path), |line| {
        let is_allowed = line.trim().is_empty() || line.starts_with('#') || CI_LINES.contains(&line);
        (!is_allowed).then(|| format!("`{line}`: make it a stage of `cargo xtask ci`"))
    });
    if !tree.text(path).lines().any(|line| line == "cargo xtask ci") {
        problems.push(Problem::in_file(path, "does not run `cargo xtask ci`"));
    }
    problems
}

/// The README must give exactly one command for all tests, the one that `ci` runs.
pub(crate) fn readme_test_command(tree: &Tree) -> Vec<Problem> {
    let path = "README.md";
    let (mut fenced, mut has_command, mut problems) = (false, false, Vec::new());
    for (number, line) in numbered(tree.text(path)) {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
            continue;
        }
        let command = line.trim().trim_start_matches("$ ").split('#').next().unwrap_or_default().trim();
        if !fenced || !is_test_command(command) {
            continue;
        }
        has_command |= command == test::README_LINE;
        if command != test::README_LINE {
            problems.push(Problem::at(path, number, format!("`{command}`: ci runs `{}`", test::README_LINE)));
        }
    }
    if !has_command {
        let message = format!("does not give the command for all tests: `{}`", test::README_LINE);
        problems.push(Problem::in_file(path, message));
    }
    problems
}

fn is_test_command(command: &str) -> bool {
    command.contains("cargo") && command.split_whitespace().any(|word| matches!(word, "test" | "nextest"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_missing_system_file() {
        let mut files: Vec<(String, &str)> =
            SYSTEM_FILES.iter().map(|file| (format!("crates/seawall-links/src/{file}.rs"), "")).collect();
        files.push(("crates/seawall-links/src/storage/mod.rs".to_owned(), ""));
        files.push(("crates/seawall-links/Cargo.toml".to_owned(), systems::MANIFEST));
        let tree = |files: &[(String, &str)]| {
            Tree::from_files(&files.iter().map(|(path, text)| (path.as_str(), *text)).collect::<Vec<_>>())
        };
        assert_eq!(system_files(&tree(&files)), []);
        files.remove(3);
        let problems = system_files(&tree(&files));
        assert_eq!(problems.len(), 1);
        assert!(problems[0].to_string().contains("seawall-links/src/stack.rs"));
    }

    #[test]
    fn absent_system_needs_no_files() {
        assert_eq!(system_files(&Tree::from_files(&[("README.md", "")])), []);
    }

    #[test]
    fn file_length_limit_is_800_lines() {
        let text = "x\n".repeat(801);
        assert_eq!(long_files(&Tree::from_files(&[("a.rs", &text)])).len(), 1);
        assert_eq!(long_files(&Tree::from_files(&[("a.rs", &text[2..])])), []);
    }

    #[test]
    fn detects_markers_in_code_and_comments_only() {
        for line in ["// TODO: more", "fn f() { todo!() }", "x(); // FIXME", "unimplemented!(\"x\")"] {
            assert_eq!(unfinished(&Tree::from_files(&[("a.rs", line)])).len(), 1, "{line}");
        }
        assert_eq!(
            unfinished(&Tree::from_files(&[("a.rs", "let words = [\"TODO\"];"), ("b.md", "TODO")])),
            []
        );
    }

    #[test]
    fn detects_machine_paths_in_any_file() {
        for root in ["work", "root", "home"] {
            let line = format!("see \"/{root}/x\" there");
            assert_eq!(machine_paths(&Tree::from_files(&[("docs/a.md", &line)])).len(), 1, "{line}");
            let address = format!("https://example.com/{root}/x and a/{root}/b");
            assert_eq!(machine_paths(&Tree::from_files(&[("docs/a.md", &address)])), []);
        }
    }

    #[test]
    fn detects_package_index_in_text_and_cargo_config() {
        let line = format!("get it from https://index.{}/x", "crates.io");
        assert_eq!(registry_hosts(&Tree::from_files(&[("docs/a.md", &line)])).len(), 1);
        let config = "[alias]\n[source.crates-io]\nreplace-with = \"mine\"\n[registries.mine]\n";
        assert_eq!(registry_hosts(&Tree::from_files(&[(".cargo/config.toml", config)])).len(), 2);
    }

    #[test]
    fn detects_locked_crate_from_other_source() {
        let good = format!("source = \"{CRATES_IO}\"\n");
        assert_eq!(lock_sources(&Tree::from_files(&[("Cargo.lock", &good)])), []);
        let git = "source = \"git+https://example.com/x\"\n";
        assert_eq!(lock_sources(&Tree::from_files(&[("Cargo.lock", git)])).len(), 1);
    }

    #[test]
    fn detects_extra_command_in_ci_script() {
        let good =
            "#!/usr/bin/env bash\n# why\nset -euo pipefail\ncd \"$(dirname \"$0\")/..\"\ncargo xtask ci\n";
        assert_eq!(ci_script(&Tree::from_files(&[(".ci/run", good)])), []);
        let more = format!("{good}cargo test --workspace\n");
        assert_eq!(ci_script(&Tree::from_files(&[(".ci/run", &more)])).len(), 1);
        assert_eq!(ci_script(&Tree::from_files(&[(".ci/run", "cargo xtask ci || true\n")])).len(), 2);
        assert_eq!(ci_script(&Tree::from_files(&[])).len(), 1);
    }

    #[test]
    fn detects_other_test_command_in_readme() {
        let readme = |line: &str| format!("# Seawall\n```sh\n{line}\n```\nor `cargo test` at your leisure\n");
        let check =
            |line: &str| readme_test_command(&Tree::from_files(&[("README.md", &readme(line))])).len();
        assert_eq!(check("cargo xtask test   # 4 min"), 0);
        assert_eq!(check("cargo test --workspace"), 2);
        assert_eq!(check("cargo xtask test\ncargo nextest run"), 1);
        assert_eq!(check("cargo run -- up"), 1);
    }
}
