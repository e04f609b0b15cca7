//! Progress lines for the drills whose report comes only after minutes.

use std::io::{self, Write};

/// Writes a line to standard error. A drill goes on, and cleans up, if nobody reads it.
pub(super) fn show(drill: &str, line: &str) {
    drop(writeln!(io::stderr(), "{drill}: {line}"));
}
