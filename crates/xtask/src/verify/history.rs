//! `cargo xtask verify history`: chat's history tier on real Cassandra nodes.

use seawall_needs::Need;
use seawall_needs::catalog::{CASSANDRA, POSTGRES, PYTHON};

use super::CASSANDRA_JARS_VARIABLE;
use crate::run::{self, Failure};
use crate::setup;
use crate::test::declarations;
use crate::tidy::tree::Tree;

pub(super) fn verify() -> Result<(), Failure> {
    let tree = Tree::read()?;
    let mut tests = declarations::all(&tree);
    tests.retain(|test| test.check == Some("history"));
    // Without a name, Cargo would run the tests of every check.
    if tests.is_empty() {
        return Err(Failure::new("no test belongs to the check `history`"));
    }

    let mut needs: Vec<&'static Need> = vec![CASSANDRA, POSTGRES, PYTHON];
    needs.extend(tests.iter().flat_map(|test| test.needs.iter().copied()));
    setup::require(&needs)?;

    // One at a time, because each may start a node.
    let tested = run::checked(
        run::cargo([
            "test",
            "--workspace",
            "--tests",
            "--no-fail-fast",
            "--",
            "--ignored",
            "--test-threads=1",
        ])
        .args(tests.iter().map(|test| test.function))
        .env("CI", "true")
        .env("PATH", setup::search_path()),
    );
    tested.and(compare_servers())
}

/// Compares the responses and the costs of servers with and without the tier.
fn compare_servers() -> Result<(), Failure> {
    run::checked(
        run::command("python3")
            .args(["-B", "-m", "history_checks.run"])
            .env("SEAWALL_BINARY", run::build_release()?)
            .env("SEAWALL_POSTGRES", setup::program("postgres"))
            .env(CASSANDRA_JARS_VARIABLE, CASSANDRA.dir())
            .env("PYTHONPATH", "crates/seawall/tests"),
    )
}
