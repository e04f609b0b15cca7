//! What all our transactions on a server have in common.

use tokio_postgres::error::SqlState;

use super::session::{Answer, Late, Ran};
use super::{Failure, advised, is_out_of_use};
use crate::types::{Position, Sql, Written};
use crate::value::Rows;

/// Other writers' commits must be seen once their lock is ours, whatever the server's default is. Not READ WRITE: whoever
/// made a server read-only by default has fenced it.
pub(super) const BEGIN: Sql = Sql { name: "begin", text: "BEGIN ISOLATION LEVEL READ COMMITTED" };
pub(super) const ROLLBACK: Sql = Sql { name: "roll back", text: "ROLLBACK" };

/// Why a transaction was given up before COMMIT was sent: nothing of it happened.
pub(super) enum Stop {
    /// The server did not answer in time.
    Late,
    /// It takes no more: its disk is full.
    Full(String),
    /// The shard has moved away, or is not all here yet.
    OutOfUse(String),
    /// The connection broke, or the server could not go on.
    Broken(String),
}

impl From<Late> for Stop {
    fn from(_: Late) -> Stop {
        Stop::Late
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        match failure {
            Failure::Engine(error) if error.code() == Some(&SqlState::DISK_FULL) => {
                Stop::Full(advised(&error))
            }
            Failure::Engine(error) if is_out_of_use(&error) => Stop::OutOfUse(advised(&error)),
            Failure::Engine(error) => Stop::Broken(advised(&error)),
            // Our own statements on our own tables.
            other => Stop::Broken(format!("the store's own tables are not as it left them: {other:?}")),
        }
    }
}

impl Ran {
    /// The answers, if none failed.
    pub(super) fn all(self) -> Result<Vec<Answer>, Stop> {
        match self.failed {
            None => Ok(self.answers),
            Some(failure) => Err(failure.into()),
        }
    }
}

/// What is to be answered after COMMIT, and the position it leads to; without one there is nothing to commit.
pub(super) type Done = (Vec<Written>, Option<Position>);

/// The first number of the first row.
pub(super) fn number(rows: &Rows) -> Option<i64> {
    rows.first()?.int(0).ok()
}
