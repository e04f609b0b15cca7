//! PostgreSQL: the same tables, statements and answers as in a file, on a server.
//!
//! A shard is a schema `<set>_<index>` of one database. `server` finds the host that takes writes, `session` is a
//! connection with a limit on every wait, `write` and `group` take batches through a transaction, `read` answers questions.

mod arrival;
mod departure;
mod group;
mod read;
mod schema;
mod server;
mod session;
mod transaction;
mod upkeep;
mod values;
mod visit;
mod write;

use std::sync::atomic::Ordering;

use seawall_policy::placement::hash::hk;
use tokio_postgres::error::SqlState;

use crate::limits;
use crate::shard::Core;
use crate::types::Sql;
use crate::value::Value;
pub(crate) use arrival::{Arrival, bring_up_moved, settle, withdraw};
pub(crate) use departure::Departure;
pub(crate) use read::{Reading, look, watch};
pub(crate) use schema::{bring_up, epoch, is_together, shards};
pub use server::{Server, ServerError, UrlError};
use session::{Late, Session, call, plain};
use transaction::number;
pub(crate) use visit::Visit;
pub(crate) use write::Writing;

/// Where a shard is.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    pub(crate) server: Server,
    pub(crate) schema: String,
}

impl Place {
    fn connect(&self, core: &Core) -> Result<Session, ServerError> {
        let mut session = Session::open(&self.server, &self.schema, &core.name, &core.clock)?;
        let until = core.clock.now() + limits::CONNECT_TIME_MAX;
        if core.file.is_none() && !self.server.is_standby() {
            session
                .run(&[call(&SHARE, vec![self.named_lock()])], until)
                .map_err(|Late| self.server.silent())?;
        }
        if let Some(standbys) = core.standbys.as_ref().filter(|_| !self.server.is_standby()) {
            // Whoever has become the primary begins a history of its own.
            let told = session.run(&[plain(&TIMELINE)], until).map_err(|Late| self.server.silent())?;
            let timeline = told.answers.first().and_then(|answer| number(&answer.rows)).unwrap_or(0);
            standbys.timeline.store(timeline, Ordering::Release);
        }
        Ok(session)
    }

    /// An advisory lock, shared by all who have not come here through a file: a rollback would leave them without a shard.
    fn named_lock(&self) -> Value {
        hk(format!("named {}", self.schema).as_bytes()).into()
    }
}

const SHARE: Sql = Sql { name: "share a lock", text: "SELECT pg_advisory_lock_shared($1)::text" };

/// The primary's history: the first eight digits in the names of its log files.
const TIMELINE: Sql = Sql {
    name: "the primary's timeline",
    text: "SELECT ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int8",
};

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "schema {} of {}", self.schema, self.server)
    }
}

type Failure = super::Failure<tokio_postgres::Error>;

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Failure {
        /// Classes of errors that are the statement's own: data, constraints, syntax, names, sizes.
        const WRONG: [&str; 8] = ["0A", "21", "22", "23", "42", "44", "54", "P0"];
        let Some(said) = error.as_db_error() else { return Failure::Engine(error) };
        if *said.code() == SqlState::UNIQUE_VIOLATION {
            return Failure::Conflict;
        }
        // A migration has changed what a prepared statement returns; a new connection prepares it anew.
        let is_outdated = said.routine() == Some("RevalidateCachedQuery");
        match said.code().code().get(..2) {
            Some(class) if WRONG.contains(&class) && !is_outdated && !is_out_of_use(&error) => {
                Failure::Invalid(said.message().to_owned())
            }
            _ => Failure::Engine(error),
        }
    }
}

/// Whether the shard has moved away from here, or is not all here yet.
fn is_out_of_use(error: &tokio_postgres::Error) -> bool {
    error
        .as_db_error()
        .is_some_and(|said| *said.code() == SqlState::UNDEFINED_TABLE && said.message().contains("sw_shard"))
}

/// What to do about it, where we know.
fn advice(error: &tokio_postgres::Error) -> Option<&'static str> {
    match *error.code()? {
        SqlState::DISK_FULL => Some("make room on the server's disk"),
        SqlState::DATA_CORRUPTED => Some("promote a standby, or restore the database from a backup"),
        SqlState::INDEX_CORRUPTED => Some("make the index anew with REINDEX"),
        _ if is_out_of_use(error) => Some("if its move was rolled back, start without store.url"),
        _ => None,
    }
}

/// What the server said, and what to do about it.
fn advised(error: &tokio_postgres::Error) -> String {
    advice(error).map_or_else(|| chain(error), |advice| format!("{}; {advice}", chain(error)))
}

/// An error with all it came from, which its own text does not repeat.
fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
