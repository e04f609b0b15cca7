//! Diagnostics for policy files, in the `FILE:LINE:` format that editors can jump to.

use std::fmt;

/// The severity of a [`Problem`]. The [module documentation](super) explains the distinction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// The file is rejected.
    Error,
    /// The file is accepted, but the problem should be reported.
    Warning,
}

/// An error or warning with its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The file name passed to [`parse`](super::parse).
    pub file: String,
    /// 1-based. For a key that comes from a preset or default, the line of its table.
    pub line: usize,
    /// The full key, such as `policy.breaker.x.open.for`; empty if the text is not valid TOML.
    pub key: String,
    /// What is wrong and how to fix it.
    pub message: String,
    /// Whether the problem rejects the file.
    pub severity: Severity,
}

impl fmt::Display for Problem {
    /// `FILE:LINE: key: message`, with `warning: ` before the key of a warning.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Problem { file, line, key, message, severity } = self;
        write!(f, "{file}:{line}: ")?;
        if *severity == Severity::Warning {
            f.write_str("warning: ")?;
        }
        if !key.is_empty() {
            write!(f, "{key}: ")?;
        }
        f.write_str(message)
    }
}

/// A [`Problem`] before its line is looked up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) key: String,
    pub(super) message: String,
    pub(super) severity: Severity,
}

impl Finding {
    pub(super) fn error(key: impl Into<String>, message: impl Into<String>) -> Finding {
        Finding { key: key.into(), message: message.into(), severity: Severity::Error }
    }

    pub(super) fn warning(key: impl Into<String>, message: impl Into<String>) -> Finding {
        Finding { severity: Severity::Warning, ..Finding::error(key, message) }
    }
}
