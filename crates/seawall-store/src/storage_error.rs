//! The error of a read or write as a system sees it, and its default HTTP response.

use std::time::Duration;

use seawall_net::problem::Problem;
use seawall_net::tasks::Panicked;

use crate::read_request::ReadError;
use crate::shard::ClaimError;
use crate::types::RejectReason;
use crate::value::Mismatch;

/// Why a read or write failed. Its [class](StorageError::class) says whether the write may have committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The store is overloaded, or a write's deadline passed before it started.
    #[error("the store is busy")]
    Busy,
    /// The caller stopped waiting.
    #[error("the operation timed out")]
    Timeout,
    /// The database failed a read, usually because it is restarting. The text is for the log.
    #[error("{0}")]
    Unavailable(String),
    /// The disk is full or read-only, or the server is unreachable.
    #[error("the store is read-only or unreachable")]
    ReadOnly,
    /// A writer with a higher epoch has taken over.
    #[error("write fenced by a newer owner")]
    Fenced,
    /// A statement violated its row count expectation or a uniqueness constraint.
    #[error("statement {op} conflicts with the stored state")]
    Conflict {
        /// The statement's index in the batch.
        op: usize,
    },
    /// The idempotency key belongs to another request.
    #[error("the idempotency key was used for a different request")]
    KeyReused,
    /// The write may have committed. A retry with the same key resolves it.
    #[error("the outcome of the write is unknown")]
    OutcomeUnknown,
    /// An invalid statement or corrupt data, which a retry cannot fix. The text is for the log.
    #[error("{0}")]
    Failed(String),
    /// The caller's circuit breaker stays open for this long.
    #[error("the circuit breaker is open")]
    BreakerOpen(Duration),
    /// The caller found that the shard [holds writes](crate::Shard::holds_writes).
    #[error("writes are held until another region has caught up")]
    Held,
    /// The request's deadline passed. A write that had started may still commit.
    #[error("the deadline was exceeded")]
    DeadlineExceeded,
    /// The caller refused to write, because its clock is behind a stored time.
    #[error("the clock is behind the store")]
    ClockBehind,
}

/// What a [`StorageError`] means for a client. An API gives each class its own error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorClass {
    /// Nothing was written. Retry after a backoff.
    Overloaded,
    /// Nothing was written. Retry in a moment, perhaps on another process.
    Unavailable,
    /// Nothing was written, and reads may still work. Retry later.
    ReadOnly,
    /// The write may have committed. Retry only with the same idempotency key.
    OutcomeUnknown,
    /// A retry does not help.
    Internal,
}

impl StorageError {
    /// Handle the conflicts and reused keys that you expect first: here they are internal errors.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            StorageError::Busy | StorageError::Timeout => ErrorClass::Overloaded,
            StorageError::Unavailable(_)
            | StorageError::Fenced
            | StorageError::BreakerOpen(_)
            | StorageError::ClockBehind => ErrorClass::Unavailable,
            StorageError::ReadOnly | StorageError::Held => ErrorClass::ReadOnly,
            StorageError::OutcomeUnknown | StorageError::DeadlineExceeded => ErrorClass::OutcomeUnknown,
            StorageError::Conflict { .. } | StorageError::KeyReused | StorageError::Failed(_) => {
                ErrorClass::Internal
            }
        }
    }

    /// Whether the store is overloaded, slow or down, so that a reader should retry or use stale data.
    #[must_use]
    pub fn is_unresponsive(&self) -> bool {
        matches!(
            self,
            StorageError::Busy
                | StorageError::Timeout
                | StorageError::Unavailable(_)
                | StorageError::BreakerOpen(_)
        )
    }

    /// The error to report when this one ends the retry of a write whose outcome was unknown. Only a conflict and a
    /// reused key reflect what is stored; after any other error the first attempt may still have committed.
    #[must_use]
    pub fn after_unknown_outcome(self) -> StorageError {
        match self {
            StorageError::Conflict { .. } | StorageError::KeyReused => self,
            _ => StorageError::OutcomeUnknown,
        }
    }

    /// The response to its [class](StorageError::class), for an API without error codes of its own.
    #[must_use]
    pub fn into_problem(self) -> Problem {
        match self.class() {
            ErrorClass::Overloaded | ErrorClass::Unavailable => {
                Problem::unavailable("the database is busy or unreachable; try again")
            }
            ErrorClass::ReadOnly => {
                Problem::read_only("the server cannot save anything right now; try again later")
            }
            ErrorClass::OutcomeUnknown => Problem::outcome_unknown("the database did not respond; try again"),
            ErrorClass::Internal => Problem::internal(&self.to_string()),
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
            ReadError::Busy => StorageError::Busy,
            ReadError::Deadline => StorageError::Timeout,
            ReadError::Engine(_) | ReadError::Lost => StorageError::Unavailable(error.to_string()),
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

impl From<Panicked> for StorageError {
    fn from(error: Panicked) -> StorageError {
        StorageError::Failed(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stored_state_resolves_an_unknown_outcome() {
        for error in [StorageError::Conflict { op: 1 }, StorageError::KeyReused] {
            assert_eq!(error.clone().after_unknown_outcome(), error);
        }
        for error in [StorageError::Busy, StorageError::Timeout, StorageError::ReadOnly, StorageError::Fenced]
        {
            assert_eq!(error.after_unknown_outcome(), StorageError::OutcomeUnknown);
        }
    }

    #[test]
    fn outage_is_told_apart_from_an_invalid_read() {
        for error in [ReadError::Busy, ReadError::Deadline, ReadError::Engine(String::new()), ReadError::Lost]
        {
            assert!(StorageError::from(error).is_unresponsive());
        }
        assert!(!StorageError::from(ReadError::TooMany).is_unresponsive());
    }
}
