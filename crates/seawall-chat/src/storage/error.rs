//! Storage errors, and their mapping from store results and to API errors.

use seawall_store::{ClaimError, Mismatch, Position, ReadError, RejectReason, Rows, WriteOutcome};

use crate::error::ApiError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// Overloaded or timed out. Nothing was written.
    #[error("the store is busy")]
    Busy,
    /// The disk is full or read-only, or the server is unreachable.
    #[error("the store is read-only or unreachable")]
    ReadOnly,
    /// Another process has claimed ownership.
    #[error("write fenced by a newer owner")]
    Fenced,
    /// A statement affected an unexpected number of rows.
    #[error("statement {op} conflicts with the stored state")]
    Conflict {
        /// The statement's index in the batch.
        op: usize,
    },
    /// The idempotency key belongs to another request.
    #[error("the idempotency key was used for a different request")]
    KeyReused,
    /// Possibly committed; a retry with the same key resolves it.
    #[error("the outcome of the write is unknown")]
    OutcomeUnknown,
    /// An engine failure or an invalid request; the text is for the log.
    #[error("{0}")]
    Failed(String),
}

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

/// A batch that is on disk.
#[derive(Debug, Clone, PartialEq)]
pub struct Committed {
    pub at: Position,
    /// What each statement returned.
    pub rows: Vec<Rows>,
    /// Whether an earlier attempt with the same key had already committed it.
    pub replayed: bool,
}

impl Committed {
    /// Converts the outcome of a write into a `Result`.
    ///
    /// # Errors
    /// The write was rejected, or its outcome is unknown.
    pub fn from_written(written: WriteOutcome) -> Result<Committed, StorageError> {
        match written {
            WriteOutcome::Committed { at, rows, again: replayed } => Ok(Committed { at, rows, replayed }),
            WriteOutcome::Rejected(reason) => Err(reason.into()),
            WriteOutcome::Unknown => Err(StorageError::OutcomeUnknown),
        }
    }
}

impl From<RejectReason> for StorageError {
    fn from(reason: RejectReason) -> StorageError {
        match reason {
            RejectReason::Conflict { op } => StorageError::Conflict { op },
            RejectReason::KeyReused => StorageError::KeyReused,
            RejectReason::Fenced { .. } => StorageError::Fenced,
            RejectReason::ReadOnly => StorageError::ReadOnly,
            RejectReason::Busy => StorageError::Busy,
            RejectReason::TooLarge | RejectReason::Invalid(_) => StorageError::Failed(reason.to_string()),
        }
    }
}

impl From<ReadError> for StorageError {
    fn from(error: ReadError) -> StorageError {
        match error {
            ReadError::Busy | ReadError::Deadline => StorageError::Busy,
            // Usually a database that is restarting, so the client should try again. The store logs its own failures.
            ReadError::Engine(_) | ReadError::Lost => {
                tracing::debug!(%error, "cannot read the store");
                StorageError::Busy
            }
            ReadError::TooMany | ReadError::Invalid(_) => StorageError::Failed(error.to_string()),
        }
    }
}

impl From<ClaimError> for StorageError {
    fn from(error: ClaimError) -> StorageError {
        match error {
            ClaimError::Rejected(reason) => reason.into(),
            ClaimError::Unknown => StorageError::OutcomeUnknown,
        }
    }
}

impl From<Mismatch> for StorageError {
    fn from(mismatch: Mismatch) -> StorageError {
        StorageError::Failed(mismatch.to_string())
    }
}

impl From<StorageError> for ApiError {
    fn from(error: StorageError) -> ApiError {
        match error {
            StorageError::Busy | StorageError::ReadOnly | StorageError::Fenced => ApiError::Overloaded,
            StorageError::OutcomeUnknown => ApiError::OutcomeUnknown,
            StorageError::Conflict { .. } | StorageError::KeyReused | StorageError::Failed(_) => {
                tracing::error!(%error, "storage operation failed");
                ApiError::Internal
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_database_is_not_an_internal_error() {
        let error = StorageError::from(ReadError::Engine("connection refused".into()));
        assert!(matches!(ApiError::from(error), ApiError::Overloaded));
    }
}
