//! The file that a shard moves out of, while others go on working on it.
//!
//! Triggers note the key of every row that anybody changes. They belong to the file, so no process that writes to it need
//! know of the move.

use std::path::{Path, PathBuf};

use rusqlite::Connection;
use seawall_policy::Rng;

use super::MoveError;
use super::forward;
use super::table::Table;
use crate::error::OpenError;
use crate::files::judge;
use crate::limits;
use crate::sql::postgres::Head;
use crate::sql::schema::{Found, Said, Trouble, inspect, said, set_meta};
use crate::sql::sqlite::{self, is_busy};
use crate::value::{Row, Rows, Value};
use crate::writer::lock_pause;

/// The URL that a shard is moving to, and the version of its tables when that began.
const MOVING_TO: &str = "moving_to";
const MOVING_SCHEMA: &str = "moving_schema";
/// What a moved shard's tables are called.
pub(crate) const LEFT: &str = "moved_";

/// How much of a table has been copied.
#[derive(Debug, Clone)]
pub(crate) enum Reach {
    Nothing,
    UpTo(Row),
    All,
}

/// Some rows in the order of their keys.
pub(crate) struct Page {
    pub(crate) rows: Rows,
    /// There were no more behind them.
    pub(crate) is_last: bool,
}

/// Rows that were changed, as they are now.
pub(crate) struct Changed {
    /// The last note that was read, and whether there were no others.
    pub(crate) last: i64,
    pub(crate) is_all: bool,
    pub(crate) keys: Rows,
    /// Of these keys those that are there.
    pub(crate) rows: Rows,
}

pub(crate) struct Source {
    connection: Connection,
    path: PathBuf,
    rng: Rng,
    pub(crate) tables: Vec<Table>,
}

impl Source {
    pub(crate) fn open(path: &Path, seed: u64) -> Result<Source, MoveError> {
        let opened = || -> Result<Source, Trouble> {
            let connection = sqlite::connect(path, false)?;
            if inspect(&connection, path)? != Found::Ours {
                return Err(OpenError::NotOurs { place: path.display().to_string() }.into());
            }
            sqlite::configure(&connection)?;
            let tables = Table::all(&connection)?
                .map_err(|table| OpenError::NoKey { place: path.display().to_string(), table })?;
            Ok(Source { connection, path: path.to_owned(), rng: Rng::new(seed), tables })
        };
        opened().map_err(|trouble| match trouble {
            Trouble::Verdict(verdict) => verdict.into(),
            Trouble::Engine(error) => judge(path, error).into(),
        })
    }

    pub(crate) fn said(&self) -> Result<Said, MoveError> {
        Ok(said(&self.connection)?)
    }

    /// Whether all changes were noted since a move to this place began. Then what it has copied can be gone on with.
    pub(crate) fn is_noted(&self, to: &str) -> Result<bool, MoveError> {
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
    pub(crate) fn begin(&mut self, to: &str, id: i64, schema: i64) -> Result<(), MoveError> {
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

    /// Changes that are noted and were not taken over, of all tables together.
    pub(crate) fn backlog(&self) -> Result<u64, MoveError> {
        Ok(self.left()?.iter().sum())
    }

    /// The same of each table: how far its last note is from its first.
    fn left(&self) -> Result<Vec<u64>, MoveError> {
        self.numbers(|table| {
            let notes = notes(table);
            format!("SELECT coalesce((SELECT max(n) FROM \"{notes}\") - (SELECT min(n) FROM \"{notes}\"), 0)")
        })
    }

    /// The rows of each table.
    pub(crate) fn counts(&self) -> Result<Vec<u64>, MoveError> {
        self.numbers(|table| format!("SELECT count(*) FROM \"{}\"", table.name))
    }

    /// What a statement that gives one number gives for each table.
    fn numbers(&self, text: impl Fn(&Table) -> String) -> Result<Vec<u64>, MoveError> {
        let number = |table| {
            let mut statement = self.connection.prepare_cached(&text(table))?;
            Ok(statement.query_row([], |row| row.get::<_, i64>(0))?.cast_unsigned())
        };
        self.tables.iter().map(number).collect()
    }

    /// Some rows behind a key, up to another.
    pub(crate) fn page(
        &self,
        table: usize,
        after: Option<&Row>,
        up_to: Option<&Row>,
    ) -> Result<Page, MoveError> {
        let text = self.tables[table].part(after.is_some(), up_to.is_some());
        let args: Vec<Value> = [after, up_to].into_iter().flatten().flat_map(Row::values).cloned().collect();
        self.rows(&text, &args, limits::MOVE_ROWS_MAX, limits::MOVE_BYTES_MAX)
    }

    /// The greatest key of a table.
    pub(crate) fn last(&self, table: usize) -> Result<Option<Row>, MoveError> {
        Ok(self.rows(&self.tables[table].last(), &[], 1, usize::MAX)?.rows.pop())
    }

    /// The first changes that are noted of a table, as far as it was copied; none if there are none. Together with it one
    /// snapshot, if the caller has begun one.
    pub(crate) fn changed(
        &self,
        table: usize,
        reach: &Reach,
        most: usize,
    ) -> Result<Option<Changed>, MoveError> {
        let table = &self.tables[table];
        let (log, keys) = (notes(table), table.keys(""));
        let last = format!("SELECT max(n), count(*) FROM (SELECT n FROM \"{log}\" ORDER BY n LIMIT {most})");
        let (last, count): (Option<i64>, i64) =
            self.connection.prepare_cached(&last)?.query_row([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let (Some(last), is_all) = (last, (count as usize) < most) else { return Ok(None) };
        let mut args = vec![Value::Int(last)];
        let mut noted = format!("SELECT DISTINCT {keys} FROM \"{log}\" WHERE n <= $1");
        match reach {
            // What is not copied yet will be, as it is then.
            Reach::Nothing => {
                return Ok(Some(Changed { last, is_all, keys: Rows::new(), rows: Rows::new() }));
            }
            Reach::UpTo(key) => {
                noted = format!("{noted} AND ({keys}) <= ({})", table.places(2));
                args.extend_from_slice(key.values());
            }
            Reach::All => {}
        }
        // Joined, so that the whole key finds each row: an IN would use its first column alone, while writers wait.
        let is_it = table.key.iter().map(|at| format!("t.\"{0}\" = c.\"{0}\"", table.columns[*at]));
        let there = format!(
            "SELECT {} FROM ({noted}) AS c CROSS JOIN \"{}\" AS t ON {}",
            table.columns("t."),
            table.name,
            is_it.collect::<Vec<_>>().join(" AND ")
        );
        let all = |text: &str| self.rows(text, &args, usize::MAX, usize::MAX);
        Ok(Some(Changed { last, is_all, keys: all(&noted)?.rows, rows: all(&there)?.rows }))
    }

    /// The keys behind one, up to another, of rows that were changed and not taken over yet; each as often as it was.
    pub(crate) fn noted(
        &self,
        table: usize,
        after: Option<&Row>,
        up_to: Option<&Row>,
    ) -> Result<Rows, MoveError> {
        let table = &self.tables[table];
        let bounds = table.bounds(after.is_some(), up_to.is_some());
        let text = format!("SELECT {} FROM \"{}\" {bounds}", table.keys(""), notes(table));
        let args: Vec<Value> = [after, up_to].into_iter().flatten().flat_map(Row::values).cloned().collect();
        Ok(self.rows(&text, &args, usize::MAX, usize::MAX)?.rows)
    }

    /// What SQLite finds wrong with the file.
    pub(crate) fn damage(&self) -> Result<Vec<String>, MoveError> {
        let mut check = self.connection.prepare("PRAGMA integrity_check")?;
        let lines: Vec<String> = check.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?;
        Ok(lines.into_iter().filter(|line| line != "ok").collect())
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

    /// Takes away notes that were worked off, inside of a transaction. False if others were lost: then it must all begin anew.
    pub(crate) fn forget(&self, done: &[(usize, Changed)]) -> Result<bool, MoveError> {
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

    /// Whether commits wait for the disk. Without it a power cut may undo the last ones.
    pub(crate) fn sync_commits(&self, sync: bool) -> Result<(), MoveError> {
        Ok(self.connection.pragma_update(None, "synchronous", if sync { "FULL" } else { "NORMAL" })?)
    }

    /// One moment for all that is read inside.
    pub(crate) fn snapshot<T>(&self, work: impl FnOnce() -> Result<T, MoveError>) -> Result<T, MoveError> {
        self.connection.execute_batch("BEGIN")?;
        let done = work();
        self.connection.execute_batch("ROLLBACK")?;
        done
    }

    /// Nobody else writes until the work is done, and all of it is undone if it fails.
    pub(crate) fn transaction<T>(
        &mut self,
        work: impl FnOnce(&Source) -> Result<T, MoveError>,
    ) -> Result<T, MoveError> {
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

    fn lock(&mut self) -> Result<(), MoveError> {
        for _ in 0..limits::OPEN_TRIES_MAX {
            match self.connection.execute_batch("BEGIN IMMEDIATE") {
                Err(error) if is_busy(&error) => std::thread::sleep(lock_pause(&mut self.rng)),
                done => return Ok(done?),
            }
        }
        Err(OpenError::Locked { path: self.path.clone() }.into())
    }

    /// The shard's own row.
    pub(crate) fn head(&self) -> Result<Head, MoveError> {
        Ok(self.connection.query_row("SELECT epoch, seq, trimmed FROM sw_shard", [], |row| {
            Ok(Head { epoch: row.get(0)?, seq: row.get(1)?, trimmed: row.get(2)? })
        })?)
    }

    /// The shard is elsewhere once this is committed. Its old tables stay, under names that nobody uses.
    pub(crate) fn leave(&self, to: &str, password_file: Option<&Path>) -> Result<(), MoveError> {
        self.forget_changes()?;
        for name in self.tables.iter().map(|table| table.name.as_str()).chain(["sw_shard"]) {
            self.connection.execute_batch(&format!("ALTER TABLE \"{name}\" RENAME TO \"{LEFT}{name}\""))?;
        }
        if let Some(file) = password_file {
            set_meta(&self.connection, forward::PASSWORD_FILE, &file.display().to_string())?;
        }
        Ok(set_meta(&self.connection, forward::URL, to)?)
    }

    /// Takes the move back: changes are noted no longer, and whoever is moving the shard finds that out before it leaves.
    /// False if it has left already.
    pub(crate) fn take_back(&mut self) -> Result<bool, MoveError> {
        self.transaction(|source| {
            let has_left = source.said()?.0.contains_key(forward::URL);
            if !has_left {
                source.forget_changes()?;
            }
            Ok(!has_left)
        })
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

/// What is noted, when, and of which state of the row. A changed key is two rows.
const TRIGGERS: [(&str, &str, &str); 4] = [
    ("insert", "INSERT", "NEW"),
    ("update", "UPDATE", "NEW"),
    ("key", "UPDATE OF", "OLD"),
    ("delete", "DELETE", "OLD"),
];

fn notes(table: &Table) -> String {
    format!("sw_touched_{}", table.name)
}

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
