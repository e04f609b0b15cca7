//! Inspects and prepares the SQLite files of a restored data directory. No process may be using them.

use std::path::Path;

use rusqlite::{Connection, ErrorCode};

use crate::error::OpenError;
use crate::layout::address;
use crate::sql::schema::{self, FileKind, Migration, PrepareError};
use crate::sql::sqlite;
use crate::sql::sqlite::locked::retry_while_locked;

/// What a restored shard's file says about itself.
#[derive(Debug)]
pub struct Summary {
    /// The URL, without a password, of the database that the shard has moved to.
    pub moved_to: Option<String>,
    /// Whether nothing was ever written to the shard.
    pub is_new: bool,
}

/// Checks that this build can open the shard at `path`. Returns `None` if its creation had only begun.
pub fn inspect(path: &Path, migrations: &[Migration]) -> Result<Option<Summary>, OpenError> {
    with_connection(path, |connection| {
        if schema::inspect(connection, path)? == FileKind::Empty {
            return Ok(None);
        }
        let meta = schema::read_meta(connection)?;
        let supported = migrations.last().map_or(0, |migration| migration.version);
        schema::check_version(&path.display().to_string(), "schema", meta.number("schema"), supported)?;
        // A shard that is not active here has no table of this name.
        let is_new =
            connection.query_row("SELECT seq = 0 FROM sw_shard", [], |row| row.get(0)).unwrap_or(false);
        Ok(Some(Summary { moved_to: meta.0.get(address::URL).cloned(), is_new }))
    })
}

/// Describes the first damage that SQLite finds in the file's pages, if any. The file may be in use.
pub fn find_corruption(path: &Path) -> Result<Option<String>, OpenError> {
    with_connection(path, |connection| {
        match connection.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0)) {
            // The first line only names the database.
            Ok(text) => Ok(text.lines().last().filter(|line| *line != "ok").map(str::to_owned)),
            Err(error) => match error.sqlite_error_code() {
                Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => Ok(Some(error.to_string())),
                _ => Err(error.into()),
            },
        }
    })
}

/// Starts a new history, so that state from after the restored time is not trusted.
pub fn start_history(path: &Path, history: i64) -> Result<(), OpenError> {
    with_connection(path, |connection| {
        sqlite::configure(connection)?;
        schema::transaction(connection, || {
            // The target of an unfinished move to PostgreSQL may have later rows. Without this key the move copies again.
            connection.execute(
                "DELETE FROM sw_meta WHERE name = 'moving_schema'
                 AND EXISTS (SELECT 1 FROM sw_meta WHERE name = 'moving_to' AND value LIKE 'postgres%')",
                [],
            )?;
            Ok(schema::set_meta(connection, "history", &history.to_string())?)
        })
    })
}

fn with_connection<T>(
    path: &Path,
    work: impl Fn(&Connection) -> Result<T, PrepareError>,
) -> Result<T, OpenError> {
    retry_while_locked(path, 0, || work(&sqlite::connect(path, false)?))
}
