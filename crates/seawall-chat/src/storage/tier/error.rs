//! The errors of the tier's jobs, and what a reader sees of the tier's errors.

use seawall_history::Error;
use seawall_store::StorageError;

/// Starts the text of a [`StorageError::Unavailable`] that the tier has caused.
pub(crate) const UNAVAILABLE: &str = "the history tier is unavailable";

#[derive(Debug, thiserror::Error)]
pub(crate) enum TierError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Client(#[from] Error),
    #[error(
        "waiting for {0}, which runs an older release, lacks chat.history.nodes or has chat.history.move_back"
    )]
    MemberWithoutTier(String),
    #[error("keyspace {0} holds messages of an earlier chat database; choose another chat.history.keyspace")]
    EarlierDatabase(String),
    #[error("messages stay in SQL until backup.url accepts their copy; see `seawall doctor` and the log")]
    NotBackedUp,
}

pub(super) fn unavailable(cause: impl std::fmt::Display) -> StorageError {
    StorageError::Unavailable(format!("{UNAVAILABLE}: {cause}"))
}

pub(crate) fn read_error(error: Error) -> StorageError {
    match error {
        Error::Missing(_) | Error::Corrupt(_) | Error::Malformed(_) => {
            StorageError::Failed(error.to_string())
        }
        error => unavailable(error),
    }
}
