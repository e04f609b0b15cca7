//! Errors that keep a benchmark from producing results. A missed target is a result, not an error.

use std::io;
use std::process::ExitStatus;

use seawall_drill::fault::process::ProcessError;
use seawall_testkit::ServerError;

/// Why a benchmark produced no results.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LabError {
    /// A server did not start.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// A child process failed to start, become ready or exit.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A child process exited with an error.
    #[error("{name} failed ({status}):\n{output}")]
    ProcessFailed {
        /// The process name.
        name: String,
        /// Its exit status.
        status: ExitStatus,
        /// Its output.
        output: String,
    },
    /// An I/O operation failed.
    #[error("cannot {operation}")]
    Io {
        /// The operation, as a verb phrase.
        operation: String,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// A call into the store failed.
    #[error("cannot {operation}: {reason}")]
    Store {
        /// The operation, as a verb phrase.
        operation: &'static str,
        /// The error and its causes.
        reason: String,
    },
    /// Output from a program or the kernel could not be parsed.
    #[error("cannot parse {subject}: {actual:?}")]
    Parse {
        /// What was being parsed.
        subject: &'static str,
        /// The actual content.
        actual: String,
    },
    /// A side returned an incorrect response, so its speed is meaningless.
    #[error("wrong response from {side} to {request}: got {actual}, expected {expected}")]
    WrongResponse {
        /// The side's name.
        side: String,
        /// The request path or command.
        request: String,
        /// The actual response.
        actual: String,
        /// The expected response.
        expected: String,
    },
    /// Requests failed during a round. Counting the round would favour the side that failed them.
    #[error("{errors} requests to {side} failed in one round: {detail}")]
    RequestsFailed {
        /// The side's name.
        side: String,
        /// The number of failed requests.
        errors: u64,
        /// The failures by kind.
        detail: String,
    },
}

impl LabError {
    /// Returns a `map_err` adapter for an I/O operation.
    pub(crate) fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> LabError {
        move |source| LabError::Io { operation: operation.into(), source }
    }
}
