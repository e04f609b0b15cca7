//! The forwarding address that a moved shard leaves in its SQLite file.
//!
//! The address is written in the transaction that renames the shard's tables. Any process that uses the
//! SQLite file then gets an error, finds the address, and continues at the new location. Reads therefore need
//! no check beforehand, and can never be served from the old rows.
//!
//! ## One active location at a time
//!
//! Every read and write starts with the table `sw_shard`, and at most one side has a table of that name. A
//! switchover renames it away on the source, then activates it on the target in a second transaction. A
//! process that finds it on neither side performs that second step itself ([`finish_switchover`]), so a move
//! killed in between blocks no clients.
//!
//! Switchovers are numbered. The target gets the number with the last changes, the source gets it when it is
//! deactivated, and the second step requires both to match. Neither a process that missed two switchovers nor
//! an old copy of a SQLite file can therefore activate stale rows.

use std::path::Path;
use std::sync::Arc;

use seawall_policy::Clock;

use super::file;
use super::file::{INACTIVE_PREFIX, active_name};
use crate::error::OpenError;
use crate::layout::address::{PASSWORD_FILE, SWITCH, URL, from_meta, read_file_meta};
use crate::shard_core::Core;
use crate::sql::postgres::{self, SchemaLocation};
use crate::sql::schema::{read_meta, transaction};
use crate::sql::sqlite;
use crate::sql::sqlite::locked::retry_while_locked;

/// Finishes an interrupted switchover between a SQLite file and `location`, if there is one. Returns true if
/// the shard is at `location`.
pub(crate) fn finish_switchover(
    path: &Path,
    location: &SchemaLocation,
    clock: &Arc<dyn Clock>,
) -> Result<bool, OpenError> {
    let meta = read_file_meta(path)?;
    if !meta.0.contains_key(URL) {
        return Ok(false);
    }
    match postgres::finish_switchover(location, clock, meta.number("id"), meta.number(SWITCH))? {
        None => Ok(true),
        Some(switch) => reactivate(path, switch).map(|()| false),
    }
}

/// Whether a connection that was forwarded to `location` should return to the SQLite file. `is_inactive`
/// means that the server reported no such shard.
pub(crate) fn should_return_to_file(core: &Core, location: &SchemaLocation, is_inactive: bool) -> bool {
    let Some(path) = &core.file else { return false };
    let check = || match from_meta(&read_file_meta(path)?)? {
        Some(forwarded) if forwarded.to_string() == location.to_string() => match is_inactive {
            true => finish_switchover(path, location, &core.clock).map(|_| true),
            false => Ok(false),
        },
        _ => Ok(true),
    };
    check().unwrap_or_else(|error: OpenError| {
        core.record_write_failure(&error);
        false
    })
}

/// Reactivates a SQLite file's tables after the server gave up the shard in switchover `switch`. Does nothing
/// if another process already did.
pub(super) fn reactivate(path: &Path, switch: i64) -> Result<(), OpenError> {
    retry_while_locked(path, 0, || {
        let connection = sqlite::connect(path, false)?;
        sqlite::configure(&connection)?;
        transaction(&connection, || {
            let meta = read_meta(&connection)?;
            if !meta.0.contains_key(URL) {
                return Ok(());
            }
            if meta.number(SWITCH) != switch {
                return Err(OpenError::OtherFile { path: path.to_owned() }.into());
            }
            for name in file::tables(&connection, path)?.iter().map(active_name).chain(["sw_shard"]) {
                connection.execute_batch(&format!(
                    "ALTER TABLE \"{INACTIVE_PREFIX}{name}\" RENAME TO \"{name}\""
                ))?;
            }
            connection.execute("DELETE FROM sw_meta WHERE name IN ($1, $2)", [URL, PASSWORD_FILE])?;
            Ok(())
        })
    })
}
