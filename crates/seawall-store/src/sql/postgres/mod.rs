//! The PostgreSQL engine, with the same tables, statements and results as SQLite.
//!
//! A shard is a schema `<set>_<index>` in one database. `server` finds the primary, `session` is a connection
//! with a deadline on every wait, `write` and `group` commit batches, and `read` serves reads. All shards of a
//! `database` share its `pool` of connections, and its `monitor` reports other processes' commits.
//! `hk` is the shard-key hash.

mod backend_key;
mod budget;
mod bulk;
mod control;
mod database;
mod driver;
mod fast_poll;
mod group;
pub(crate) mod history;
mod maintenance;
mod monitor;
mod move_source;
mod move_target;
pub(crate) mod neighbours;
mod one_trip;
mod pool;
mod read;
mod remote;
pub(crate) mod replica;
mod schema;
mod server;
mod session;
mod standby;
mod trace;
mod transaction;
mod values;
mod write;

use std::error::Error;
use std::io;

use seawall_net::host::chain;
use seawall_policy::placement::hash::hk;
use tokio_postgres::error::SqlState;

pub(crate) use bulk::BulkConnection;
pub(crate) use control::{NOTIFY, control, schemas};
pub(crate) use database::Databases;
pub(crate) use monitor::Watch;
pub(crate) use move_source::PostgresSource;
pub(crate) use move_target::{PostgresTarget, drop_copy, finish_switchover, open_moved};
pub(crate) use read::ReadConnection;
pub(crate) use remote::RemotePools;
pub(crate) use schema::{Epochs, is_colocated, is_unused, open_shard, shards};
pub(crate) use server::Lag;
use server::ServerErrorKind;
pub use server::{HostSession, LagBound, RegionError, Server, ServerError, UrlError};
pub(crate) use standby::StandbyConnection;
pub(crate) use write::WriteConnection;

/// A shard's location on PostgreSQL.
#[derive(Debug, Clone)]
pub(crate) struct SchemaLocation {
    pub(crate) server: Server,
    pub(crate) schema: String,
}

/// An advisory lock shared by all processes that reach a schema by `store.url` rather than through a file. A
/// rollback would leave them without a shard.
fn direct_use_lock(schema: &str) -> i64 {
    hk(format!("named {schema}").as_bytes())
}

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

impl ServerError {
    /// Whether waiting may help: the server is down, starting, out of connections, or not yet promoted.
    /// False if it rejected the user, the database or the TLS settings.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        /// PgBouncer reports everything as a protocol violation, so only the text tells.
        const POOLER_WITHOUT_SERVER: [&str; 6] = [
            "cannot connect to server",
            "server login has been failing",
            "server conn crashed",
            "no more connections allowed",
            "_timeout",
            "shutting down",
        ];
        if self.kind != ServerErrorKind::Refused {
            return true;
        }
        let Some(error) = self.source.downcast_ref::<tokio_postgres::Error>() else { return false };
        match error.as_db_error() {
            Some(error) if *error.code() == SqlState::PROTOCOL_VIOLATION => {
                POOLER_WITHOUT_SERVER.iter().any(|text| error.message().contains(text))
            }
            Some(db_error) => is_server_lost(error) || *db_error.code() == SqlState::TOO_MANY_CONNECTIONS,
            // The driver reports this when it needs a writable server and finds a read-only one.
            None => {
                let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
                cause.is_some_and(|cause| cause.kind() == io::ErrorKind::PermissionDenied)
            }
        }
    }
}

/// Whether the connection broke or the server is stopping.
fn is_server_lost(error: &tokio_postgres::Error) -> bool {
    let is_lost = |state: &SqlState| ["08", "57P"].iter().any(|class| state.code().starts_with(class));
    error.is_closed() || error.code().is_some_and(is_lost)
}

/// Whether the error shows that a COMMIT sent after its statement has no effect. A pooler that has lost its server
/// reports a connection exception, and the server may have run everything.
fn has_aborted(error: &tokio_postgres::Error) -> bool {
    error.code().is_some_and(|state| !state.code().starts_with("08"))
}

fn is_lock_timeout(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE)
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
        _ if is_inactive(error) => {
            Some("the shard is being moved, or `seawall store move` has moved it away")
        }
        _ => None,
    }
}

/// The server's error, with the fix if one is known.
fn with_advice(error: &tokio_postgres::Error) -> String {
    advice(error).map_or_else(|| chain(error), |advice| format!("{}; {advice}", chain(error)))
}
