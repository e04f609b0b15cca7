//! Counts what an import does, and prints everything that it skips.

use std::collections::{BTreeMap, HashSet};
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Key,
    Instance,
    Check,
    Policy,
    Role,
    AuthMethod,
    BindingRule,
    Token,
    Query,
}

impl Kind {
    /// Singular and plural.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Kind::Key => ("key", "keys"),
            Kind::Instance => ("instance", "instances"),
            Kind::Check => ("check", "checks"),
            Kind::Policy => ("policy", "policies"),
            Kind::Role => ("role", "roles"),
            Kind::AuthMethod => ("auth method", "auth methods"),
            Kind::BindingRule => ("binding rule", "binding rules"),
            Kind::Token => ("token", "tokens"),
            Kind::Query => ("query", "queries"),
        }
    }
}

#[derive(Clone, PartialEq)]
pub(super) enum Outcome {
    Created,
    Replaced,
    Unchanged,
    Deleted,
    /// It has no meaning here.
    LeftOut(&'static str),
    /// It should have been copied, so the command fails.
    NotCopied(String),
}

impl Outcome {
    pub(super) fn is_write(&self) -> bool {
        matches!(self, Outcome::Created | Outcome::Replaced)
    }

    pub(super) fn kept() -> Outcome {
        Outcome::LeftOut("deleted in Consul, but kept: this import did not write what the registry has")
    }

    pub(super) fn differs() -> Outcome {
        Outcome::NotCopied("the registry has a different one; --overwrite replaces it".to_owned())
    }
}

#[derive(Clone, Copy, Default, Serialize)]
struct Counts {
    created: u64,
    replaced: u64,
    unchanged: u64,
    skipped: u64,
    deleted: u64,
}

#[derive(Default)]
pub(super) struct Report {
    is_json: bool,
    is_dry_run: bool,
    counts: BTreeMap<Kind, Counts>,
    /// The skipped items of this pass and of the one before, so that `--follow` prints each once.
    lines: HashSet<String>,
    earlier_lines: HashSet<String>,
    earlier_status: String,
    /// Consul has left something out of a response in this pass.
    pub(super) is_filtered: bool,
    problems: u64,
    /// Copied instances whose checks expire, and those that have none.
    pub(super) expiring: u64,
    pub(super) unchecked: u64,
}

impl Report {
    pub(super) fn new(is_json: bool, is_dry_run: bool) -> Report {
        Report { is_json, is_dry_run, ..Report::default() }
    }

    pub(super) fn add(&mut self, kind: Kind, name: &str, outcome: &Outcome) -> Result<(), Failure> {
        let counts = self.counts.entry(kind).or_default();
        match outcome {
            Outcome::Created => counts.created += 1,
            Outcome::Replaced => counts.replaced += 1,
            Outcome::Unchanged => counts.unchanged += 1,
            Outcome::Deleted => counts.deleted += 1,
            Outcome::LeftOut(_) | Outcome::NotCopied(_) => counts.skipped += 1,
        }

        match outcome {
            Outcome::LeftOut(reason) => self.skipped(kind.names().0, name, reason),
            Outcome::NotCopied(reason) => self.problem(kind.names().0, name, reason),
            _ => Ok(()),
        }
    }

    /// Consul has left results out of its response to `path`.
    pub(super) fn incomplete(&mut self, path: &str) -> Result<(), Failure> {
        self.is_filtered = true;
        self.problem(
            "part of",
            path,
            "Consul's token is missing or may not read all of it; see --from-token-file",
        )
    }

    /// Something was skipped that should have been copied.
    pub(super) fn problem(&mut self, kind: &str, name: &str, reason: &str) -> Result<(), Failure> {
        self.problems += 1;
        self.skipped(kind, name, reason)
    }

    pub(super) fn skipped(&mut self, kind: &str, name: &str, reason: &str) -> Result<(), Failure> {
        let line = format!("skipped {kind} {}: {}", escape(name), escape(reason));
        self.lines.insert(line.clone());
        if self.earlier_lines.contains(&line) {
            return Ok(());
        }
        terminal::print(self.is_json, &json!({"skipped": kind, "name": name, "reason": reason}), || line)
    }

    /// Prints what a pass of `--follow` has changed, and starts the next one's report.
    pub(super) fn finish_pass(&mut self, result: Result<(), Failure>) -> Result<(), Failure> {
        let (status, detail) = match (result, self.problems) {
            (Ok(()), 0) => ("current", "following Consul".to_owned()),
            (Ok(()), count) => ("incomplete", format!("{count} of the skipped items need attention")),
            (Err(failure), _) => ("retrying", failure.to_string()),
        };
        let line = format!("{status}: {detail}");

        let has_written =
            self.counts.values().any(|counts| counts.created + counts.replaced + counts.deleted > 0);
        if has_written {
            self.print_totals()?;
        }
        if has_written || line != self.earlier_status {
            terminal::print(self.is_json, &json!({"status": status, "detail": detail}), || line.clone())?;
        }

        let earlier_lines = std::mem::take(&mut self.lines);
        *self = Report { earlier_lines, earlier_status: line, ..Report::new(self.is_json, self.is_dry_run) };
        Ok(())
    }

    /// Prints the totals, also after an error if anything was done.
    pub(super) fn finish(&self, result: Result<(), Failure>, ttl: &str) -> Result<ExitCode, Failure> {
        let is_empty = self.counts.is_empty();
        if result.is_ok() || !is_empty {
            self.print_totals()?;
            self.print_notes(ttl);
        }
        result?;
        if is_empty {
            eprintln!("note: found nothing to copy; Consul hides what its token may not read");
        }
        match self.problems {
            0 => Ok(ExitCode::SUCCESS),
            count => Err(Failure::Failed(format!(
                "the import is incomplete: {count} of the skipped items need attention"
            ))),
        }
    }

    fn print_totals(&self) -> Result<(), Failure> {
        let mut rows = self.counts.clone();
        for kind in [Kind::Key, Kind::Instance] {
            rows.entry(kind).or_default();
        }

        let mut totals = json!({"dry_run": self.is_dry_run});
        let mut lines = Vec::new();
        for (kind, counts) in rows {
            let name = kind.names().1;
            totals[name.replace(' ', "_")] = json!(counts);

            let Counts { created, replaced, unchanged, skipped, deleted } = counts;
            let deleted = if deleted > 0 { format!(", {deleted} deleted") } else { String::new() };
            lines.push(format!(
                "{name}: {created} created, {replaced} replaced, {unchanged} unchanged, {skipped} skipped{deleted}"
            ));
        }
        if self.is_dry_run {
            lines.push("dry run: nothing was changed".to_owned());
        }
        terminal::print(self.is_json, &totals, || lines.join("\n"))
    }

    fn print_notes(&self, ttl: &str) {
        if self.expiring > 0 {
            eprintln!(
                "warning: nothing runs the copied checks, so they turn critical in {ttl} unless you repeat the import \
                 or an agent takes over their node (instances affected: {})",
                self.expiring
            );
        }
        if self.unchecked > 0 {
            eprintln!(
                "note: instances without checks, which always count as passing, as in Consul: {}",
                self.unchecked
            );
        }
    }
}
