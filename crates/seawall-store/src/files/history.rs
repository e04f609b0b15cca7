//! Reads a shard's history when its set is opened, and starts a new one in a restored database.

use std::sync::Arc;

use seawall_policy::Clock;

use crate::error::OpenError;
use crate::history::in_file;
use crate::installation::stamp;
use crate::layout::address;
use crate::sql::location::ShardLocation;
use crate::sql::postgres::history::Witness;
use crate::sql::postgres::replica::Replica;
use crate::sql::postgres::{self, Databases, SchemaLocation, Server};
use crate::sql::sqlite;
use crate::sql::sqlite::locked::retry_while_locked;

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
        Ok((in_file(&connection)?, address::moved_to(&connection)?))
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
