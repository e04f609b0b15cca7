//! A table as a move sees it: rows in the order of their key, and the questions about them that both engines understand.

use std::collections::HashMap;

use rusqlite::Connection;

use crate::sql::codec;
use crate::value::{Row, Value};

/// One table of a shard.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) columns: Vec<String>,
    /// The columns of the primary key, in its order.
    pub(crate) key: Vec<usize>,
}

impl Table {
    /// All tables of a file but those that a move treats by themselves: what the shard says of itself, its head, and what
    /// moves keep there. The error is a table without a key.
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
            tables.push(Table { name, columns: columns.into_iter().map(|(name, _)| name).collect(), key });
        }
        Ok(Ok(tables))
    }

    /// The key of a row.
    pub(crate) fn key_of(&self, row: &Row) -> Row {
        Row::from(self.key.iter().map(|at| row.values()[*at].clone()).collect::<Vec<_>>())
    }

    /// The first row that is on one side only, or not the same on both, as a person finds it again; rows whose key is `excused`
    /// may be.
    pub(crate) fn differing(
        &self,
        ours: &[Row],
        theirs: &[Row],
        excused: impl Fn(&Row) -> bool,
    ) -> Option<String> {
        let mut left: HashMap<Vec<u8>, &Row> =
            theirs.iter().map(|row| (bytes(&self.key_of(row)), row)).collect();
        let is_odd = |row: &&Row| {
            let key = self.key_of(row);
            left.remove(&bytes(&key)) != Some(*row) && !excused(&key)
        };
        let odd = ours.iter().find(is_odd);
        let odd = odd.or_else(|| left.into_values().find(|row| !excused(&self.key_of(row))));
        odd.map(|row| format!("{} with the key {:?}", self.name, self.key_of(row).values()))
    }

    /// The columns, each behind `of`: `t."hk", t."code"`.
    pub(crate) fn columns(&self, of: &str) -> String {
        list(&self.columns, |name| format!("{of}\"{name}\""))
    }

    /// The same of the key's.
    pub(crate) fn keys(&self, of: &str) -> String {
        list(&self.key, |at| format!("{of}\"{}\"", self.columns[*at]))
    }

    /// Placeholders for a key, from `$first` on.
    pub(crate) fn places(&self, first: usize) -> String {
        list(&self.key, |at| {
            let number = self.key.iter().position(|other| other == at).unwrap_or(0);
            format!("${}", first + number)
        })
    }

    /// Rows in the order of their key: those behind one key, up to another, or all. The keys are the arguments.
    pub(crate) fn part(&self, is_after: bool, is_up_to: bool) -> String {
        let (columns, keys, bounds) = (self.columns(""), self.keys(""), self.bounds(is_after, is_up_to));
        format!("SELECT {columns} FROM \"{}\" {bounds} ORDER BY {keys}", self.name)
    }

    /// The WHERE of such a part.
    pub(crate) fn bounds(&self, is_after: bool, is_up_to: bool) -> String {
        let keys = self.keys("");
        let after = is_after.then(|| format!("({keys}) > ({})", self.places(1)));
        let second = if is_after { self.key.len() + 1 } else { 1 };
        let up_to = is_up_to.then(|| format!("({keys}) <= ({})", self.places(second)));
        let bounds: Vec<String> = after.into_iter().chain(up_to).collect();
        if bounds.is_empty() { String::new() } else { format!("WHERE {}", bounds.join(" AND ")) }
    }

    /// The greatest key.
    pub(crate) fn last(&self) -> String {
        let backwards = list(&self.key, |at| format!("\"{}\" DESC", self.columns[*at]));
        format!("SELECT {} FROM \"{}\" ORDER BY {backwards} LIMIT 1", self.keys(""), self.name)
    }
}

/// A row to be looked up by.
pub(crate) fn bytes(row: &Row) -> Vec<u8> {
    let mut bytes = Vec::new();
    codec::encode_row(&mut bytes, row);
    bytes
}

/// A row as every engine has it: SQLite has no booleans.
pub(crate) fn plain(row: &Row) -> Row {
    let value = |value: &Value| match value {
        Value::Bool(is) => Value::Int(i64::from(*is)),
        other => other.clone(),
    };
    Row::from(row.values().iter().map(value).collect::<Vec<_>>())
}

fn list<T>(of: &[T], text: impl Fn(&T) -> String) -> String {
    of.iter().map(text).collect::<Vec<_>>().join(", ")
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
    fn a_table_is_read_by_its_key_in_the_keys_order() {
        let made = tables(
            "CREATE TABLE t (b TEXT, x BLOB, a INTEGER, PRIMARY KEY (a, b)); CREATE TABLE sw_meta (n)",
        );
        let table = &made.unwrap()[0];
        assert_eq!(
            table.part(true, true),
            r#"SELECT "b", "x", "a" FROM "t" WHERE ("a", "b") > ($1, $2) AND ("a", "b") <= ($3, $4) ORDER BY "a", "b""#
        );
        assert_eq!(table.part(false, false), r#"SELECT "b", "x", "a" FROM "t"  ORDER BY "a", "b""#);
    }

    #[test]
    fn a_table_without_a_key_is_named() {
        assert_eq!(tables("CREATE TABLE t (a INTEGER)").unwrap_err(), "t");
    }
}
