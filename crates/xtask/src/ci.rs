//! What every change must pass. The long tier is [`crate::verify`].

use std::time::Duration;

use crate::run::Failure;
use crate::servers::Install;
use crate::stages::{self, Stage};
use crate::test;

/// Three times the target of 20 minutes on two cores: it ends a hang, not a run on a busy machine.
const TIME_LIMIT: Duration = Duration::from_secs(60 * 60);

/// Cheapest first, so that a slip is reported in the first minute.
const STAGES: &[Stage] = &[
    Stage { name: "fmt", line: "cargo fmt --all --check" },
    Stage { name: "tidy", line: "cargo xtask tidy" },
    Stage { name: "clippy", line: "cargo clippy --workspace --all-targets -- -D warnings" },
    Stage { name: "lint", line: LINT },
    Stage { name: "test", line: test::README_LINE },
];

/// The first stage that may install packages.
const LINT: &str = "cargo xtask lint";

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    if let Some(arg) = args.first() {
        return Err(Failure::usage(format!("ci takes no argument, not `{arg}`")));
    }
    let mut servers = Some(Install::start());
    stages::run(STAGES, TIME_LIMIT, |stage| {
        // apt-get holds a lock that the stage's own installation would wait for.
        if stage.line == LINT
            && let Some(Err(why)) = servers.take().map(Install::wait)
        {
            println!("servers not installed: {why}");
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_readme_s_test_command_is_a_stage_word_for_word() {
        assert!(STAGES.iter().any(|stage| stage.line == test::README_LINE));
    }
}
