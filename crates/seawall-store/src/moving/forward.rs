//! The address that a shard leaves behind when it moves.
//!
//! It stands in the file from the very transaction on that gives the shard's tables other names. Whoever works on the file,
//! in this process or another, then meets an error, finds the address, and goes on where the shard is now. So reads need
//! not ask first, and none can be answered from what was left behind.
//!
//! ## One place at a time
//!
//! Every read and every write begins at the table `sw_shard`, and at most one side has a table of that name. A switch takes
//! it from the source first, and gives it to the target in a second transaction. Whoever finds it on neither side does that
//! second step ([`settle`]), so nobody waits for a move that was killed in between.
//!
//! Switches are numbered. The target gets the number with the last changes, the source when it is left, and the second step
//! is done only where both agree. So neither a process that slept through two switches nor an old copy of a file puts rows
//! into use that are not the newest.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;
use seawall_policy::Clock;

use super::file;
use super::table::Table;
use crate::error::OpenError;
use crate::files::patiently;
use crate::shard::Core;
use crate::sql::postgres::{self, Place, Server};
use crate::sql::schema::{Said, Trouble, said, transaction};
use crate::sql::sqlite;

/// The URL, without a password.
pub(crate) const URL: &str = "moved_to";
/// The file that has the password, if there is one.
pub(crate) const PASSWORD_FILE: &str = "moved_password_file";
/// The number of the last switch.
pub(crate) const SWITCH: &str = "switch";
/// What the names of tables begin with that are out of use.
pub(super) const LEFT: &str = "moved_";

/// Where the shard of a file has gone; `None` as long as it is there.
pub(crate) fn of(connection: &Connection) -> Result<Option<Place>, Trouble> {
    // Asked before every group of writes; the rest is read only once.
    let has_moved = connection.prepare_cached("SELECT 1 FROM sw_meta WHERE name = $1")?.exists([URL])?;
    if has_moved { Ok(read(&said(connection)?)?) } else { Ok(None) }
}

/// The same from what the file says of itself.
pub(crate) fn read(said: &Said) -> Result<Option<Place>, OpenError> {
    let Some(url) = said.0.get(URL) else { return Ok(None) };
    let schema = format!("{}_{}", said.0.get("set").map_or("", String::as_str), said.number("shard"));
    match server(url, said.0.get(PASSWORD_FILE).map(Path::new)) {
        Ok(server) => Ok(Some(Place { server, schema })),
        Err(why) => Err(OpenError::Moved { shard: schema, to: url.clone(), why }),
    }
}

/// Does the last step of a switch between a file and the place it names, if one is left. True: the shard is at that place.
pub(crate) fn settle(path: &Path, place: &Place, clock: &Arc<dyn Clock>) -> Result<bool, OpenError> {
    let said = said_by(path)?;
    if !said.0.contains_key(URL) {
        return Ok(false);
    }
    match postgres::settle(place, clock, said.number("id"), said.number(SWITCH))? {
        None => Ok(true),
        Some(switch) => come_back(path, switch).map(|()| false),
    }
}

/// Whether whoever came to `place` through a file should begin at the file again. `is_out_of_use`: the
/// server has said that it has no such shard.
pub(crate) fn leads_back(core: &Core, place: &Place, is_out_of_use: bool) -> bool {
    let Some(path) = &core.file else { return false };
    let leads_back = || match read(&said_by(path)?)? {
        Some(named) if named.to_string() == place.to_string() => match is_out_of_use {
            true => settle(path, place, &core.clock).map(|_| true),
            false => Ok(false),
        },
        _ => Ok(true),
    };
    leads_back().unwrap_or_else(|error: OpenError| {
        core.failed(&error);
        false
    })
}

fn said_by(path: &Path) -> Result<Said, OpenError> {
    patiently(path, 0, || Ok(said(&sqlite::connect(path, false)?)?))
}

/// Puts a file's tables out of use.
pub(super) fn hide(connection: &Connection, tables: &[Table]) -> rusqlite::Result<()> {
    let mut names = tables.iter().map(|table| table.name.as_str()).chain(["sw_shard"]);
    names.try_for_each(|name| {
        connection.execute_batch(&format!("ALTER TABLE \"{name}\" RENAME TO \"{LEFT}{name}\""))
    })
}

/// What a table is called while it is in use.
pub(super) fn in_use(table: &Table) -> &str {
    table.name.strip_prefix(LEFT).unwrap_or(&table.name)
}

/// Puts a file's tables into use again, after the server has left the shard by this switch. Another may have been faster.
pub(super) fn come_back(path: &Path, switch: i64) -> Result<(), OpenError> {
    patiently(path, 0, || {
        let connection = sqlite::connect(path, false)?;
        sqlite::configure(&connection)?;
        transaction(&connection, || {
            let said = said(&connection)?;
            if !said.0.contains_key(URL) {
                return Ok(());
            }
            if said.number(SWITCH) != switch {
                return Err(OpenError::OtherFile { path: path.to_owned() }.into());
            }
            for name in file::tables(&connection, path)?.iter().map(in_use).chain(["sw_shard"]) {
                connection.execute_batch(&format!("ALTER TABLE \"{LEFT}{name}\" RENAME TO \"{name}\""))?;
            }
            connection.execute("DELETE FROM sw_meta WHERE name IN ($1, $2)", [URL, PASSWORD_FILE])?;
            Ok(())
        })
    })
}

/// The server that a URL names, with the password of a file.
pub(super) fn server(url: &str, password_file: Option<&Path>) -> Result<Server, String> {
    let password = password_file.map(password).transpose()?;
    Server::parse(url, password.as_deref()).map_err(|error| error.to_string())
}

/// The first line that says something.
fn password(file: &Path) -> Result<String, String> {
    let name = file.display();
    let text = fs::read_to_string(file).map_err(|error| format!("cannot read {name}: {error}"))?;
    let line = text.lines().map(str::trim).find(|line| !line.is_empty());
    line.map(str::to_owned).ok_or_else(|| format!("{name} holds no password"))
}
