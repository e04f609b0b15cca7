//! The errors of the history tier.

use seawall_store::installation::Refusal;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A setting is invalid, or does not fit the cluster.
    #[error("{0}")]
    Config(String),
    /// No node or no quorum responded, or the login failed.
    #[error("{0}")]
    Unavailable(String),
    /// The cluster rejected a statement. A retry does not help.
    #[error("{0}")]
    Rejected(String),
    /// A table does not hold what this build writes.
    #[error("unexpected data in the history keyspace: {0}")]
    Malformed(String),
    #[error("the history keyspace lacks segment {0}; check chat.history, or run `seawall history restore`")]
    Missing(String),
    #[error("history segment {0} fails its checksum; run `seawall history restore`")]
    Corrupt(String),
    #[error(
        "the history keyspace names no installation; check chat.history, or run `seawall history restore`"
    )]
    Unclaimed,
    /// The keyspace belongs to another installation or generation.
    #[error(transparent)]
    NotHolder(#[from] Refusal),
}

impl Error {
    pub(crate) fn malformed(cause: impl std::fmt::Display) -> Error {
        Error::Malformed(cause.to_string())
    }
}
