//! Creates and migrates the tables of a SQLite file.

use std::path::Path;

use rusqlite::Connection;

use crate::error::OpenError;
use crate::layout::address;
use crate::sql::dialect;
use crate::sql::postgres::SchemaLocation;
use crate::sql::schema::{
    APPLICATION_ID, FORMAT_UNSPLIT, FileKind, Identity, Migration, PrepareError, TABLES, inspect, read_meta,
    set_meta, transaction,
};

/// Creates the internal tables in an empty file, or validates an existing one, then applies missing
/// migrations. The caller must not hold a transaction; each step is its own, so a crash leaves a complete
/// version. A moved shard is left unchanged, and its new location and set id are returned.
pub(crate) fn migrate(
    connection: &Connection,
    path: &Path,
    identity: &Identity,
    migrations: &[Migration],
) -> Result<Option<(SchemaLocation, i64)>, PrepareError> {
    let location = path.display().to_string();
    let moved = transaction(connection, || {
        // Another process may have created the tables first.
        if inspect(connection, path)? == FileKind::Empty {
            create(connection, identity)?;
        }
        let meta = read_meta(connection)?;
        meta.check(&location, identity, migrations)?;
        Ok(address::from_meta(&meta)?.map(|location| (location, meta.number("id"))))
    })?;
    if moved.is_some() {
        return Ok(moved);
    }
    for migration in migrations {
        transaction(connection, || {
            let meta = read_meta(connection)?;
            if meta.number("schema") < i64::from(migration.version) {
                // It may have been retired since the last step.
                meta.check(&location, identity, migrations)?;
                connection
                    .execute_batch(&dialect::sqlite(migration.sql))
                    .and_then(|()| set_meta(connection, "schema", &migration.version.to_string()))
                    .map_err(|source| {
                        // A full disk is not the migration's fault.
                        if super::is_read_only(&source) {
                            return PrepareError::Engine(source);
                        }
                        let (location, version) = (location.clone(), migration.version);
                        OpenError::Migration { place: location, version, source: source.into() }.into()
                    })?;
            }
            Ok(())
        })?;
    }
    Ok(None)
}

fn create(connection: &Connection, identity: &Identity) -> Result<(), PrepareError> {
    connection.execute_batch(&dialect::sqlite(TABLES))?;
    for (name, value) in identity.initial_meta() {
        set_meta(connection, name, &value)?;
    }
    connection.pragma_update(None, "application_id", APPLICATION_ID)?;
    connection.pragma_update(None, "user_version", FORMAT_UNSPLIT)?;
    Ok(())
}
