//! Storage errors, and their conversion from the store's errors.

use seawall_store::{ClaimError, Mismatch, ReadError};

use crate::call::Version;
use crate::id::{Id, InvalidId};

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
    #[error("the transaction is too large; split it into several")]
    TooLarge,
    #[error("object {0} was deleted with its associations")]
    Purged(Id),
    /// A change of type must read its association again.
    #[error("the association was changed concurrently")]
    EdgeChanged,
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

/// The store's own error. Only the builder of a batch knows what its conflict means.
pub(super) type CallError = seawall_store::StorageError;

impl ShardError {
    pub(super) fn on<T: Into<StorageError>>(shard: u32) -> impl Fn(T) -> ShardError {
        move |error| ShardError { shard, error: error.into() }
    }
}

impl From<CallError> for StorageError {
    fn from(error: CallError) -> StorageError {
        match error {
            CallError::Busy => StorageError::Busy,
            CallError::Timeout => StorageError::Timeout,
            CallError::Unavailable(reason) => StorageError::Unavailable(reason),
            CallError::ReadOnly => StorageError::ReadOnly,
            CallError::Fenced => StorageError::Fenced,
            CallError::Conflict { .. } => {
                StorageError::Internal("a statement conflicted unexpectedly".to_owned())
            }
            CallError::KeyReused => StorageError::KeyReused,
            CallError::OutcomeUnknown => StorageError::OutcomeUnknown,
            CallError::Failed(reason) => StorageError::Internal(reason),
        }
    }
}

impl From<ReadError> for StorageError {
    fn from(error: ReadError) -> StorageError {
        CallError::from(error).into()
    }
}

impl From<ClaimError> for StorageError {
    fn from(error: ClaimError) -> StorageError {
        CallError::from(error).into()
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
