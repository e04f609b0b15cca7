//! A read in a shard's queue, and how it can fail.

use seawall_policy::Mono;
use tokio::sync::oneshot;

use crate::limits;
use crate::types::{Event, Freshness, Position, ReadResponse, Sql};
use crate::value::{Rows, Value};

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Too many reads are waiting, or the set is about to be opened again.
    #[error("the shard is busy")]
    Busy,
    /// The read, or the wait for its position, took longer than [`limits::READ_TIME_MAX`].
    #[error("the read took longer than {:?}", limits::READ_TIME_MAX)]
    Deadline,
    /// More than [`limits::ROWS_MAX`] rows or [`limits::ROWS_BYTES_MAX`] bytes: add a LIMIT.
    #[error("the result has more than {} rows or {} bytes", limits::ROWS_MAX, limits::ROWS_BYTES_MAX)]
    TooMany,
    /// The statement is invalid: unknown table, wrong arguments, or it writes.
    #[error("{0}")]
    Invalid(String),
    /// The engine failed: disk, file or server.
    #[error("the engine failed: {0}")]
    Engine(String),
    /// The store is closing or the reader thread failed; retry.
    #[error("the reader stopped before it replied")]
    Lost,
}

/// Why the change stream could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    /// Some events after the requested position were deleted. Rebuild the derived state, then resume from a
    /// position read before the rebuild.
    #[error("changes before position {} have been deleted", oldest.0)]
    TooOld {
        /// The oldest position to resume from.
        oldest: Position,
    },
    /// The read itself failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A queued read and its reply channel.
pub(crate) struct ReadRequest {
    pub(crate) deadline: Mono,
    pub(crate) kind: ReadKind,
}

pub(crate) enum ReadKind {
    Rows {
        freshness: Freshness,
        sql: &'static Sql,
        args: Vec<Value>,
        reply: oneshot::Sender<Result<ReadResponse<Rows>, ReadError>>,
    },
    Changes {
        from: Position,
        max: usize,
        /// A standby may serve it if it has reached this position.
        standby_from: Option<Position>,
        reply: oneshot::Sender<Result<Vec<(Position, Event)>, ChangesError>>,
    },
    /// The position of a standby. The reply is dropped if none responds.
    Replayed(oneshot::Sender<Position>),
}

impl ReadRequest {
    /// Whether the caller has stopped waiting.
    pub(crate) fn is_abandoned(&self) -> bool {
        match &self.kind {
            ReadKind::Rows { reply, .. } => reply.is_closed(),
            ReadKind::Changes { reply, .. } => reply.is_closed(),
            ReadKind::Replayed(reply) => reply.is_closed(),
        }
    }

    pub(crate) fn reject(self, error: ReadError) {
        // The send fails only if the caller has stopped waiting.
        match self.kind {
            ReadKind::Rows { reply, .. } => drop(reply.send(Err(error))),
            ReadKind::Changes { reply, .. } => drop(reply.send(Err(error.into()))),
            ReadKind::Replayed(_) => {}
        }
    }
}
