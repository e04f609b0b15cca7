//! A shard's file, as the side that it moves out of.

use std::fs::{self, TryLockError};
use std::path::{Path, PathBuf};

use rusqlite::Connection;
use seawall_policy::Rng;

use super::source::{Changed, Page, Source, notes};
use super::table::Table;
use super::{MoveError, forward};
use crate::error::OpenError;
use crate::files::patiently;
use crate::limits;
use crate::sql::schema::{Found, Trouble, inspect, set_meta};
use crate::sql::sqlite::{self, is_busy};
use crate::value::{Row, Rows, Value};
use crate::writer::lock_pause;

/// The URL that a shard is moving to, and the version of its tables when that began.
const MOVING_TO: &str = "moving_to";
const MOVING_SCHEMA: &str = "moving_schema";

pub(super) struct File {
    pub(super) connection: Connection,
    pub(super) path: PathBuf,
    rng: Rng,
    pub(super) tables: Vec<Table>,
    /// What keeps other moves out.
    _held: Option<fs::File>,
}

impl File {
    pub(super) fn open(path: &Path, seed: u64) -> Result<File, OpenError> {
        patiently(path, seed, || {
            let connection = sqlite::connect(path, false)?;
            if inspect(&connection, path)? != Found::Ours {
                return Err(OpenError::NotOurs { place: path.display().to_string() }.into());
            }
            sqlite::configure(&connection)?;
            let tables = tables(&connection, path)?;
            Ok(File { connection, path: path.to_owned(), rng: Rng::new(seed), tables, _held: None })
        })
    }

    /// Opens it for one move alone. A server's lock is not enough: it ends for a move that stands still, which would wake up and
    /// write old rows over those of the next. Locks a file beside it, since closing the database itself would end SQLite's locks.
    pub(super) fn hold(path: &Path, seed: u64) -> Result<File, MoveError> {
        let lock = path.with_extension("move-lock");
        let held = fs::File::create(&lock)
            .map_err(TryLockError::Error)
            .and_then(|held| held.try_lock().map(|()| held));
        match held {
            Ok(held) => Ok(File { _held: Some(held), ..File::open(path, seed)? }),
            Err(TryLockError::WouldBlock) => Err(MoveError::Another { shard: path.display().to_string() }),
            Err(TryLockError::Error(why)) => {
                Err(MoveError::Place { to: lock.display().to_string(), why: why.to_string() })
            }
        }
    }

    /// Whether all changes were noted since a move to this place began. Then what it has copied can be gone on with.
    pub(super) fn is_noted(&self, to: &str) -> Result<bool, MoveError> {
        let said = self.said()?;
        match said.0.get(MOVING_TO) {
            Some(known) if known == to => {}
            None => return Ok(false),
            Some(other) => {
                let shard = self.path.display().to_string();
                return Err(MoveError::Elsewhere { shard, to: other.clone() });
            }
        }
        // Newer tables have no notes yet.
        Ok(said.number(MOVING_SCHEMA) == said.number("schema") && !self.has_lost_notes()?)
    }

    /// Has changes noted from now on, if the tables are still of this version.
    pub(super) fn begin(&mut self, to: &str, id: i64, schema: i64) -> Result<(), MoveError> {
        self.transaction(|source| {
            if source.said()?.number("schema") != schema {
                return Err(MoveError::Migrated { shard: source.path.display().to_string() });
            }
            source.forget_changes()?;
            let schema = schema.to_string();
            for (name, value) in [(MOVING_TO, to), (MOVING_SCHEMA, &schema), ("id", &id.to_string())] {
                set_meta(&source.connection, name, value)?;
            }
            let notes: Vec<String> = source.tables.iter().map(note_changes).collect();
            Ok(source.connection.execute_batch(&notes.concat())?)
        })
    }

    /// Whether nobody has fetched them for so long that some were not taken any more.
    fn has_lost_notes(&self) -> Result<bool, MoveError> {
        Ok(self.left()?.iter().any(|left| *left >= limits::MOVE_CHANGES_MAX))
    }

    /// What SQLite finds wrong with the file.
    pub(super) fn damage(&self) -> Result<Vec<String>, MoveError> {
        let mut check = self.connection.prepare("PRAGMA integrity_check")?;
        let lines: Vec<String> = check.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        Ok(lines.into_iter().filter(|line| line != "ok").collect())
    }

    fn lock(&mut self) -> Result<(), MoveError> {
        for _ in 0..limits::OPEN_TRIES_MAX {
            match self.connection.execute_batch("BEGIN IMMEDIATE") {
                Err(error) if is_busy(&error) => std::thread::sleep(lock_pause(&mut self.rng)),
                done => return Ok(done?),
            }
        }
        Err(OpenError::Locked { path: self.path.clone() }.into())
    }

    fn forget_changes(&self) -> Result<(), MoveError> {
        const OURS: &str = "SELECT type, name FROM sqlite_schema
             WHERE type IN ('trigger', 'table') AND name LIKE 'sw\\_touch%' ESCAPE '\\' ORDER BY type DESC";
        let mut ours = self.connection.prepare(OURS)?;
        let ours: Vec<(String, String)> =
            ours.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?.collect::<rusqlite::Result<_>>()?;
        for (kind, name) in ours {
            self.connection.execute_batch(&format!("DROP {kind} \"{name}\""))?;
        }
        self.connection.execute("DELETE FROM sw_meta WHERE name IN ($1, $2)", [MOVING_TO, MOVING_SCHEMA])?;
        Ok(())
    }
}

impl Source for File {
    fn tables(&self) -> &[Table] {
        &self.tables
    }

    fn rows(&self, text: &str, args: &[Value], most: usize, mut room: usize) -> Result<Page, MoveError> {
        let mut statement = self.connection.prepare_cached(text)?;
        for (at, value) in (1..).zip(args) {
            statement.raw_bind_parameter(at, value)?;
        }
        let columns = statement.column_count();
        let mut cursor = statement.raw_query();
        let mut rows = Rows::new();
        while rows.len() < most && room > 0 {
            let Some(found) = cursor.next()? else { return Ok(Page { rows, is_last: true }) };
            let value = |at| {
                sqlite::value(found.get_ref(at)?).map_err(|failure| match failure {
                    sqlite::Failure::Engine(error) => MoveError::File(error),
                    other => MoveError::Unreadable { path: self.path.clone(), what: format!("{other:?}") },
                })
            };
            let row = Row::from((0..columns).map(value).collect::<Result<Vec<_>, _>>()?);
            room = room.saturating_sub(row.values().iter().map(Value::size).sum());
            rows.push(row);
        }
        Ok(Page { rows, is_last: false })
    }

    /// How far the last note is from the first.
    fn left(&self) -> Result<Vec<u64>, MoveError> {
        self.numbers(|table| {
            let notes = notes(table);
            format!("SELECT coalesce((SELECT max(n) FROM \"{notes}\") - (SELECT min(n) FROM \"{notes}\"), 0)")
        })
    }

    fn forget(&self, done: &[(usize, Changed)]) -> Result<bool, MoveError> {
        // Looked at here, because only this makes room for new ones.
        if self.has_lost_notes()? {
            return Ok(false);
        }
        for (table, changed) in done {
            let text = format!("DELETE FROM \"{}\" WHERE n <= $1", notes(&self.tables[*table]));
            self.connection.prepare_cached(&text)?.execute([changed.last])?;
        }
        Ok(true)
    }

    fn snapshot<T>(&self, work: impl FnOnce() -> Result<T, MoveError>) -> Result<T, MoveError> {
        self.connection.execute_batch("BEGIN")?;
        let done = work();
        self.connection.execute_batch("ROLLBACK")?;
        done
    }

    fn transaction<T>(&mut self, work: impl FnOnce(&File) -> Result<T, MoveError>) -> Result<T, MoveError> {
        self.lock()?;
        let done = work(self).and_then(|done| {
            self.connection.execute_batch("COMMIT")?;
            Ok(done)
        });
        if !self.connection.is_autocommit() {
            // The first error is the one to tell.
            let _ = self.connection.execute_batch("ROLLBACK");
        }
        done
    }

    fn sync_commits(&self, sync: bool) -> Result<(), MoveError> {
        Ok(self.connection.pragma_update(None, "synchronous", if sync { "FULL" } else { "NORMAL" })?)
    }

    fn leave(&self, address: &[(&str, String)]) -> Result<(), MoveError> {
        self.forget_changes()?;
        forward::hide(&self.connection, &self.tables)?;
        Ok(address.iter().try_for_each(|(name, value)| set_meta(&self.connection, name, value))?)
    }

    fn stop_noting(&mut self) -> Result<(), MoveError> {
        self.transaction(File::forget_changes)
    }
}

/// The tables that move.
pub(super) fn tables(connection: &Connection, path: &Path) -> Result<Vec<Table>, Trouble> {
    Ok(Table::all(connection)?
        .map_err(|table| OpenError::NoKey { place: path.display().to_string(), table })?)
}

/// What is noted, when, and of which state of the row. A changed key is two rows.
const TRIGGERS: [(&str, &str, &str); 4] = [
    ("insert", "INSERT", "NEW"),
    ("update", "UPDATE", "NEW"),
    ("key", "UPDATE OF", "OLD"),
    ("delete", "DELETE", "OLD"),
];

fn note_changes(table: &Table) -> String {
    let (log, keys, most) = (notes(table), table.keys(""), limits::MOVE_CHANGES_MAX);
    let mut text = format!("CREATE TABLE \"{log}\" (n INTEGER PRIMARY KEY, {keys});");
    for (what, when, of) in TRIGGERS {
        let columns = if what == "key" { keys.as_str() } else { "" };
        let row = table.keys(&format!("{of}."));
        text.push_str(&format!(
            "CREATE TRIGGER \"sw_touch_{what}_{}\" AFTER {when} {columns} ON \"{}\"
             WHEN coalesce((SELECT max(n) FROM \"{log}\") - (SELECT min(n) FROM \"{log}\"), 0) < {most}
             BEGIN INSERT INTO \"{log}\" ({keys}) VALUES ({row}); END;",
            table.name, table.name
        ));
    }
    text
}
