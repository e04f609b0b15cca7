//! A SQLite file as the source of a move.

use std::fs::{self, TryLockError};
use std::path::{Path, PathBuf};

use rusqlite::Connection;
use seawall_policy::Rng;

use super::MoveError;
use super::source::{ChangeBatch, Page, Source, change_log_name};
use super::table::Table;
use crate::error::OpenError;
use crate::limits;
use crate::sql::schema::{FileKind, PrepareError, inspect, set_meta};
use crate::sql::sqlite::locked::{lock_backoff, retry_while_locked};
use crate::sql::sqlite::{self, is_busy};
use crate::value::{Row, Rows, Value};

/// Metadata keys: the URL that the shard is moving to, and its schema version when the move began.
pub(super) const MOVING_TO: &str = "moving_to";
pub(super) const MOVING_SCHEMA: &str = "moving_schema";

/// Name prefix of deactivated tables.
pub(super) const INACTIVE_PREFIX: &str = "moved_";

pub(crate) struct SqliteSource {
    pub(super) connection: Connection,
    pub(super) path: PathBuf,
    rng: Rng,
    pub(super) tables: Vec<Table>,
    /// The lock that excludes other moves.
    _lock: Option<fs::File>,
}

impl SqliteSource {
    pub(crate) fn open(path: &Path, seed: u64) -> Result<SqliteSource, OpenError> {
        retry_while_locked(path, seed, || {
            let connection = sqlite::connect(path, false)?;
            if inspect(&connection, path)? != FileKind::Shard {
                return Err(OpenError::NotOurs { place: path.display().to_string() }.into());
            }
            sqlite::configure(&connection)?;
            let tables = tables(&connection, path)?;
            Ok(SqliteSource { connection, path: path.to_owned(), rng: Rng::new(seed), tables, _lock: None })
        })
    }

    /// Opens the SQLite file for one move exclusively. The server's lock is not enough: a stalled move loses
    /// it, and could wake up and overwrite the next move's rows with old ones. Locks a separate file, because
    /// closing a descriptor of the database would release SQLite's locks.
    pub(super) fn open_exclusive(path: &Path, seed: u64) -> Result<SqliteSource, MoveError> {
        let lock = lock(&path.with_extension("move-lock"), &path.display().to_string())?;
        Ok(SqliteSource { _lock: Some(lock), ..SqliteSource::open(path, seed)? })
    }

    /// Whether all changes have been captured since a move to `to` began, so that its copy can be resumed.
    pub(super) fn is_capturing(&self, to: &str) -> Result<bool, MoveError> {
        let meta = self.meta()?;
        match meta.0.get(MOVING_TO) {
            Some(current) if current == to => {}
            None => return Ok(false),
            Some(other) => {
                let shard = self.path.display().to_string();
                return Err(MoveError::Elsewhere { shard, to: other.clone() });
            }
        }
        // Tables added by a later migration have no triggers.
        Ok(meta.number(MOVING_SCHEMA) == meta.number("schema") && !self.has_overflowed()?)
    }

    /// Starts capturing changes, if the schema version is still `schema`.
    pub(super) fn start_capture(&mut self, to: &str, id: i64, schema: i64) -> Result<(), MoveError> {
        self.transaction(|source| {
            if source.meta()?.number("schema") != schema {
                return Err(MoveError::Migrated { shard: source.path.display().to_string() });
            }
            source.drop_capture()?;
            let schema = schema.to_string();
            for (name, value) in [(MOVING_TO, to), (MOVING_SCHEMA, &schema), ("id", &id.to_string())] {
                set_meta(&source.connection, name, value)?;
            }
            let statements: Vec<String> = source.tables.iter().map(capture_sql).collect();
            Ok(source.connection.execute_batch(&statements.concat())?)
        })
    }

    /// Whether a change log filled up because no move drained it, so that changes were lost.
    fn has_overflowed(&self) -> Result<bool, MoveError> {
        Ok(self.pending_changes()?.iter().any(|pending| *pending >= limits::MOVE_CHANGES_MAX))
    }

    /// The problems that SQLite's integrity check reports.
    pub(super) fn integrity_errors(&self) -> Result<Vec<String>, MoveError> {
        let mut check = self.connection.prepare("PRAGMA integrity_check")?;
        let lines: Vec<String> = check.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        Ok(lines.into_iter().filter(|line| line != "ok").collect())
    }

    fn lock(&mut self) -> Result<(), MoveError> {
        for _ in 0..limits::OPEN_TRIES_MAX {
            match self.connection.execute_batch("BEGIN IMMEDIATE") {
                Err(error) if is_busy(&error) => std::thread::sleep(lock_backoff(&mut self.rng)),
                result => return Ok(result?),
            }
        }
        Err(OpenError::Locked { path: self.path.clone() }.into())
    }

    fn drop_capture(&self) -> Result<(), MoveError> {
        const CAPTURE_OBJECTS: &str = "SELECT type, name FROM sqlite_schema
             WHERE type IN ('trigger', 'table') AND name LIKE 'sw\\_touch%' ESCAPE '\\' ORDER BY type DESC";
        let mut objects = self.connection.prepare(CAPTURE_OBJECTS)?;
        let objects: Vec<(String, String)> =
            objects.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect::<rusqlite::Result<_>>()?;
        for (kind, name) in objects {
            self.connection.execute_batch(&format!("DROP {kind} \"{name}\""))?;
        }
        self.connection.execute("DELETE FROM sw_meta WHERE name IN ($1, $2)", [MOVING_TO, MOVING_SCHEMA])?;
        Ok(())
    }
}

impl Source for SqliteSource {
    fn tables(&self) -> &[Table] {
        &self.tables
    }

    fn rows(
        &self,
        text: &str,
        args: &[Value],
        rows_max: usize,
        mut bytes_left: usize,
    ) -> Result<Page, MoveError> {
        let mut statement = self.connection.prepare_cached(text)?;
        for (at, value) in (1..).zip(args) {
            statement.raw_bind_parameter(at, value)?;
        }
        let columns = statement.column_count();
        let mut cursor = statement.raw_query();
        let mut rows = Rows::new();
        while rows.len() < rows_max && bytes_left > 0 {
            let Some(found) = cursor.next()? else { return Ok(Page { rows, is_last: true }) };
            let value = |at| {
                sqlite::value(found.get_ref(at)?).map_err(|failure| match failure {
                    sqlite::Failure::Engine(error) => MoveError::File(error),
                    other => MoveError::Unreadable { path: self.path.clone(), what: format!("{other:?}") },
                })
            };
            let row = Row::from((0..columns).map(value).collect::<Result<Vec<_>, _>>()?);
            bytes_left = bytes_left.saturating_sub(row.values().iter().map(Value::size).sum());
            rows.push(row);
        }
        Ok(Page { rows, is_last: false })
    }

    /// The distance between the first and the last change log entry.
    fn pending_changes(&self) -> Result<Vec<u64>, MoveError> {
        self.query_per_table(|table| {
            let log = change_log_name(table);
            format!("SELECT coalesce((SELECT max(n) FROM \"{log}\") - (SELECT min(n) FROM \"{log}\"), 0)")
        })
    }

    fn trim_log(&self, applied: &[(usize, ChangeBatch)]) -> Result<bool, MoveError> {
        // Check here, because only trimming makes room in the log and would hide an overflow.
        if self.has_overflowed()? {
            return Ok(false);
        }
        for (table, changed) in applied {
            let text = format!("DELETE FROM \"{}\" WHERE n <= $1", change_log_name(&self.tables[*table]));
            self.connection.prepare_cached(&text)?.execute([changed.last])?;
        }
        Ok(true)
    }

    fn snapshot<T>(&self, work: impl FnOnce() -> Result<T, MoveError>) -> Result<T, MoveError> {
        self.connection.execute_batch("BEGIN")?;
        let result = work();
        self.connection.execute_batch("ROLLBACK")?;
        result
    }

    fn transaction<T>(&mut self, work: impl FnOnce(&Self) -> Result<T, MoveError>) -> Result<T, MoveError> {
        self.lock()?;
        let result = work(self).and_then(|result| {
            self.connection.execute_batch("COMMIT")?;
            Ok(result)
        });
        if !self.connection.is_autocommit() {
            // Report the first error.
            let _ = self.connection.execute_batch("ROLLBACK");
        }
        result
    }

    fn sync_commits(&self, sync: bool) -> Result<(), MoveError> {
        Ok(self.connection.pragma_update(None, "synchronous", if sync { "FULL" } else { "NORMAL" })?)
    }

    fn deactivate(&self, address: &[(&str, String)]) -> Result<(), MoveError> {
        self.drop_capture()?;
        deactivate(&self.connection, &self.tables)?;
        Ok(address.iter().try_for_each(|(name, value)| set_meta(&self.connection, name, value))?)
    }

    fn execute(&self, sql: &str) -> Result<(), MoveError> {
        Ok(self.connection.execute_batch(sql)?)
    }

    fn stop_capture(&mut self) -> Result<(), MoveError> {
        self.transaction(SqliteSource::drop_capture)
    }
}

/// Excludes other splits from a set's files, until the result is dropped.
pub(super) fn lock_set(data: &Path, set: &str) -> Result<fs::File, MoveError> {
    lock(&data.join(format!("{set}.move-lock")), set)
}

fn lock(path: &Path, shard: &str) -> Result<fs::File, MoveError> {
    let file = fs::File::create(path).map_err(TryLockError::Error);
    file.and_then(|file| file.try_lock().map(|()| file)).map_err(|error| match error {
        TryLockError::WouldBlock => MoveError::Another { shard: shard.to_owned() },
        TryLockError::Error(error) => {
            MoveError::Place { to: path.display().to_string(), why: error.to_string() }
        }
    })
}

/// The tables to move.
pub(super) fn tables(connection: &Connection, path: &Path) -> Result<Vec<Table>, PrepareError> {
    Ok(Table::all(connection)?
        .map_err(|table| OpenError::NoKey { place: path.display().to_string(), table })?)
}

/// The capture triggers: name, event, and the row version whose key is logged. A key update logs two rows.
const TRIGGERS: [(&str, &str, &str); 4] = [
    ("insert", "INSERT", "NEW"),
    ("update", "UPDATE", "NEW"),
    ("key", "UPDATE OF", "OLD"),
    ("delete", "DELETE", "OLD"),
];

fn capture_sql(table: &Table) -> String {
    let (log, keys, changes_max) = (change_log_name(table), table.keys(""), limits::MOVE_CHANGES_MAX);
    let mut text = format!("CREATE TABLE \"{log}\" (n INTEGER PRIMARY KEY, {keys});");
    for (suffix, event, version) in TRIGGERS {
        let columns = if suffix == "key" { keys.as_str() } else { "" };
        let row = table.keys(&format!("{version}."));
        text.push_str(&format!(
            "CREATE TRIGGER \"sw_touch_{suffix}_{}\" AFTER {event} {columns} ON \"{}\"
             WHEN coalesce((SELECT max(n) FROM \"{log}\") - (SELECT min(n) FROM \"{log}\"), 0) < {changes_max}
             BEGIN INSERT INTO \"{log}\" ({keys}) VALUES ({row}); END;",
            table.name, table.name
        ));
    }
    text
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
