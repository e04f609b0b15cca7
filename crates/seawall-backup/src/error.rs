//! The errors of backup and restore.

use std::io;
use std::path::{Path, PathBuf};

use seawall_store::installation::InstallationError;
use seawall_store::objects::ObjectError;

use crate::capture::CaptureError;

/// Why a backup, a restore or an operation on a repository failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Storage(#[from] ObjectError),
    #[error(transparent)]
    Installation(#[from] InstallationError),
    #[error("cannot read the data directory")]
    Capture(#[source] CaptureError),
    #[error("cannot {operation} {}", path.display())]
    File { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("{key} is damaged: {reason}")]
    Damaged { key: String, reason: String },
    #[error(
        "{key} has format {found} and this build reads up to {}; use a newer seawall",
        crate::format::VERSION
    )]
    TooNew { key: String, found: u32 },
    #[error("{key} is encrypted; set backup.identity_file to the age identity that it was encrypted to")]
    NoIdentity { key: String },
    #[error("{key} was not encrypted to any key in backup.identity_file, or its header is damaged")]
    WrongIdentity { key: String },
    #[error("cannot use {system}'s table of uploaded files")]
    FileTable { system: &'static str, source: Box<seawall_store::moving::MoveError> },
    #[error("cannot use chat's index of history segments")]
    SegmentTable(#[source] Box<seawall_store::moving::MoveError>),
    #[error(transparent)]
    History(#[from] seawall_history::Error),
    #[error("there is no copy of {key}")]
    NoCopy { key: String },
    /// The data directory may not write to the repository.
    #[error("{message}")]
    Blocked { reason: Blocked, message: String },
    /// The request cannot be met. The text says what to do instead.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    pub(crate) fn file(operation: &'static str, path: &Path) -> impl Fn(io::Error) -> Error + use<> {
        let path = path.to_owned();
        move |source| Error::File { operation, path: path.clone(), source }
    }

    pub(crate) fn damaged(key: &str, reason: impl ToString) -> Error {
        Error::Damaged { key: key.to_owned(), reason: reason.to_string() }
    }

    /// Recovers an `Error` that passed through a `Read` or `Write`, and applies `otherwise` to any other.
    pub(crate) fn from_io(error: io::Error, otherwise: impl FnOnce(io::Error) -> Error) -> Error {
        error.downcast().unwrap_or_else(otherwise)
    }

    /// Whether a request for any other object would fail too.
    pub(crate) fn is_outage(&self) -> bool {
        use seawall_history::Error::{Corrupt, Missing};

        match self {
            Error::Storage(error) => !error.is_not_found(),
            Error::History(error) => !matches!(error, Missing(_) | Corrupt(_)),
            _ => false,
        }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Error::Storage(error) if error.is_not_found())
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error)
    }
}

impl From<CaptureError> for Error {
    fn from(error: CaptureError) -> Error {
        match error {
            CaptureError::Sink(error) => Error::from_io(error, |e| Error::Capture(CaptureError::Sink(e))),
            error => Error::Capture(error),
        }
    }
}

/// Why a data directory may not write to a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocked {
    /// Another copy may still be writing, or start again.
    Held,
    Superseded,
    Stale,
    Foreign,
}

impl Blocked {
    pub(crate) fn error(self, message: String) -> Error {
        Error::Blocked { reason: self, message }
    }
}
