//! Errors from starting a server.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use seawall_rig::fault::process::ProcessError;

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A third-party program is not installed.
    #[error("{program} is not installed; its package is {package}")]
    NotInstalled {
        /// The program's file name.
        program: &'static str,
        /// The packages of Debian, or else conda-forge, that contain it.
        package: String,
    },
    /// The `seawall` binary is missing.
    #[error("there is no seawall binary at {path}; build it first: cargo build")]
    NotBuilt {
        /// The path that was tried.
        path: PathBuf,
    },
    /// A child process did not start, become ready or exit in time.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A child process exited with an error.
    #[error("{name} failed ({status}):\n{output}")]
    Failed {
        name: String,
        status: ExitStatus,
        /// Its standard error.
        output: String,
    },
    /// A file or socket operation failed.
    #[error("cannot {operation}")]
    Io {
        operation: String,
        #[source]
        source: io::Error,
    },
    /// A program's output or a system file could not be parsed.
    #[error("cannot read {expected}: {found:?}")]
    Unreadable { expected: &'static str, found: String },
}

impl ServerError {
    /// For `map_err` on I/O operations.
    pub(crate) fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> ServerError {
        move |source| ServerError::Io { operation: operation.into(), source }
    }

    pub(crate) fn timed_out(operation: impl Into<String>) -> ServerError {
        ServerError::io(operation)(io::ErrorKind::TimedOut.into())
    }
}
