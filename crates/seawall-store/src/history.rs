//! A shard's history: which sequence of commits its positions refer to.
//!
//! It is stored in `sw_meta` and read once, when the set is opened. Whatever makes a shard lose commits stores a
//! new one, and a process that then finds it changed stops using the set.

use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension};
use seawall_policy::Clock;

use crate::error::OpenError;
use crate::files::{ShardLocation, retry_while_locked};
use crate::installation::stamp;
use crate::moving::forward;
use crate::outdated::Outdated;
use crate::reader::ReadError;
use crate::shard::{Core, Shard};
use crate::sql::postgres::history::Witness;
use crate::sql::postgres::replica::Replica;
use crate::sql::postgres::{self, Databases, SchemaLocation, Server};
use crate::sql::sqlite;
use crate::types::{Freshness, Position, Sql};

/// Metadata key: the history, as the decimal text of a positive `i64`.
pub(crate) const KEY: &str = "history";
/// Metadata key: the history that the entry was written for, the one before it, and their last common position.
pub(crate) const FORK_KEY: &str = "history_fork";

/// Where a shard's history left the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    /// The previous history.
    pub previous: u64,
    /// The last of its positions that survived. Later ones were used again.
    pub position: Position,
}

impl Fork {
    pub(crate) fn entry(self, history: u64) -> String {
        format!("{history} {} {}", self.previous, self.position.0)
    }

    /// `None` if the entry is not that of `history`, as after a restore from a backup.
    fn parse(entry: &str, history: u64) -> Option<Fork> {
        let numbers: Vec<u64> = entry.split(' ').map_while(|number| number.parse().ok()).collect();
        let [own, previous, position] = numbers[..] else { return None };
        (own == history).then_some(Fork { previous, position: Position(position) })
    }
}

impl Shard {
    /// Where the shard's [history](Shard::history) began, if that was on a promoted or restored PostgreSQL server.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn fork(&self) -> Result<Option<Fork>, ReadError> {
        const ENTRY: Sql =
            Sql { name: "read the history's fork", text: "SELECT value FROM sw_meta WHERE name = $1" };
        if self.history() == 0 {
            return Ok(None);
        }
        let response = self.read(Freshness::Primary, &ENTRY, vec![FORK_KEY.into()]).await?;
        Ok(response.rows.first().and_then(|row| Fork::parse(row.text(0).ok()?, self.history())))
    }
}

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
/// generation and history in each of its shards of `sets`, at an epoch above that of every other copy, and returns their names.
/// Running processes open their sets again. Blocks; must not be called from async code.
///
/// # Errors
/// If the database cannot be used. Repeating the call is safe.
pub fn adopt(database: &Server, sets: &[&str], clock: &Arc<dyn Clock>) -> Result<Vec<String>, OpenError> {
    // First, because the new history makes processes read it.
    stamp::start_generation(database, sets, clock)?;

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
