//! Progress lines for the drills whose report comes only after minutes.

use std::io::{self, Write};

/// Writes a line to standard error. Ignores write errors, so that a closed pipe does not interrupt a drill.
pub(super) fn show(drill: &str, line: &str) {
    drop(writeln!(io::stderr(), "{drill}: {line}"));
}
