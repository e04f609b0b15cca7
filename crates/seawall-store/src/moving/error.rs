//! Why a move ends early, and what to do then.

use std::path::PathBuf;

use crate::error::OpenError;
use crate::limits;
use crate::sql::postgres::ServerError;
use crate::sql::schema::Trouble;

/// Why a move or a comparison ended. Where nothing else is said the shard is still where it was, and the same move goes on from there.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MoveError {
    /// Nothing to move.
    #[error("{} has no shards to move; name the folder that `seawall up` was given with --data", path.display())]
    Nothing {
        /// The folder.
        path: PathBuf,
    },
    /// The other place cannot be used.
    #[error("cannot use {to}: {why}")]
    Place {
        /// Its URL.
        to: String,
        /// What is wrong with it.
        why: String,
    },
    /// One side cannot be used, or is not what it should be.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The server did not do a step.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The file did not.
    #[error("the file failed; {}", crate::sql::sqlite::advice(.0))]
    File(#[from] rusqlite::Error),
    /// A value no portable table has.
    #[error("{} has a value that cannot be read: {what}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The store's own tables are not as it left them.
    #[error("`{asked}` gives no numbers; restore the shard from a backup")]
    Strange {
        /// The question.
        asked: String,
    },
    /// It moves, or has moved, to another place.
    #[error("{shard} is moving to {to}, or has moved there; go on with that, or take it back with --cancel")]
    Elsewhere {
        /// The file.
        shard: String,
        /// The other place.
        to: String,
    },
    /// Somebody else is at it.
    #[error("{shard} is being moved by another process; wait for it, or end it")]
    Another {
        /// The shard.
        shard: String,
    },
    /// Some shards of a set have moved.
    #[error("{moved} has moved already, and {left} has not; move on, or bring all back with --rollback")]
    HalfWay {
        /// One that has moved.
        moved: String,
        /// One of the same set that has not.
        left: String,
    },
    /// What comes after the switch was asked for before it.
    #[error("{shard} is in its file; move it first")]
    NotMoved {
        /// The shard.
        shard: String,
    },
    /// The way back was given up.
    #[error("the move of {shard} was completed, and its file holds nothing to go back to")]
    Completed {
        /// The shard.
        shard: String,
    },
    /// Whoever has not come through the file would not find back to it.
    #[error(
        "{shard} is used by a process whose store.url names the database; start it without store.url first"
    )]
    Named {
        /// The shard.
        shard: String,
    },
    /// The database lacks what the file has.
    #[error("{shard} is older in the database than in its file, which is kept; was a backup restored there?")]
    Older {
        /// The shard.
        shard: String,
    },
    /// A row arrived changed, or not at all.
    #[error(
        "{shard} stays where it is: {row} is not the same on both sides; look who else writes there, and the same command copies it anew"
    )]
    Differs {
        /// The shard.
        shard: String,
        /// The row.
        row: String,
    },
    /// The set's tables were changed while it moved.
    #[error("{shard} was brought up to date while it moved; the same command begins anew")]
    Migrated {
        /// The shard.
        shard: String,
    },
    /// Writers went on where they were.
    #[error(
        "the database took more than {:?} for the last changes of {shard}; try again when it has less to do",
        limits::SWITCH_TIME_MAX
    )]
    Slow {
        /// The shard.
        shard: String,
    },
    /// The shard is elsewhere, and only its name is not right yet. Whoever follows it sets that right too.
    #[error("{shard} has moved, but the last step is left; the same command does it")]
    Unfinished {
        /// The shard.
        shard: String,
        /// What was in the way.
        #[source]
        source: Box<MoveError>,
    },
    /// Writers were always faster.
    #[error("{shard} changes faster than the changes can be taken over; try again when there is less to do")]
    Behind {
        /// The shard.
        shard: String,
    },
    /// Whoever was told of the progress wanted no more.
    #[error("broken off; the same command goes on with it")]
    Stopped,
}

impl From<Trouble> for MoveError {
    fn from(trouble: Trouble) -> MoveError {
        match trouble {
            Trouble::Engine(error) => error.into(),
            Trouble::Verdict(verdict) => verdict.into(),
        }
    }
}
