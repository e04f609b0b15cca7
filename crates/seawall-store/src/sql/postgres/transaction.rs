//! Statements and types shared by all PostgreSQL write transactions.

use tokio_postgres::error::SqlState;

use super::failure::{Failure, is_inactive, is_lock_timeout, with_advice};
use super::session::{Call, TimedOut};
use crate::types::{Position, Sql, WriteOutcome};
use crate::value::Rows;

/// READ COMMITTED whatever the server's default, so that other writers' commits are visible once the lock is
/// acquired. Not READ WRITE: an operator may have fenced the server by making it read-only by default.
/// After the lock timeout the writer checks whether the holder has gone silent, and tries again.
pub(super) const BEGIN: Sql =
    Sql { name: "begin", text: "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = 500" };
/// One snapshot for all following statements, so that a result matches its position.
pub(super) const BEGIN_READ: Sql =
    Sql { name: "begin a read", text: "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY" };
pub(super) const END_READ: Sql = Sql { name: "end a read", text: "COMMIT" };
pub(super) const COMMIT: Sql = Sql { name: "commit", text: "COMMIT" };
pub(super) const ROLLBACK: Sql = Sql { name: "roll back", text: "ROLLBACK" };
pub(super) const SAVEPOINT: Sql = Sql { name: "savepoint", text: "SAVEPOINT part" };
pub(super) const ROLLBACK_TO_SAVEPOINT: Sql =
    Sql { name: "roll back to the savepoint", text: "ROLLBACK TO SAVEPOINT part" };

/// Why a transaction was aborted. It had no effect.
pub(super) enum Abort {
    /// The server did not respond in time.
    TimedOut,
    /// Another transaction held a lock for too long.
    Locked,
    /// A new primary was not admitted in time. The session is outside a transaction, and can be used again.
    Unadmitted,
    /// The server's disk is full.
    DiskFull(String),
    /// The shard has moved away, or has not fully arrived yet.
    Inactive(String),
    /// The connection broke, or the server failed.
    Failed(String),
}

impl From<TimedOut> for Abort {
    fn from(_: TimedOut) -> Abort {
        Abort::TimedOut
    }
}

impl From<Failure> for Abort {
    fn from(failure: Failure) -> Abort {
        match failure {
            Failure::Engine(error) if error.code() == Some(&SqlState::DISK_FULL) => {
                Abort::DiskFull(with_advice(&error))
            }
            Failure::Engine(error) if is_lock_timeout(&error) => Abort::Locked,
            Failure::Engine(error) if is_inactive(&error) => Abort::Inactive(with_advice(&error)),
            Failure::Engine(error) => Abort::Failed(with_advice(&error)),
            // The store's own statements cannot conflict or be invalid on intact tables.
            other => Abort::Failed(format!("the store's internal tables are corrupt: {other:?}")),
        }
    }
}

/// A transaction up to its last round trip.
pub(super) struct Uncommitted {
    /// To send after COMMIT.
    pub(super) outcomes: Vec<WriteOutcome>,
    /// The resulting position. `None` means that there is nothing to commit.
    pub(super) last: Option<Position>,
    /// Sent together with the COMMIT. They return no rows, so only the server can fail them.
    pub(super) inserts: Vec<Call<'static>>,
}

/// The first column of the first row, as an integer.
pub(super) fn first_int(rows: &Rows) -> Option<i64> {
    rows.first()?.int(0).ok()
}
