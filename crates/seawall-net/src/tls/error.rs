//! The error of every TLS set-up step.

use std::fmt::Display;

/// TLS could not be set up. The message is complete: it names the file, the cause and the fix.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{origin}: {problem}")]
pub struct TlsError {
    origin: String,
    problem: String,
}

impl TlsError {
    /// `origin` is a file name, or describes input that did not come from a file.
    pub(super) fn new(origin: impl Display, problem: impl Display) -> TlsError {
        TlsError { origin: origin.to_string(), problem: problem.to_string() }
    }
}
