//! The PostgreSQL engine, with the same tables, statements and results as SQLite.
//!
//! A shard is a schema `<set>_<index>` in one database. `server` finds the primary, `session` is a connection
//! with a deadline on every wait, `write` and `group` commit batches, and `read` serves reads.
//! `hk` is the shard-key hash.

mod bulk;
mod group;
mod maintenance;
mod move_source;
mod move_target;
mod read;
mod schema;
mod server;
mod session;
mod transaction;
mod values;
mod write;

use std::sync::atomic::Ordering;

use seawall_net::host::chain;
use seawall_policy::placement::hash::hk;
use tokio_postgres::error::SqlState;

use crate::limits;
use crate::shard::Core;
use crate::types::Sql;
use crate::value::Value;
pub(crate) use bulk::BulkConnection;
pub(crate) use move_source::PostgresSource;
pub(crate) use move_target::{PostgresTarget, drop_copy, finish_switchover, open_moved};
pub(crate) use read::{ReadConnection, poll, watch};
pub(crate) use schema::{epoch, is_colocated, open_shard, shards};
pub use server::{Server, ServerError, UrlError};
use session::{Session, TimedOut, call, call_no_args};
use transaction::first_int;
pub(crate) use write::WriteConnection;

/// A shard's location on PostgreSQL.
#[derive(Debug, Clone)]
pub(crate) struct SchemaLocation {
    pub(crate) server: Server,
    pub(crate) schema: String,
}

impl SchemaLocation {
    fn connect(&self, core: &Core) -> Result<Session, ServerError> {
        let mut session = Session::open(&self.server, &self.schema, &core.name, &core.clock)?;
        let deadline = core.clock.now() + limits::CONNECT_TIME_MAX;
        let mut run = |call| session.run(&[call], deadline).map_err(|TimedOut| self.server.no_response());
        if core.file.is_none() && !self.server.is_standby() {
            run(call(&LOCK_SHARED, vec![self.direct_use_lock()]))?;
        }
        if let Some(standbys) = core.standbys.as_ref().filter(|_| !self.server.is_standby()) {
            // Each newly promoted primary starts its own timeline.
            let results = run(call_no_args(&TIMELINE))?;
            let timeline = results.results.first().and_then(|result| first_int(&result.rows)).unwrap_or(0);
            standbys.timeline.store(timeline, Ordering::Release);
        }
        Ok(session)
    }

    /// An advisory lock shared by all processes that connect directly rather than through a file. A rollback
    /// would leave them without a shard.
    fn direct_use_lock(&self) -> Value {
        hk(format!("named {}", self.schema).as_bytes()).into()
    }
}

const LOCK_SHARED: Sql = Sql { name: "share a lock", text: "SELECT pg_advisory_lock_shared($1)::text" };

/// The primary's timeline: the first eight digits of its WAL file names.
const TIMELINE: Sql = Sql {
    name: "the primary's timeline",
    text: "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int8",
};

impl std::fmt::Display for SchemaLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "schema {} of {}", self.schema, self.server)
    }
}

type Failure = super::Failure<tokio_postgres::Error>;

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

/// Whether the shard has moved away, or has not fully arrived yet.
fn is_inactive(error: &tokio_postgres::Error) -> bool {
    error.as_db_error().is_some_and(|db_error| {
        *db_error.code() == SqlState::UNDEFINED_TABLE && db_error.message().contains("sw_shard")
    })
}

/// The fix for an error, if one is known.
fn advice(error: &tokio_postgres::Error) -> Option<&'static str> {
    match *error.code()? {
        SqlState::DISK_FULL => Some("free space on the server's disk"),
        SqlState::DATA_CORRUPTED => Some("promote a standby, or restore the database from a backup"),
        SqlState::INDEX_CORRUPTED => Some("rebuild the index with REINDEX"),
        _ if is_inactive(error) => Some("if its move was rolled back, start without store.url"),
        _ => None,
    }
}

/// The server's error, with the fix if one is known.
fn with_advice(error: &tokio_postgres::Error) -> String {
    advice(error).map_or_else(|| chain(error), |advice| format!("{}; {advice}", chain(error)))
}
