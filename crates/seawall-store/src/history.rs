//! A shard's history: which sequence of commits its positions refer to.
//!
//! It is stored in `sw_meta` and read once, when the set is opened. Whatever makes a shard lose commits stores a
//! new one, and a process that then finds it changed stops using the set.

use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension};
use seawall_policy::Clock;

use crate::error::OpenError;
use crate::files::{ShardLocation, retry_while_locked};
use crate::moving::forward;
use crate::outdated::Outdated;
use crate::shard::Core;
use crate::sql::postgres::history::Witness;
use crate::sql::postgres::replica::Replica;
use crate::sql::postgres::{self, Databases, SchemaLocation, Server};
use crate::sql::sqlite;

/// Metadata key: the history, as the decimal text of a positive `i64`.
pub(crate) const KEY: &str = "history";

/// The history that a stored entry stands for. A shard without one has never lost commits.
pub(crate) fn parse(entry: Option<&str>) -> u64 {
    entry.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The history stored in a SQLite file.
pub(crate) fn in_file(connection: &Connection) -> rusqlite::Result<u64> {
    let mut statement = connection.prepare_cached("SELECT value FROM sw_meta WHERE name = $1")?;
    let entry: Option<String> = statement.query_row([KEY], |row| row.get(0)).optional()?;
    Ok(parse(entry.as_deref()))
}

/// Reads the history of a read-only shard that is being opened.
pub(crate) fn load_read_only(
    location: &ShardLocation,
    clock: &Arc<dyn Clock>,
) -> Result<(u64, Option<Replica>), OpenError> {
    match location {
        ShardLocation::Schema(schema) => {
            Replica::open(schema, clock).map(|found| (found.history, Some(found)))
        }
        ShardLocation::File(path) => {
            retry_while_locked(path, 0, || Ok((in_file(&sqlite::connect(path, false)?)?, None)))
        }
    }
}

/// Reads the history of a shard that is being opened. On PostgreSQL this may start a new one.
pub(crate) fn load(
    location: &ShardLocation,
    set: &'static str,
    databases: &Databases,
) -> Result<(u64, Witness), OpenError> {
    let on_server =
        |schema: &SchemaLocation| postgres::history::open(schema, set, &location.to_string(), databases);
    let path = match location {
        ShardLocation::Schema(schema) => return on_server(schema),
        ShardLocation::File(path) => path,
    };
    let (history, moved_to) = retry_while_locked(path, 0, || {
        let connection = sqlite::connect(path, false)?;
        Ok((in_file(&connection)?, forward::moved_to(&connection)?))
    })?;
    moved_to.as_ref().map_or(Ok((history, Witness::default())), on_server)
}

/// Declares that a PostgreSQL database was restored on purpose, and is the one to use from now on. Starts a new
/// history in each of its shards of `sets`, at an epoch above that of every other copy, and returns their names.
/// Running processes open their sets again. Blocks; must not be called from async code.
///
/// # Errors
/// If the database cannot be used. Repeating the call is safe.
pub fn adopt(database: &Server, sets: &[&str], clock: &Arc<dyn Clock>) -> Result<Vec<String>, OpenError> {
    let mut adopted = Vec::new();
    for set in sets {
        adopted.extend(postgres::history::restart_all(database, set, clock)?);
    }
    Ok(adopted)
}

impl Core {
    /// Marks the set as outdated unless `stored` is the history that it was opened in. Returns whether it is.
    pub(crate) fn check_history(&self, stored: u64) -> bool {
        if stored != self.history && !self.is_outdated() {
            let (shard, from) = (&self.name, self.history);
            tracing::warn!(shard, from, to = stored, "shard has a new history; commits may have been lost");
            self.metrics.history_changes.inc();
            self.outdated.raise(Outdated::Diverged);
        }
        stored == self.history
    }

    /// Whether the set must be opened again. Until then all reads and writes are rejected as busy.
    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.get().is_some()
    }
}
