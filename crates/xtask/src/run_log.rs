//! Prints the result of a long run as a table row, with its commit and seed.
//!
//! A row is useful only if the run can be reproduced, so uncommitted changes are either rejected or flagged
//! in the row.

use crate::run::{self, Failure};

/// The source revision under test.
pub(crate) struct Revision {
    commit: String,
}

/// One row, without the fields that [`print_row`] adds.
pub(crate) struct RunRecord {
    /// As typed after `cargo xtask`.
    pub(crate) command: String,
    pub(crate) seed: u64,
    pub(crate) passed: bool,
    /// (name, value) pairs, in output order.
    pub(crate) counts: Vec<(String, String)>,
}

impl Revision {
    /// Called before the run, so that a dirty tree is rejected immediately rather than hours later.
    pub(crate) fn check(dirty_allowed: bool) -> Result<Revision, Failure> {
        let commit = run::capture(run::command("git").args(["rev-parse", "--short=12", "HEAD"]))?;
        let changes = run::capture(run::command("git").args(["status", "--porcelain"]))?;
        Revision::from_status(commit.trim(), !changes.is_empty(), dirty_allowed)
    }

    fn from_status(commit: &str, dirty: bool, dirty_allowed: bool) -> Result<Revision, Failure> {
        match (dirty, dirty_allowed) {
            (false, _) => Ok(Revision { commit: commit.to_owned() }),
            (true, true) => Ok(Revision { commit: format!("{commit} + changes") }),
            (true, false) => Err(Failure::new(
                "uncommitted changes would make the run irreproducible; commit them or pass --dirty",
            )),
        }
    }
}

/// Prints the time (UTC), commit, command, seed, result and counts.
pub(crate) fn print_row(revision: &Revision, run: &RunRecord) -> Result<(), Failure> {
    let timestamp = run::capture(run::command("date").args(["-u", "+%F %H:%M"]))?;
    print!("{}", format_row(timestamp.trim(), revision, run));
    Ok(())
}

fn format_row(timestamp: &str, revision: &Revision, run: &RunRecord) -> String {
    let counts: Vec<_> = run.counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
    let result = if run.passed { "passed" } else { "FAILED" };
    format!(
        "| {timestamp} | {} | `{}` | {} | {result} | {} |\n",
        revision.commit,
        run.command,
        run.seed,
        counts.join(", ").replace('|', "/")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dirty_tree_is_rejected_or_flagged() {
        assert!(Revision::from_status("abc", true, false).is_err());
        assert_eq!(Revision::from_status("abc", true, true).unwrap().commit, "abc + changes");
        assert_eq!(Revision::from_status("abc", false, false).unwrap().commit, "abc");
    }

    #[test]
    fn row_shows_commit_seed_result_and_counts() {
        let run = RunRecord {
            command: "soak links-kills --kills 50".to_owned(),
            seed: 7,
            passed: false,
            counts: vec![("kills".to_owned(), "50".to_owned()), ("lost".to_owned(), "1".to_owned())],
        };
        let row = format_row("2026-01-02 03:04", &Revision { commit: "abc".to_owned() }, &run);
        assert_eq!(
            row,
            "| 2026-01-02 03:04 | abc | `soak links-kills --kills 50` | 7 | FAILED | kills 50, lost 1 |\n"
        );
    }
}
