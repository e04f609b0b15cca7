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

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;
use seawall_policy::Clock;

use super::source::{Source, SwitchoverState};
use super::table::Table;
use super::transfer::{Cutover, LastChanges, Target};
use super::{MoveError, file};
use crate::error::OpenError;
use crate::files::retry_while_locked;
use crate::layout::ShardId;
use crate::shard::Core;
use crate::sql::postgres::{self, SchemaLocation, Server};
use crate::sql::schema::{PrepareError, ShardMeta, read_meta, transaction};
use crate::sql::sqlite;

/// Metadata key: the new location's URL, without a password.
pub(crate) const URL: &str = "moved_to";
/// Metadata key: the password file, if any.
pub(crate) const PASSWORD_FILE: &str = "moved_password_file";
/// Metadata key: the number of the last switchover.
pub(crate) const SWITCH: &str = "switch";
/// Name prefix of deactivated tables.
pub(super) const INACTIVE_PREFIX: &str = "moved_";

/// A move's cutover, which leaves these metadata entries as the forwarding address.
pub(super) struct Address<'a>(pub(super) &'a [(&'a str, String)]);

impl<S: Source, T: Target> Cutover<S, T> for Address<'_> {
    fn commit(
        &mut self,
        source: &S,
        target: &mut T,
        last: LastChanges<'_>,
    ) -> Result<Option<SwitchoverState>, MoveError> {
        let state = last.state(source)?;
        last.apply(target, Some(&state))?;
        source.deactivate(&[self.0, &[(SWITCH, state.switch.to_string())]].concat())?;
        Ok(Some(state))
    }
}

/// The location that a SQLite file's shard has moved to, or `None` if it is still in the SQLite file.
pub(crate) fn moved_to(connection: &Connection) -> Result<Option<SchemaLocation>, PrepareError> {
    // Runs before every group commit, so check one key first and read the rest only after a move.
    let has_moved = connection.prepare_cached("SELECT 1 FROM sw_meta WHERE name = $1")?.exists([URL])?;
    if has_moved { Ok(from_meta(&read_meta(connection)?)?) } else { Ok(None) }
}

/// Like [`moved_to`], from metadata that is already loaded.
pub(crate) fn from_meta(meta: &ShardMeta) -> Result<Option<SchemaLocation>, OpenError> {
    let Some(url) = meta.0.get(URL) else { return Ok(None) };
    let schema = ShardId::of(meta).schema_name(meta.0.get("set").map_or("", String::as_str));
    match server(url, meta.0.get(PASSWORD_FILE).map(Path::new)) {
        Ok(server) => Ok(Some(SchemaLocation { server, schema })),
        Err(reason) => Err(OpenError::Moved { shard: schema, to: url.clone(), why: reason }),
    }
}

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

pub(crate) fn read_file_meta(path: &Path) -> Result<ShardMeta, OpenError> {
    retry_while_locked(path, 0, || Ok(read_meta(&sqlite::connect(path, false)?)?))
}

/// Deactivates a SQLite file's tables by renaming them.
pub(super) fn deactivate(connection: &Connection, tables: &[Table]) -> rusqlite::Result<()> {
    let mut names = tables.iter().map(|table| table.name.as_str()).chain(["sw_shard"]);
    names.try_for_each(|name| {
        connection.execute_batch(&format!("ALTER TABLE \"{name}\" RENAME TO \"{INACTIVE_PREFIX}{name}\""))
    })
}

/// A table's name while it is active.
pub(super) fn active_name(table: &Table) -> &str {
    table.name.strip_prefix(INACTIVE_PREFIX).unwrap_or(&table.name)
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

/// Parses a server URL, with the password from a file.
pub(super) fn server(url: &str, password_file: Option<&Path>) -> Result<Server, String> {
    let password = password_file.map(password).transpose()?;
    let server = Server::parse(url, password.as_deref()).map_err(|error| error.to_string())?;
    Ok(server.with_password_file(password_file.unwrap_or(Path::new(""))))
}

/// Reads the first non-empty line.
fn password(file: &Path) -> Result<String, String> {
    let name = file.display();
    let text = fs::read_to_string(file).map_err(|error| format!("cannot read {name}: {error}"))?;
    let line = text.lines().map(str::trim).find(|line| !line.is_empty());
    line.map(str::to_owned).ok_or_else(|| format!("{name} contains no password"))
}
