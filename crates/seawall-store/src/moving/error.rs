//! Errors of shard moves, with advice.

use std::path::PathBuf;

use crate::error::OpenError;
use crate::limits;
use crate::sql::postgres::ServerError;
use crate::sql::schema::PrepareError;

/// Why a move or verification failed. Unless stated otherwise, the shard has not moved and repeating the
/// command resumes the move.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MoveError {
    /// Nothing to move.
    #[error("{} has no shards to move; use the directory that `seawall up` was given with --data", path.display())]
    Nothing {
        /// The data directory.
        path: PathBuf,
    },
    /// The other location cannot be used.
    #[error("cannot use {to}: {why}")]
    Place {
        /// Its URL.
        to: String,
        /// The reason.
        why: String,
    },
    /// One side cannot be opened, or is not the expected shard.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A step failed on the server.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// A step failed on the SQLite file.
    #[error("SQLite error; {}", crate::sql::sqlite::advice(.0))]
    File(#[from] rusqlite::Error),
    /// A value is not of a portable type.
    #[error("{} has a value that cannot be read: {what}", path.display())]
    Unreadable {
        /// The SQLite file.
        path: PathBuf,
        /// The reason.
        what: String,
    },
    /// The store's internal tables are corrupt.
    #[error("`{asked}` did not return the expected integers; restore the shard from a backup")]
    Strange {
        /// The query.
        asked: String,
    },
    /// The shard is moving, or has moved, to a different location.
    #[error("{shard} is moving to {to}, or has moved there; continue that move, or cancel it with --cancel")]
    Elsewhere {
        /// The SQLite file.
        shard: String,
        /// The other location.
        to: String,
    },
    /// Another process is moving the shard.
    #[error("{shard} is being moved by another process; wait for it, or stop it")]
    Another {
        /// The shard.
        shard: String,
    },
    /// Only some shards of a shard set have moved.
    #[error("{moved} has already moved, but {left} has not; continue the move, or undo it with --rollback")]
    HalfWay {
        /// A shard that has moved.
        moved: String,
        /// A shard of the same shard set that has not.
        left: String,
    },
    /// A step that follows the switchover was requested before it.
    #[error("{shard} is still in its file; move it first")]
    NotMoved {
        /// The shard.
        shard: String,
    },
    /// The move was completed and cannot be rolled back.
    #[error("the move of {shard} was completed, and its file has no data to roll back to")]
    Completed {
        /// The shard.
        shard: String,
    },
    /// A process connects to the database directly, and could not follow the shard back to its SQLite file.
    #[error(
        "{shard} is used by a process whose store.url names the database, and which a rollback would cut off; \
         stop that process first"
    )]
    Named {
        /// The shard.
        shard: String,
    },
    /// The database lacks commits that the SQLite file has.
    #[error("{shard} is older in the database than in its file, which is kept; was a backup restored there?")]
    Older {
        /// The shard.
        shard: String,
    },
    /// A copied row differs or is missing.
    #[error(
        "{shard} was not moved: {row} differs between source and target; check for other writers on \
             the target, then repeat the command to copy it again"
    )]
    Differs {
        /// The shard.
        shard: String,
        /// The row.
        row: String,
    },
    /// The schema was migrated during the move.
    #[error("{shard} was migrated during the move; repeat the command to start over")]
    Migrated {
        /// The shard.
        shard: String,
    },
    /// The switchover timed out, and writers continued on the source.
    #[error(
        "the database took more than {:?} to apply the last changes of {shard}; try again under lower \
             load",
        limits::SWITCH_TIME_MAX
    )]
    Slow {
        /// The shard.
        shard: String,
    },
    /// The shard has moved, but its tables are not activated yet. Any process that follows it also finishes
    /// this step.
    #[error("{shard} has moved, but the last step is unfinished; repeat the command to finish it")]
    Unfinished {
        /// The shard.
        shard: String,
        /// Why the step failed.
        #[source]
        source: Box<MoveError>,
    },
    /// The move could not catch up with the writers.
    #[error("{shard} changes faster than the changes can be applied; try again under lower load")]
    Behind {
        /// The shard.
        shard: String,
    },
    /// None of the shard sets exists at the location.
    #[error("{place} has no such shards; pass the --data and --config that `seawall up` was given")]
    NoShards {
        /// The data directory or the first database.
        place: String,
    },
    /// The request cannot be carried out on this shard set.
    #[error("{0}")]
    Unsupported(String),
    /// An earlier operation on the shard set must end first.
    #[error(
        "an earlier `seawall store {command}` of {set} is not final; run it with --complete, --rollback or \
         --cancel first"
    )]
    Pending {
        /// The shard set.
        set: String,
        /// The operation's command.
        command: String,
    },
    /// Completion was requested before the cutover.
    #[error(
        "{set} has copies that were not switched to; run the command without --complete first, or with --cancel"
    )]
    NotSwitched {
        /// The shard set.
        set: String,
    },
    /// Cancellation was requested after the cutover.
    #[error("{set} has already switched; undo that with --rollback, or make it final with --complete")]
    Switched {
        /// The shard set.
        set: String,
    },
    /// There is no cutover to roll back.
    #[error("nothing to roll back: there was no cutover, or it was completed")]
    NothingToUndo,
    /// The progress callback stopped the move.
    #[error("move interrupted; repeat the command to resume it")]
    Stopped,
}

impl From<PrepareError> for MoveError {
    fn from(failure: PrepareError) -> MoveError {
        match failure {
            PrepareError::Engine(error) => error.into(),
            PrepareError::Fatal(error) => error.into(),
        }
    }
}
