//! Reading all that a place holds: whether it can be read, belongs there, and is the same as elsewhere.
//!
//! Each table gets a sum over its rows that does not depend on the engine or on the order in which they lie. So two places
//! hold the same when their sums are the same, without a connection between them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::{Connection, ErrorCode};
use seawall_net::auth::redact;
use seawall_policy::Clock;
use seawall_policy::placement::hash;
use seawall_policy::placement::spread::Shards;

use super::file::File;
use super::source::Source;
use super::table::{Table, bytes, plain};
use super::{MoveError, forward, spread};
use crate::files::Migration;
use crate::limits;
use crate::sql::postgres::{self, Place, Visit};
use crate::sql::schema::{Said, TABLES};
use crate::sql::{dialect, own, sqlite};
use crate::value::{Row, Rows};

/// What one table holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sum {
    /// The shard: `links-0`.
    pub shard: String,
    /// The table.
    pub table: String,
    /// Its rows.
    pub rows: u64,
    /// The sum of their hashes.
    pub sum: u64,
}

/// What a place holds.
#[derive(Debug, Default)]
pub struct Verified {
    /// Each table of each shard.
    pub tables: Vec<Sum>,
    /// What is wrong there, in words; at most a line for each table and each damage that SQLite reports.
    pub wrong: Vec<String>,
}

/// Reads everything that a data folder (`sqlite://DIR`) or a database (`postgres://…`) has of some sets, each shard as of one
/// moment. Blocks; must not be called from async code.
///
/// # Errors
/// A place that cannot be read at all.
pub fn verify(
    place: &str,
    password_file: Option<&Path>,
    sets: &[(&'static str, &'static [Migration])],
    clock: &Arc<dyn Clock>,
) -> Result<Verified, MoveError> {
    let mut all = Verified::default();
    match place.strip_prefix("sqlite://") {
        Some(folder) => {
            let folder = PathBuf::from(folder);
            for (set, _) in sets {
                let shard = |index: i64| format!("{set}-{index}");
                let path = |index: i64| folder.join(format!("{}.db", shard(index)));
                let mut there = 0;
                for index in (0..limits::SHARDS_MAX.into()).filter(|index| path(*index).exists()) {
                    match file(&mut all, &shard(index), &path(index)) {
                        // That is a finding, and the other files are still to be looked at.
                        Err(MoveError::File(error))
                            if error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt) =>
                        {
                            all.wrong.push(format!("{}: {}", shard(index), sqlite::advised(&error)));
                        }
                        shards => there = there.max(shards?),
                    }
                }
                // A database may have only some of them, a folder has all.
                let missing = (0..there).filter(|index| !path(*index).exists());
                all.wrong.extend(missing.map(|index| format!("{} is missing", shard(index))));
            }
        }
        None => {
            let server = forward::server(place, password_file);
            let server = server.map_err(|why| MoveError::Place { to: redact(place), why })?;
            for (set, migrations) in sets {
                let mut shards = postgres::shards(&server, clock, set)?;
                shards.sort_unstable();
                for index in shards {
                    let place = Place { server: server.clone(), schema: format!("{set}_{index}") };
                    schema(&mut all, &format!("{set}-{index}"), &place, migrations, clock)?;
                }
            }
        }
    }
    let is_nothing = all.tables.is_empty() && all.wrong.is_empty();
    if is_nothing { Err(MoveError::Nothing { path: place.into() }) } else { Ok(all) }
}

/// Gives how many shards the set has, as this one says.
fn file(all: &mut Verified, shard: &str, path: &Path) -> Result<i64, MoveError> {
    let source = File::open(path, 0)?;
    all.wrong.extend(source.damage()?.into_iter().map(|line| format!("{shard}: {line}")));
    let said = source.said()?;
    source.snapshot(|| {
        all.add(shard, &said, &source.tables, |table, after| Ok(source.page(table, after, None)?.rows))
    })?;
    Ok(said.number("shards"))
}

fn schema(
    all: &mut Verified,
    shard: &str,
    place: &Place,
    migrations: &[Migration],
    clock: &Arc<dyn Clock>,
) -> Result<(), MoveError> {
    let tables = made_by(migrations)?;
    let mut visit = Visit::new(place, clock)?;
    visit.define("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")?;
    let said = Said::of(&visit.ask(own::SAID.text, &[])?);
    all.add(shard, &said, &tables, |table, after| {
        let (text, args) = (tables[table].part(after.is_some(), false), after.map_or(&[][..], Row::values));
        Ok(visit.page(&text, args, limits::MOVE_ROWS_MAX, limits::MOVE_BYTES_MAX)?.rows)
    })
}

/// The tables that migrations lead to.
fn made_by(migrations: &[Migration]) -> Result<Vec<Table>, MoveError> {
    let connection = Connection::open_in_memory()?;
    for sql in [TABLES].into_iter().chain(migrations.iter().map(|migration| migration.sql)) {
        connection.execute_batch(&dialect::sqlite(sql))?;
    }
    Ok(Table::all(&connection)?.expect("tables of ours have keys"))
}

impl Verified {
    /// Adds all tables of a shard, whose rows `page` gives in the order of their keys.
    fn add(
        &mut self,
        shard: &str,
        said: &Said,
        tables: &[Table],
        mut page: impl FnMut(usize, Option<&Row>) -> Result<Rows, MoveError>,
    ) -> Result<(), MoveError> {
        let count = u32::try_from(said.number("shards")).unwrap_or(1).clamp(1, limits::SHARDS_MAX);
        let (placed, index) = (Shards::new(spread(said), count), said.number("shard"));
        for (number, table) in tables.iter().enumerate() {
            // A shard that has moved has left its tables under other names.
            let name = forward::in_use(table).to_owned();
            let mut sum = Sum { shard: shard.to_owned(), table: name, rows: 0, sum: 0 };
            let hk = table.columns.iter().position(|column| column == "hk");
            let mut strays = 0_u64;
            let mut after: Option<Row> = None;
            loop {
                let rows = page(number, after.as_ref())?;
                let Some(end) = rows.last() else { break };
                after = Some(table.key_of(end));
                for row in &rows {
                    sum.rows += 1;
                    sum.sum = sum.sum.wrapping_add(hash::of(&bytes(&plain(row))));
                    let is_stray = |hk: i64| i64::from(placed.shard_of(hk)) != index;
                    strays += u64::from(hk.and_then(|at| row.int(at).ok()).is_some_and(is_stray));
                }
            }
            if strays > 0 {
                self.wrong.push(format!("{shard}: {strays} rows of {} belong to other shards", sum.table));
            }
            self.tables.push(sum);
        }
        Ok(())
    }
}
