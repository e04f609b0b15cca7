//! Errors of the rig.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use crate::fault::process::ProcessError;

/// Why the rig could not be built or changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RigError {
    /// The kernel refused to create a namespace or to change one.
    #[error("the multi-host rig needs root (CAP_SYS_ADMIN and CAP_NET_ADMIN) for its namespaces: {refusal}")]
    NeedsRoot {
        /// The message of the program that was refused.
        refusal: String,
    },
    #[error("{program} is not installed; on Debian: apt-get install {package}")]
    NotInstalled { program: &'static str, package: &'static str },
    /// The caller asked for something impossible.
    #[error("{0}")]
    Invalid(String),
    /// A program exited with an error.
    #[error("{command} failed ({status}): {stderr}")]
    Failed { command: String, status: ExitStatus, stderr: String },
    #[error("timed out after {timeout:?} waiting until {what}")]
    Timeout { what: String, timeout: Duration },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error("cannot {operation}")]
    Io {
        operation: String,
        #[source]
        source: io::Error,
    },
    #[error("cannot create a certificate")]
    Certificate(#[from] rcgen::Error),
}

impl RigError {
    pub(super) fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> RigError {
        move |source| RigError::Io { operation: operation.into(), source }
    }

    /// Recognises a program that failed for lack of privilege.
    pub(super) fn or_needs_root(self) -> RigError {
        const REFUSALS: [&str; 3] = ["operation not permitted", "permission denied", "must be superuser"];
        match self {
            RigError::Failed { stderr, .. } if REFUSALS.iter().any(|r| stderr.to_lowercase().contains(r)) => {
                RigError::NeedsRoot { refusal: stderr.replace('\n', " ") }
            }
            other => other,
        }
    }
}
