//! Why a write failed: the graph's own refusals, or the store's error.

use seawall_store::StorageError;

use crate::call::Version;
use crate::id::{Id, InvalidId};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error("there is no such object")]
    NoObject,
    #[error("the object has a different type")]
    WrongType,
    #[error("the object has version {}", current.0)]
    VersionConflict { current: Version },
    #[error("the id was used before")]
    IdUsed,
    #[error("the transaction is too large; split it into several")]
    TooLarge,
    #[error("object {0} was deleted with its associations")]
    Purged(Id),
    /// A change of type must read its association again.
    #[error("the association was changed concurrently")]
    EdgeChanged,
    /// After an unknown outcome, the repair scan may still complete the write.
    #[error(transparent)]
    Store(StorageError),
}

/// A failed write, with the shard whose breaker it counts against.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("write failed on shard {shard}")]
pub struct ShardError {
    pub shard: u32,
    #[source]
    pub error: WriteError,
}

impl ShardError {
    pub(super) fn on<T: Into<WriteError>>(shard: u32) -> impl Fn(T) -> ShardError {
        move |error| ShardError { shard, error: error.into() }
    }
}

impl From<StorageError> for WriteError {
    fn from(error: StorageError) -> WriteError {
        WriteError::Store(match error {
            // Only the builder of a batch knows what its conflict means.
            StorageError::Conflict { .. } => {
                StorageError::Failed("a statement conflicted unexpectedly".to_owned())
            }
            error => error,
        })
    }
}

impl From<InvalidId> for StorageError {
    fn from(_: InvalidId) -> StorageError {
        StorageError::Failed("a row holds an invalid id".to_owned())
    }
}
