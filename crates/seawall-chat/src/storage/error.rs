//! The change stream's error, and the mapping of storage errors to API errors.

use seawall_store::{ErrorClass, Position, StorageError};

use crate::error::ApiError;

/// Why the change stream could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeStreamError {
    /// The requested changes were deleted; state derived from them must be rebuilt.
    #[error("changes before position {} are no longer retained", oldest.0)]
    TooOld {
        /// The oldest position from which reading can resume.
        oldest: Position,
    },
    #[error(transparent)]
    Read(#[from] StorageError),
}

impl From<StorageError> for ApiError {
    fn from(error: StorageError) -> ApiError {
        if let StorageError::Unavailable(text) = &error {
            if text.starts_with(super::tier::UNAVAILABLE) {
                return ApiError::HistoryUnavailable;
            }
            // The store logs its own failures.
            tracing::debug!(%error, "cannot read the store");
        }

        match error.class() {
            ErrorClass::Overloaded | ErrorClass::Unavailable | ErrorClass::ReadOnly => ApiError::Overloaded,
            ErrorClass::OutcomeUnknown => ApiError::OutcomeUnknown,
            ErrorClass::Internal => {
                tracing::error!(%error, "storage operation failed");
                ApiError::Internal
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use seawall_store::ReadError;

    use super::*;

    #[test]
    fn unreachable_database_is_not_an_internal_error() {
        let error = StorageError::from(ReadError::Engine("connection refused".into()));
        assert!(matches!(ApiError::from(error), ApiError::Overloaded));
    }
}
