//! Reads the forwarding address in a moved shard's metadata. `moving::forward` explains the switchover.

use std::fs;
use std::path::Path;

use rusqlite::Connection;

use super::ShardId;
use crate::error::OpenError;
use crate::sql::postgres::{SchemaLocation, Server};
use crate::sql::schema::{PrepareError, ShardMeta, read_meta};
use crate::sql::sqlite;
use crate::sql::sqlite::locked::retry_while_locked;

/// Metadata key: the new location's URL, without a password.
pub(crate) const URL: &str = "moved_to";
/// Metadata key: the password file, if any.
pub(crate) const PASSWORD_FILE: &str = "moved_password_file";
/// Metadata key: the number of the last switchover.
pub(crate) const SWITCH: &str = "switch";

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

pub(crate) fn read_file_meta(path: &Path) -> Result<ShardMeta, OpenError> {
    retry_while_locked(path, 0, || Ok(read_meta(&sqlite::connect(path, false)?)?))
}

/// Parses a server URL, with the password from a file.
pub(crate) fn server(url: &str, password_file: Option<&Path>) -> Result<Server, String> {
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
