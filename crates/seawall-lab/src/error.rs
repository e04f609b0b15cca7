//! Errors that keep a benchmark from producing results. A missed target is a result, not an error.

use std::io;
use std::process::ExitStatus;

use seawall_rig::fault::process::ProcessError;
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
    #[error("{name} failed ({status}):\n{output}")]
    ProcessFailed { name: String, status: ExitStatus, output: String },
    /// An I/O operation failed.
    #[error("cannot {operation}")]
    Io {
        /// The operation, as a verb phrase.
        operation: String,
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
    Parse { subject: &'static str, actual: String },
    /// A side returned an incorrect response, so its speed is meaningless.
    #[error("wrong response from {side} to {request}: got {actual}, expected {expected}")]
    WrongResponse {
        side: String,
        /// The request path or command.
        request: String,
        actual: String,
        expected: String,
    },
    /// Requests failed during a round. Counting the round would favour the side that failed them.
    #[error("{errors} requests to {side} failed in one round: {detail}")]
    RequestsFailed {
        side: String,
        errors: u64,
        /// The failures by kind.
        detail: String,
    },
    #[error("--only {word} selects nothing; the rows that can be selected are: {rows}")]
    UnknownRow { word: String, rows: String },
    /// A side has not done all of its work.
    #[error("the run is void: {0}")]
    Void(String),
}

impl LabError {
    /// Returns a `map_err` adapter for an I/O operation.
    pub(crate) fn io<E: Into<io::Error>>(operation: impl Into<String>) -> impl FnOnce(E) -> LabError {
        move |source| LabError::Io { operation: operation.into(), source: source.into() }
    }

    pub(crate) fn parse(subject: &'static str, actual: impl Into<String>) -> LabError {
        LabError::Parse { subject, actual: actual.into() }
    }

    pub(crate) fn wrong_response(side: &str, request: &str, actual: String, expected: &str) -> LabError {
        let [side, request, expected] = [side, request, expected].map(str::to_owned);
        LabError::WrongResponse { side, request, actual, expected }
    }

    pub(crate) fn requests_failed(side: &str, errors: u64, detail: impl Into<String>) -> LabError {
        LabError::RequestsFailed { side: side.to_owned(), errors, detail: detail.into() }
    }
}
