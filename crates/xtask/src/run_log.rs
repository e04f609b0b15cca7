//! Appends the results of long runs to `docs/recovery.md`, with their commit and seed.
//!
//! A row is useful only if the run can be reproduced, so uncommitted changes are either rejected or flagged
//! in the row.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

use crate::run::{self, Failure};

const FILE: &str = "docs/proof.md";

const HEADER: &str = "# Long runs\n\n`cargo xtask soak` and `cargo xtask fuzz` append one row per run. Rows are never \
     edited.\nTo reproduce a run, check out its commit and pass its seed.\n\n| when (UTC) | commit | run | \
     seed | result | counts |\n|---|---|---|---|---|---|\n";

/// The source revision under test.
pub(crate) struct Revision {
    commit: String,
}

/// One row, without the fields that [`append`] adds.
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
        // Rows appended by earlier runs do not make the tree dirty.
        let exclude_log = format!(":!{FILE}");
        let changes =
            run::capture(run::command("git").args(["status", "--porcelain", "--", ".", &exclude_log]))?;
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

/// Appends a row, creating the file with its header if needed.
pub(crate) fn append(revision: &Revision, run: &RunRecord) -> Result<(), Failure> {
    let timestamp = run::capture(run::command("date").args(["-u", "+%F %H:%M"]))?;
    let row = format_row(timestamp.trim(), revision, run);
    write(Path::new(FILE), &row).map_err(|e| Failure::new(format!("cannot write {FILE}: {e}")))?;
    print!("{FILE}: {row}");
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

fn write(path: &Path, row: &str) -> std::io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    if file.metadata()?.len() == 0 {
        file.write_all(HEADER.as_bytes())?;
    }
    file.write_all(row.as_bytes())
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

    #[test]
    fn header_is_written_once() {
        let dir = std::env::temp_dir().join(format!("xtask-proof-{}", std::process::id()));
        let path = dir.join("docs/proof.md");
        write(&path, "| first |\n").unwrap();
        write(&path, "| second |\n").unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(text, format!("{HEADER}| first |\n| second |\n"));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
