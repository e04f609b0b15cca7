//! Counts what an import does, and prints everything that it skips.

use std::process::ExitCode;

use serde_json::json;

use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Key,
    Instance,
}

#[derive(Clone, PartialEq)]
pub(super) enum Outcome {
    Created,
    Replaced,
    Unchanged,
    /// It has no meaning here.
    LeftOut(&'static str),
    /// It should have been copied, so the command fails.
    NotCopied(String),
}

impl Outcome {
    pub(super) fn differs() -> Outcome {
        Outcome::NotCopied("the registry has a different one; --overwrite replaces it".to_owned())
    }
}

#[derive(Default)]
pub(super) struct Report {
    is_json: bool,
    is_dry_run: bool,
    /// By kind: created, replaced, unchanged, skipped.
    counts: [[u64; 4]; 2],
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
        let (column, reason) = match outcome {
            Outcome::Created => (0, None),
            Outcome::Replaced => (1, None),
            Outcome::Unchanged => (2, None),
            Outcome::LeftOut(reason) => (3, Some(*reason)),
            Outcome::NotCopied(reason) => (3, Some(reason.as_str())),
        };
        self.counts[kind as usize][column] += 1;
        self.problems += u64::from(matches!(outcome, Outcome::NotCopied(_)));
        reason.map_or(Ok(()), |reason| self.skipped(["key", "instance"][kind as usize], name, reason))
    }

    /// Consul has left results out of its response to `path`.
    pub(super) fn incomplete(&mut self, path: &str) -> Result<(), Failure> {
        self.problems += 1;
        self.skipped(
            "part of",
            path,
            "Consul's token is missing or may not read all of it; see --from-token-file",
        )
    }

    fn skipped(&self, kind: &str, name: &str, reason: &str) -> Result<(), Failure> {
        let line = json!({"skipped": kind, "name": name, "reason": reason});
        terminal::print(self.is_json, &line, || {
            format!("skipped {kind} {}: {}", escape(name), escape(reason))
        })
    }

    /// Prints the totals, also after an error if anything was done.
    pub(super) fn finish(&self, result: Result<(), Failure>, ttl: &str) -> Result<ExitCode, Failure> {
        let is_empty = self.counts == [[0; 4]; 2];
        if result.is_ok() || !is_empty {
            self.print_totals(ttl)?;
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

    fn print_totals(&self, ttl: &str) -> Result<(), Failure> {
        let [keys, instances] = self.counts.map(|[created, replaced, unchanged, skipped]| {
            let text =
                format!("{created} created, {replaced} replaced, {unchanged} unchanged, {skipped} skipped");
            (
                text,
                json!({"created": created, "replaced": replaced, "unchanged": unchanged, "skipped": skipped}),
            )
        });
        let totals = json!({"keys": keys.1, "instances": instances.1, "dry_run": self.is_dry_run});
        let note = if self.is_dry_run { "\ndry run: nothing was changed" } else { "" };
        terminal::print(self.is_json, &totals, || {
            format!("keys: {}\ninstances: {}{note}", keys.0, instances.0)
        })?;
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
        Ok(())
    }
}
