//! A SQLite file as a target: the one that a shard has left, whose rows remain in deactivated tables, or a half of
//! a split.

use std::borrow::Cow;

use rusqlite::params_from_iter;

use super::MoveError;
use super::file::{self, INACTIVE_PREFIX, SqliteSource};
use super::forward;
use super::source::{ChangeBatch, Source, SwitchoverState};
use super::table::{Table, normalize};
use super::transfer::Target;
use crate::layout::control::Control;
use crate::limits;
use crate::sql::dialect;
use crate::sql::schema::{Migration, TABLES, set_meta};
use crate::value::{Row, Rows, Value};

/// Metadata key, set once the SQLite file's rows have been deleted.
pub(super) const COMPLETED: &str = "move_completed";

pub(super) struct SqliteTarget(pub(super) SqliteSource);

impl SqliteTarget {
    /// The SQLite file's tables, under their active names.
    pub(super) fn tables(&self) -> Vec<Table> {
        let active = |table: &Table| Table { name: file::active_name(table).to_owned(), ..table.clone() };
        self.0.tables.iter().map(active).collect()
    }

    /// Recreates all tables empty, at the schema version of `migrations`.
    pub(super) fn recreate_tables(&mut self, migrations: &[Migration]) -> Result<(), MoveError> {
        self.0.tables = self.0.transaction(|file| {
            let (connection, mut meta) = (&file.connection, file.meta()?);
            drop_tables(file)?;
            connection.execute_batch("DROP TABLE sw_meta")?;
            for sql in [TABLES].into_iter().chain(migrations.iter().map(|migration| migration.sql)) {
                connection.execute_batch(&dialect::sqlite(sql))?;
            }
            meta.0.insert("schema".to_owned(), migrations.last().map_or(0, |last| last.version).to_string());
            meta.0.iter().try_for_each(|(name, value)| set_meta(connection, name, value))?;
            let tables = file::tables(connection, &file.path)?;
            for table in &tables {
                // A migration may have inserted rows, which the source has too.
                connection.execute_batch(&format!("DELETE FROM \"{}\"", table.name))?;
            }
            file::deactivate(connection, &tables)?;
            Ok(file::tables(connection, &file.path)?)
        })?;
        Ok(())
    }

    /// Deletes everything except the forwarding address.
    pub(super) fn clear(&mut self) -> Result<(), MoveError> {
        self.0.transaction(|file| {
            drop_tables(file)?;
            Ok(set_meta(&file.connection, COMPLETED, "yes")?)
        })
    }

    /// Returns the freed space to the file system.
    pub(super) fn shrink(&self) -> Result<(), MoveError> {
        self.0.connection.busy_timeout(limits::MOVE_STEP_TIME_MAX)?;
        Ok(self.0.connection.execute_batch("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")?)
    }
}

impl Target for SqliteTarget {
    /// Otherwise the commit of the last changes might have to do the checkpoint.
    fn analyze(&mut self) -> Result<(), MoveError> {
        self.0.execute("PRAGMA wal_checkpoint(PASSIVE)")
    }

    fn convert<'r>(&self, _: usize, rows: &'r [Row]) -> Cow<'r, [Row]> {
        rows.iter().map(normalize).collect()
    }

    fn last_key(&mut self, table: usize) -> Result<Option<Row>, MoveError> {
        self.0.last_key(table)
    }

    fn delete_after(&mut self, table: usize, key: Option<&Row>) -> Result<(), MoveError> {
        self.0.transaction(|file| {
            let (text, args) =
                (file.tables[table].delete_after(key.is_some()), key.map_or(&[][..], Row::values));
            Ok(file.connection.execute(&text, params_from_iter(args)).map(drop)?)
        })
    }

    fn add(&mut self, table: usize, rows: &[Row]) -> Result<(), MoveError> {
        self.0.transaction(|file| insert(file, &file.tables[table], rows))
    }

    fn apply_changes(
        &mut self,
        changes: &[(usize, ChangeBatch)],
        state: Option<&SwitchoverState>,
    ) -> Result<Option<String>, MoveError> {
        self.0.transaction(|file| {
            for (table, changed) in changes {
                if let Some(differing) = replace(file, &file.tables[*table], changed)? {
                    return Ok(Some(differing));
                }
            }
            if let Some(state) = state {
                file.connection.execute_batch(&state.to_sql("sw_meta"))?;
            }
            Ok(None)
        })
    }

    fn read_range(
        &mut self,
        table: usize,
        after: Option<&Row>,
        up_to: Option<&Row>,
    ) -> Result<Rows, MoveError> {
        let text = self.0.tables[table].select_range(after.is_some(), up_to.is_some());
        let args: Vec<Value> = [after, up_to].into_iter().flatten().flat_map(Row::values).cloned().collect();
        Ok(self.0.rows(&text, &args, usize::MAX, usize::MAX)?.rows)
    }

    fn finish(&mut self, state: &SwitchoverState) -> Result<(), MoveError> {
        let Some(activation) = &state.activation else {
            return Ok(forward::reactivate(&self.0.path, state.switch)?);
        };
        // A process that opens the set may have been faster.
        self.0.transaction(
            |file| if (&file.connection).is_active()? { Ok(()) } else { file.execute(activation) },
        )
    }
}

/// Replaces changed rows with the source's versions. Returns the first row that differs afterwards.
fn replace(file: &SqliteSource, table: &Table, changed: &ChangeBatch) -> Result<Option<String>, MoveError> {
    let by_key = format!("FROM \"{}\" WHERE ({}) = ({})", table.name, table.keys(""), table.placeholders(1));
    let mut delete = file.connection.prepare_cached(&format!("DELETE {by_key}"))?;
    for key in &changed.keys {
        delete.execute(params_from_iter(key.values()))?;
    }
    insert(file, table, &changed.rows)?;
    let (select, mut stored) = (format!("SELECT {} {by_key}", table.columns("")), Rows::new());
    for key in &changed.keys {
        stored.extend(file.rows(&select, key.values(), 1, usize::MAX)?.rows);
    }
    Ok(table.first_difference(&changed.rows.iter().map(normalize).collect::<Rows>(), &stored, |_| false))
}

fn insert(file: &SqliteSource, table: &Table, rows: &[Row]) -> Result<(), MoveError> {
    let placeholders = vec!["?"; table.columns.len()].join(", ");
    let text = format!("INSERT INTO \"{}\" ({}) VALUES ({placeholders})", table.name, table.columns(""));
    let mut insert = file.connection.prepare_cached(&text)?;
    Ok(rows.iter().try_for_each(|row| insert.execute(params_from_iter(row.values())).map(drop))?)
}

/// Fails if the shard has moved back in the meantime, because the tables then have their active names.
fn drop_tables(file: &SqliteSource) -> Result<(), MoveError> {
    for name in file.tables.iter().map(file::active_name).chain(["sw_shard"]) {
        file.connection.execute_batch(&format!("DROP TABLE \"{INACTIVE_PREFIX}{name}\""))?;
    }
    Ok(())
}
