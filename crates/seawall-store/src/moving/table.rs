//! Table metadata for moves, and key-ordered queries that work on both engines. `hk` is the shard-key hash.

use std::collections::HashMap;

use rusqlite::Connection;

use super::MoveError;
use crate::error::OpenError;
use crate::sql::schema::{Migration, TABLES};
use crate::sql::{codec, dialect};
use crate::value::{Row, Value};

#[derive(Debug, Clone)]
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) columns: Vec<String>,
    /// Indexes of the primary key columns, in key order.
    pub(crate) key: Vec<usize>,
    /// Limits range queries to these hashes, where they have no bound of their own.
    pub(crate) range: Option<(i64, i64)>,
}

impl Table {
    /// All tables of a SQLite file except those that a move handles separately: `sw_meta`, `sw_shard` and the
    /// change logs. The inner error names a table without a primary key.
    pub(crate) fn all(connection: &Connection) -> rusqlite::Result<Result<Vec<Table>, String>> {
        const ALL: &str = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'
             AND name NOT IN ('sw_meta', 'sw_shard', 'moved_sw_shard') AND name NOT LIKE 'sw\\_touched\\_%' ESCAPE '\\' ORDER BY name";
        const COLUMNS: &str = "SELECT name, pk FROM pragma_table_info($1) ORDER BY cid";
        let mut names = connection.prepare(ALL)?;
        let names: Vec<String> = names.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        let mut tables = Vec::new();
        for name in names {
            let mut columns = connection.prepare_cached(COLUMNS)?;
            let columns: Vec<(String, i64)> = columns
                .query_map([&name], |row| Ok((row.get(0)?, row.get(1)?)))?
                .collect::<rusqlite::Result<_>>()?;
            let mut key: Vec<usize> = (0..columns.len()).filter(|at| columns[*at].1 > 0).collect();
            key.sort_by_key(|at| columns[*at].1);
            if key.is_empty() {
                return Ok(Err(name));
            }
            let columns = columns.into_iter().map(|(name, _)| name).collect();
            tables.push(Table { name, columns, key, range: None });
        }
        Ok(Ok(tables))
    }

    /// The tables that `migrations` create, and the internal ones that [`Table::all`] includes.
    pub(crate) fn of(migrations: &[Migration]) -> Result<Vec<Table>, MoveError> {
        let connection = Connection::open_in_memory()?;
        for sql in [TABLES].into_iter().chain(migrations.iter().map(|migration| migration.sql)) {
            connection.execute_batch(&dialect::sqlite(sql))?;
        }
        Ok(Table::all(&connection)?
            .map_err(|table| OpenError::NoKey { place: "the set".to_owned(), table })?)
    }

    /// The index of the column `hk`.
    pub(crate) fn hk(&self) -> Option<usize> {
        self.columns.iter().position(|column| column == "hk")
    }

    /// Whether key order is hash order, so that a hash range is a key range.
    pub(crate) fn is_keyed_by_hash(&self) -> bool {
        self.hk() == Some(self.key[0])
    }

    pub(crate) fn key_of(&self, row: &Row) -> Row {
        Row::from(self.key.iter().map(|at| row.values()[*at].clone()).collect::<Vec<_>>())
    }

    /// Describes the first row that is missing on one side or differs, ignoring rows whose key is
    /// `is_ignored`.
    pub(crate) fn first_difference(
        &self,
        ours: &[Row],
        theirs: &[Row],
        is_ignored: impl Fn(&Row) -> bool,
    ) -> Option<String> {
        let mut unmatched: HashMap<Vec<u8>, &Row> =
            theirs.iter().map(|row| (row_bytes(&self.key_of(row)), row)).collect();
        let differs = |row: &&Row| {
            let key = self.key_of(row);
            unmatched.remove(&row_bytes(&key)) != Some(*row) && !is_ignored(&key)
        };
        let different = ours.iter().find(differs);
        let different =
            different.or_else(|| unmatched.into_values().find(|row| !is_ignored(&self.key_of(row))));
        different.map(|row| format!("{} with the key {:?}", self.name, self.key_of(row).values()))
    }

    /// The column list, each with `prefix`: `t."hk", t."code"`.
    pub(crate) fn columns(&self, prefix: &str) -> String {
        list(&self.columns, |name| format!("{prefix}\"{name}\""))
    }

    /// The same for the key columns.
    pub(crate) fn keys(&self, prefix: &str) -> String {
        list(&self.key, |at| format!("{prefix}\"{}\"", self.columns[*at]))
    }

    /// The join condition that rows of `t` and `c` have the same key.
    pub(crate) fn same_key(&self) -> String {
        let terms = self.key.iter().map(|at| format!("t.\"{0}\" = c.\"{0}\"", self.columns[*at]));
        terms.collect::<Vec<_>>().join(" AND ")
    }

    /// Placeholders for a key, starting at `$first`.
    pub(crate) fn placeholders(&self, first: usize) -> String {
        list(&self.key, |at| {
            let number = self.key.iter().position(|other| other == at).unwrap_or(0);
            format!("${}", first + number)
        })
    }

    /// A query for rows in key order, with optional exclusive lower and inclusive upper bounds. The bounding
    /// keys are its arguments.
    pub(crate) fn select_range(&self, is_after: bool, is_up_to: bool) -> String {
        let (columns, keys, bounds) = (self.columns(""), self.keys(""), self.bounds(is_after, is_up_to));
        format!("SELECT {columns} FROM \"{}\" {bounds} ORDER BY {keys}", self.name)
    }

    /// The WHERE clause of that query.
    pub(crate) fn bounds(&self, is_after: bool, is_up_to: bool) -> String {
        let keys = self.keys("");
        let after = is_after.then(|| format!("({keys}) > ({})", self.placeholders(1)));
        let second = if is_after { self.key.len() + 1 } else { 1 };
        let up_to = is_up_to.then(|| format!("({keys}) <= ({})", self.placeholders(second)));
        let after = after.or(self.range.map(|(first, _)| format!("hk >= {first}")));
        let up_to = up_to.or(self.range.map(|(_, last)| format!("hk <= {last}")));
        let bounds: Vec<String> = after.into_iter().chain(up_to).collect();
        if bounds.is_empty() { String::new() } else { format!("WHERE {}", bounds.join(" AND ")) }
    }

    /// A query for the greatest key.
    pub(crate) fn select_last_key(&self) -> String {
        let backwards = list(&self.key, |at| format!("\"{}\" DESC", self.columns[*at]));
        let (keys, bounds) = (self.keys(""), self.bounds(false, false));
        format!("SELECT {keys} FROM \"{}\" {bounds} ORDER BY {backwards} LIMIT 1", self.name)
    }

    /// A statement that deletes all rows, or those after the key in its arguments.
    pub(crate) fn delete_after(&self, is_after: bool) -> String {
        format!("DELETE FROM \"{}\" {}", self.name, self.bounds(is_after, false))
    }
}

/// Encodes a row for use as a map key or hash input.
pub(crate) fn row_bytes(row: &Row) -> Vec<u8> {
    let mut bytes = Vec::new();
    codec::encode_row(&mut bytes, row);
    bytes
}

/// Normalizes a row across engines: SQLite has no booleans.
pub(crate) fn normalize(row: &Row) -> Row {
    let value = |value: &Value| match value {
        Value::Bool(flag) => Value::Int(i64::from(*flag)),
        other => other.clone(),
    };
    Row::from(row.values().iter().map(value).collect::<Vec<_>>())
}

fn list<T>(items: &[T], text: impl Fn(&T) -> String) -> String {
    items.iter().map(text).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tables(sql: &str) -> Result<Vec<Table>, String> {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute_batch(sql).unwrap();
        Table::all(&connection).unwrap()
    }

    #[test]
    fn range_query_uses_primary_key_order() {
        let result = tables(
            "CREATE TABLE t (b TEXT, x BLOB, a INTEGER, PRIMARY KEY (a, b)); CREATE TABLE sw_meta (n)",
        );
        let table = &result.unwrap()[0];
        assert_eq!(
            table.select_range(true, true),
            r#"SELECT "b", "x", "a" FROM "t" WHERE ("a", "b") > ($1, $2) AND ("a", "b") <= ($3, $4) ORDER BY "a", "b""#
        );
        assert_eq!(table.select_range(false, false), r#"SELECT "b", "x", "a" FROM "t"  ORDER BY "a", "b""#);
    }

    #[test]
    fn table_without_primary_key_is_reported() {
        assert_eq!(tables("CREATE TABLE t (a INTEGER)").unwrap_err(), "t");
    }
}
