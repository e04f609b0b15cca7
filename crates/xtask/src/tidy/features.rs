//! Building `seawall`, or testing one system, must compile its dependencies with the same features as testing the workspace.
//!
//! Cargo unifies features only among the selected packages. One differing feature low in the graph makes
//! `cargo test -p CRATE` or `cargo xtask bench` compile minutes of code a second time.

use std::collections::BTreeSet;

use super::systems;
use super::tree::{Problem, Tree};
use crate::run::{self, Failure};

const WITH_TESTS: &str = "--edges=normal,build,dev";

pub(super) fn unified(tree: &Tree) -> Result<Vec<Problem>, Failure> {
    let workspace = resolved(&[WITH_TESTS, "--workspace"])?;
    let mut problems =
        BTreeSet::from_iter(differences(&resolved(&["--edges=normal,build"])?, &workspace, "seawall"));
    for system in systems::all(tree) {
        problems.extend(differences(
            &resolved(&[WITH_TESTS, "--package", system.krate])?,
            &workspace,
            "seawall-testkit",
        ));
    }
    Ok(problems.into_iter().collect())
}

/// A line `NAME VERSION|FEATURES` for each dependency of the selection.
fn resolved(selection: &[&str]) -> Result<String, Failure> {
    let options = ["tree", "--locked", "--prefix=none", "--format={p}|{f}"];
    Ok(run::capture(run::cargo(options).args(selection))?.replace(" (*)", ""))
}

/// The manifest of `krate` is where a difference is removed.
fn differences(one: &str, workspace: &str, krate: &str) -> Vec<Problem> {
    let workspace: BTreeSet<&str> = workspace.lines().collect();
    let differing =
        one.lines().filter(|line| !workspace.contains(line)).filter_map(|line| line.split_once('|'));
    differing
        .map(|(package, _)| {
            let expected = workspace.iter().filter_map(|line| line.strip_prefix(package)?.strip_prefix('|'));
            let expected = expected.collect::<Vec<_>>().join(" or ");
            Problem::in_file(
                &format!("crates/{krate}/Cargo.toml"),
                format!("depend on {package} with the features {expected}"),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_dependency_with_fewer_features_than_workspace() {
        let workspace = "a v1.0.0|io,std\nb v2.0.0|\nc v1.0.0|std\n";
        assert_eq!(differences("a v1.0.0|io,std\nb v2.0.0|\n", workspace, "a"), []);
        let problems = differences("a v1.0.0|std\nb v2.0.0|\n", workspace, "a");
        assert_eq!(problems.len(), 1);
        assert!(
            problems[0].to_string().ends_with("depend on a v1.0.0 with the features io,std"),
            "{}",
            problems[0]
        );
    }
}
