//! The generator's error. Its messages are for the user of `seawall cluster`.

use std::fmt::Display;
use std::path::Path;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operation failed.
    #[error("{0}")]
    Failed(String),
    /// The request is invalid for this cluster.
    #[error("{0}")]
    Usage(String),
    /// A bug in Seawall.
    #[error("internal error: {0}")]
    Internal(String),
    /// All problems found in a configuration or topology.
    #[error("{}", .0.join("; "))]
    Config(Vec<String>),
}

impl Error {
    pub(crate) fn internal(error: impl Display) -> Error {
        Error::Internal(error.to_string())
    }

    pub(crate) fn cannot_read(file: &Path, error: impl Display) -> Error {
        Error::Failed(format!("cannot read {}: {error}", file.display()))
    }

    pub(crate) fn cannot_write(file: &Path, error: impl Display) -> Error {
        Error::Failed(format!("cannot write {}: {error}", file.display()))
    }
}
