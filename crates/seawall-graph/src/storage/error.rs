//! Storage errors, and their conversion from the store's errors.

use seawall_store::{ClaimError, Mismatch, Position, ReadError, RejectReason, Rows, WriteOutcome};

use crate::call::Version;
use crate::id::InvalidId;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    #[error("there is no such object")]
    NoObject,
    #[error("the object has a different type")]
    WrongType,
    #[error("the object has version {}", current.0)]
    VersionConflict { current: Version },
    #[error("the id was used before")]
    IdUsed,
    #[error("the idempotency key was used for a different request")]
    KeyReused,
    /// Another process is the leader now.
    #[error("fenced by a newer leader")]
    Fenced,
    /// The store is overloaded. If this was a write, it was not started.
    #[error("the store is busy")]
    Busy,
    /// The store is rejecting writes because the disk is full.
    #[error("the store is read-only")]
    ReadOnly,
    /// The write may have committed, or the repair scan will complete it. Retrying with the same key resolves
    /// it.
    #[error("the outcome of the write is unknown")]
    OutcomeUnknown,
    /// A read timed out, or the caller's deadline passed before a write was started.
    #[error("the operation timed out")]
    Timeout,
    /// The database failed a read. If a write needed that read, the write was not applied.
    #[error("{0}")]
    Unavailable(String),
    /// An invariant was violated. The message is for the log.
    #[error("{0}")]
    Internal(String),
}

/// A failed write, with the shard whose breaker it counts against.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("write failed on shard {shard}")]
pub struct ShardError {
    pub shard: u32,
    #[source]
    pub error: StorageError,
}

/// Why a batch was not committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CommitError {
    /// A statement's expectation failed. Only the batch's builder knows what that means.
    Conflict,
    /// Any other error.
    Storage(StorageError),
}

/// A durably committed batch.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Committed {
    /// The change-stream position of its last event.
    pub(super) at: Position,
    /// What each statement returned.
    pub(super) rows: Vec<Rows>,
    /// Whether this is the stored result of an earlier attempt with the same key.
    pub(super) replayed: bool,
}

impl Committed {
    pub(super) fn from_written(written: WriteOutcome) -> Result<Committed, CommitError> {
        match written {
            WriteOutcome::Committed { at, rows, again: replayed } => Ok(Committed { at, rows, replayed }),
            WriteOutcome::Unknown => Err(CommitError::Storage(StorageError::OutcomeUnknown)),
            WriteOutcome::Rejected(reason) => Err(match reason {
                RejectReason::Conflict { .. } => CommitError::Conflict,
                other => CommitError::Storage(other.into()),
            }),
        }
    }
}

impl ShardError {
    pub(super) fn on<T: Into<StorageError>>(shard: u32) -> impl Fn(T) -> ShardError {
        move |error| ShardError { shard, error: error.into() }
    }
}

impl From<CommitError> for StorageError {
    /// For batches that cannot conflict.
    fn from(error: CommitError) -> StorageError {
        match error {
            CommitError::Conflict => StorageError::Internal("a statement conflicted unexpectedly".to_owned()),
            CommitError::Storage(error) => error,
        }
    }
}

impl From<RejectReason> for StorageError {
    fn from(reason: RejectReason) -> StorageError {
        match reason {
            RejectReason::KeyReused => StorageError::KeyReused,
            RejectReason::Fenced { .. } => StorageError::Fenced,
            RejectReason::ReadOnly => StorageError::ReadOnly,
            RejectReason::Busy => StorageError::Busy,
            RejectReason::Conflict { .. } | RejectReason::TooLarge | RejectReason::Invalid(_) => {
                StorageError::Internal(reason.to_string())
            }
        }
    }
}

impl From<ReadError> for StorageError {
    fn from(error: ReadError) -> StorageError {
        match error {
            ReadError::Busy => StorageError::Busy,
            ReadError::Deadline => StorageError::Timeout,
            ReadError::Engine(_) | ReadError::Lost => StorageError::Unavailable(error.to_string()),
            ReadError::TooMany | ReadError::Invalid(_) => StorageError::Internal(error.to_string()),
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
        StorageError::Internal(mismatch.to_string())
    }
}

impl From<InvalidId> for StorageError {
    fn from(_: InvalidId) -> StorageError {
        StorageError::Internal("a row holds an invalid id".to_owned())
    }
}
