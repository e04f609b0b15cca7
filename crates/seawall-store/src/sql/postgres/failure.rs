//! Classifies the errors of PostgreSQL statements.

use seawall_net::host::chain;
use tokio_postgres::error::SqlState;

pub(super) type Failure = crate::sql::Failure<tokio_postgres::Error>;

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Failure {
        /// SQLSTATE classes caused by the statement itself: data, constraints, syntax, names, sizes.
        const STATEMENT_ERROR_CLASSES: [&str; 8] = ["0A", "21", "22", "23", "42", "44", "54", "P0"];
        let Some(db_error) = error.as_db_error() else { return Failure::Engine(error) };
        if *db_error.code() == SqlState::UNIQUE_VIOLATION {
            return Failure::Conflict;
        }
        // A migration changed a prepared statement's result type; a new connection prepares it again.
        let is_outdated = db_error.routine() == Some("RevalidateCachedQuery");
        match db_error.code().code().get(..2) {
            Some(class)
                if STATEMENT_ERROR_CLASSES.contains(&class) && !is_outdated && !is_inactive(&error) =>
            {
                Failure::Invalid(db_error.message().to_owned())
            }
            _ => Failure::Engine(error),
        }
    }
}

/// Whether the connection broke or the server is stopping.
pub(super) fn is_server_lost(error: &tokio_postgres::Error) -> bool {
    let is_lost = |state: &SqlState| ["08", "57P"].iter().any(|class| state.code().starts_with(class));
    error.is_closed() || error.code().is_some_and(is_lost)
}

/// Whether the error shows that a COMMIT sent after its statement has no effect. A pooler that has lost its server
/// reports a connection exception, and the server may have run everything.
pub(super) fn has_aborted(error: &tokio_postgres::Error) -> bool {
    error.code().is_some_and(|state| !state.code().starts_with("08"))
}

pub(super) fn is_lock_timeout(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE)
}

/// Whether the shard has moved away, or has not fully arrived yet.
pub(super) fn is_inactive(error: &tokio_postgres::Error) -> bool {
    error.as_db_error().is_some_and(|db_error| {
        *db_error.code() == SqlState::UNDEFINED_TABLE && db_error.message().contains("sw_shard")
    })
}

/// The fix for an error, if one is known.
pub(super) fn advice(error: &tokio_postgres::Error) -> Option<&'static str> {
    match *error.code()? {
        SqlState::DISK_FULL => Some("free space on the server's disk"),
        SqlState::DATA_CORRUPTED => Some("promote a standby, or restore the database from a backup"),
        SqlState::INDEX_CORRUPTED => Some("rebuild the index with REINDEX"),
        _ if is_inactive(error) => {
            Some("the shard is being moved, or `seawall store move` has moved it away")
        }
        _ => None,
    }
}

/// The server's error, with the fix if one is known.
pub(super) fn with_advice(error: &tokio_postgres::Error) -> String {
    advice(error).map_or_else(|| chain(error), |advice| format!("{}; {advice}", chain(error)))
}
