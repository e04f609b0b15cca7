//! `cargo xtask ci`: the checks every change must pass. The slow checks are in [`crate::verify`].

use std::time::Duration;

use crate::run::{self, Failure};
use crate::stages::{self, Stage};
use crate::test;

/// Several times a usual run on two cores, so that it stops a hang but not a run on a busy machine.
const TIME_LIMIT: Duration = Duration::from_secs(90 * 60);

/// Cheapest first, so that simple mistakes are reported in the first minute.
const STAGES: &[Stage] = &[
    Stage { name: "fmt", line: "cargo fmt --all --check" },
    Stage { name: "tidy", line: "cargo xtask tidy" },
    Stage { name: "clippy", line: "cargo clippy --workspace --all-targets -- -D warnings" },
    Stage { name: "lint", line: "cargo xtask lint" },
    Stage { name: "test", line: test::README_LINE },
];

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    run::reject_arguments("ci", args)?;
    stages::run(STAGES, TIME_LIMIT, |_, command| {
        // A run usually starts from nothing, where saving the compiler's incremental state only costs time.
        command.env("CARGO_INCREMENTAL", "0");
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readme_test_command_is_a_stage() {
        assert!(STAGES.iter().any(|stage| stage.line == test::README_LINE));
    }
}
