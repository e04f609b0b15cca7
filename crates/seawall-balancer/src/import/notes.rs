//! The list of what was not carried over.

use std::collections::HashSet;
use std::fmt;

use serde::Serialize;

use super::catalog::{self, Kind};
use super::directive::Directive;

/// Blocks that hold data or settings of their own, and are reported as a whole.
const OPAQUE_BLOCKS: [&str; 7] = ["events", "types", "map", "geo", "geoip2", "split_clients", "charset_map"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Leaving it out changes no response.
    Unneeded,
    /// Requests are served, but not quite as by nginx.
    Differs,
    /// The requests that it concerns are not served.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct Note {
    /// `FILE:LINE`.
    pub place: String,
    pub severity: Severity,
    /// Only the name, because arguments may be secret.
    pub directive: String,
    pub reason: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Unneeded => "unneeded",
            Severity::Differs => "differs",
            Severity::Refused => "refused",
        };
        write!(f, "{}: {severity}: {}: {}", self.place, self.directive, self.reason)
    }
}

/// A file that is included several times is reported once.
pub(super) fn collect(root: &Directive) -> Vec<Note> {
    let mut notes = Vec::new();
    visit(root, &mut notes);

    let mut seen = HashSet::new();
    notes.retain(|note| seen.insert(note.clone()));
    notes
}

fn visit(block: &Directive, notes: &mut Vec<Note>) {
    for directive in &block.block {
        if !directive.is_read.get() && directive.remarks.borrow().is_empty() {
            let (severity, reason) = describe_unread(directive);
            directive.remark(severity, reason);
        }
        for (severity, reason) in directive.remarks.take() {
            notes.push(Note {
                place: directive.place.clone(),
                severity,
                directive: directive.name.clone(),
                reason,
            });
        }

        if !OPAQUE_BLOCKS.contains(&directive.name.as_str()) {
            visit(directive, notes);
        }
    }
}

fn describe_unread(directive: &Directive) -> (Severity, &'static str) {
    if directive.name == "map" && directive.arg(0) == "$http_upgrade" {
        return (Severity::Unneeded, "upgrades are always forwarded");
    }
    if matches!(
        (directive.name.as_str(), directive.arg(0)),
        ("limit_req_status", "429") | ("gzip_proxied", "any") | ("autoindex", "off")
    ) {
        return (Severity::Unneeded, "the balancer does the same");
    }

    match catalog::kind(&directive.name) {
        Kind::Translated => (Severity::Unneeded, "no imported route depends on it"),
        Kind::Tuning => (Severity::Unneeded, "it tunes nginx itself"),
        Kind::AccessRule => (
            Severity::Differs,
            "no request reaches it: each is refused, answered earlier, or under another rule",
        ),
        Kind::Omitted(advice) => (Severity::Differs, advice),
        Kind::Handler | Kind::Unknown => (Severity::Differs, "not supported"),
    }
}
