//! The file that a shard has left, as the side that it may move back to. Its rows wait there in tables that nobody uses.

use std::borrow::Cow;

use rusqlite::params_from_iter;

use super::MoveError;
use super::file::{self, File};
use super::forward::{self, LEFT};
use super::source::{Changed, Head, Source};
use super::table::{Table, plain};
use super::way::Target;
use crate::files::Migration;
use crate::limits;
use crate::sql::dialect;
use crate::sql::schema::{TABLES, set_meta};
use crate::value::{Row, Rows, Value};

/// What a file says of itself once its rows are deleted.
pub(super) const COMPLETED: &str = "move_completed";

pub(super) struct Left(pub(super) File);

impl Left {
    /// Its tables, by the names they have where the shard is in use.
    pub(super) fn tables(&self) -> Vec<Table> {
        self.0
            .tables
            .iter()
            .map(|table| Table { name: forward::in_use(table).to_owned(), ..table.clone() })
            .collect()
    }

    /// Makes all tables anew and empty, as these migrations lead to them.
    pub(super) fn renew(&mut self, migrations: &[Migration]) -> Result<(), MoveError> {
        self.0.tables = self.0.transaction(|file| {
            let (connection, mut said) = (&file.connection, file.said()?);
            drop_tables(file)?;
            connection.execute_batch("DROP TABLE sw_meta")?;
            for sql in [TABLES].into_iter().chain(migrations.iter().map(|migration| migration.sql)) {
                connection.execute_batch(&dialect::sqlite(sql))?;
            }
            said.0.insert("schema".to_owned(), migrations.last().map_or(0, |last| last.version).to_string());
            said.0.iter().try_for_each(|(name, value)| set_meta(connection, name, value))?;
            let tables = file::tables(connection, &file.path)?;
            for table in &tables {
                // A migration may have put rows there, and the source has them too.
                connection.execute_batch(&format!("DELETE FROM \"{}\"", table.name))?;
            }
            forward::hide(connection, &tables)?;
            Ok(file::tables(connection, &file.path)?)
        })?;
        Ok(())
    }

    /// Deletes all but the address.
    pub(super) fn empty(&mut self) -> Result<(), MoveError> {
        self.0.transaction(|file| {
            drop_tables(file)?;
            Ok(set_meta(&file.connection, COMPLETED, "yes")?)
        })
    }

    /// Gives the room of what was deleted back to the disk.
    pub(super) fn shrink(&self) -> Result<(), MoveError> {
        self.0.connection.busy_timeout(limits::MOVE_STEP_TIME_MAX)?;
        Ok(self.0.connection.execute_batch("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")?)
    }
}

impl Target for Left {
    fn fit<'r>(&self, _: usize, rows: &'r [Row]) -> Cow<'r, [Row]> {
        rows.iter().map(plain).collect()
    }

    fn last(&mut self, table: usize) -> Result<Option<Row>, MoveError> {
        self.0.last(table)
    }

    fn add(&mut self, table: usize, rows: &[Row]) -> Result<(), MoveError> {
        self.0.transaction(|file| insert(file, &file.tables[table], rows))
    }

    fn take_over(
        &mut self,
        all: &[(usize, Changed)],
        head: Option<Head>,
    ) -> Result<Option<String>, MoveError> {
        self.0.transaction(|file| {
            for (table, changed) in all {
                if let Some(differing) = replace(file, &file.tables[*table], changed)? {
                    return Ok(Some(differing));
                }
            }
            if let Some(head) = head {
                file.connection.execute_batch(&head.write("sw_meta"))?;
            }
            Ok(None)
        })
    }

    fn part(&mut self, table: usize, after: Option<&Row>, up_to: Option<&Row>) -> Result<Rows, MoveError> {
        let text = self.0.tables[table].part(after.is_some(), up_to.is_some());
        let args: Vec<Value> = [after, up_to].into_iter().flatten().flat_map(Row::values).cloned().collect();
        Ok(self.0.rows(&text, &args, usize::MAX, usize::MAX)?.rows)
    }

    fn finish(&mut self, switch: i64) -> Result<(), MoveError> {
        Ok(forward::come_back(&self.0.path, switch)?)
    }
}

/// Makes changed rows as they are at the source; gives the first that is not so afterwards.
fn replace(file: &File, table: &Table, changed: &Changed) -> Result<Option<String>, MoveError> {
    let one = format!("FROM \"{}\" WHERE ({}) = ({})", table.name, table.keys(""), table.places(1));
    let mut delete = file.connection.prepare_cached(&format!("DELETE {one}"))?;
    for key in &changed.keys {
        delete.execute(params_from_iter(key.values()))?;
    }
    insert(file, table, &changed.rows)?;
    let (select, mut here) = (format!("SELECT {} {one}", table.columns("")), Rows::new());
    for key in &changed.keys {
        here.extend(file.rows(&select, key.values(), 1, usize::MAX)?.rows);
    }
    Ok(table.differing(&changed.rows.iter().map(plain).collect::<Rows>(), &here, |_| false))
}

fn insert(file: &File, table: &Table, rows: &[Row]) -> Result<(), MoveError> {
    let places = vec!["?"; table.columns.len()].join(", ");
    let text = format!("INSERT INTO \"{}\" ({}) VALUES ({places})", table.name, table.columns(""));
    let mut insert = file.connection.prepare_cached(&text)?;
    Ok(rows.iter().try_for_each(|row| insert.execute(params_from_iter(row.values())).map(drop))?)
}

/// Fails where the shard has come back meanwhile: then no table has such a name.
fn drop_tables(file: &File) -> Result<(), MoveError> {
    for name in file.tables.iter().map(forward::in_use).chain(["sw_shard"]) {
        file.connection.execute_batch(&format!("DROP TABLE \"{LEFT}{name}\""))?;
    }
    Ok(())
}
