//! Verifies a data directory or database: that every row is readable and in the right shard, with a checksum
//! per table.
//!
//! The checksum depends on neither the engine nor the row order, so two locations can be compared without a
//! connection between them. `hk` is the shard-key hash.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::{Connection, ErrorCode};
use seawall_net::auth::redact;
use seawall_policy::Clock;
use seawall_policy::placement::hash;
use seawall_policy::placement::spread::Shards;

use super::file::SqliteSource;
use super::source::Source;
use super::table::{Table, normalize, row_bytes};
use super::{MoveError, forward, spread};
use crate::files::Migration;
use crate::limits;
use crate::sql::postgres::{self, BulkConnection, SchemaLocation};
use crate::sql::schema::{ShardMeta, TABLES};
use crate::sql::{dialect, sqlite, statements};
use crate::value::{Row, Rows};

/// The row count and checksum of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableChecksum {
    /// The shard: `links-0`.
    pub shard: String,
    /// The table.
    pub table: String,
    /// The number of rows.
    pub rows: u64,
    /// The sum of the row hashes.
    pub sum: u64,
}

/// The result of [`verify`].
#[derive(Debug, Default)]
pub struct VerifyReport {
    /// Each table of each shard.
    pub tables: Vec<TableChecksum>,
    /// The problems found: at most one line per table, plus one per SQLite integrity error.
    pub wrong: Vec<String>,
}

/// Reads all shards of the given shard sets in a data directory (`sqlite://DIR`) or a database
/// (`postgres://…`), each in one snapshot. Blocks; must not be called from async code.
///
/// # Errors
/// If the location cannot be read at all.
pub fn verify(
    location: &str,
    password_file: Option<&Path>,
    sets: &[(&'static str, &'static [Migration])],
    clock: &Arc<dyn Clock>,
) -> Result<VerifyReport, MoveError> {
    let mut report = VerifyReport::default();
    match location.strip_prefix("sqlite://") {
        Some(dir) => {
            let dir = PathBuf::from(dir);
            for (set, _) in sets {
                let shard = |index: i64| format!("{set}-{index}");
                let path = |index: i64| dir.join(format!("{}.db", shard(index)));
                let mut shard_count = 0;
                for index in (0..limits::SHARDS_MAX.into()).filter(|index| path(*index).exists()) {
                    match verify_file(&mut report, &shard(index), &path(index)) {
                        // Corruption is a finding; continue with the other files.
                        Err(MoveError::File(error))
                            if error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt) =>
                        {
                            report.wrong.push(format!("{}: {}", shard(index), sqlite::with_advice(&error)));
                        }
                        shards => shard_count = shard_count.max(shards?),
                    }
                }
                // A database may hold a subset of the shards, but a data directory must hold all.
                let missing = (0..shard_count).filter(|index| !path(*index).exists());
                report.wrong.extend(missing.map(|index| format!("{} is missing", shard(index))));
            }
        }
        None => {
            let server = forward::server(location, password_file);
            let server = server.map_err(|reason| MoveError::Place { to: redact(location), why: reason })?;
            for (set, migrations) in sets {
                let mut shards = postgres::shards(&server, clock, set)?;
                shards.sort_unstable();
                for index in shards {
                    let location =
                        SchemaLocation { server: server.clone(), schema: format!("{set}_{index}") };
                    verify_schema(&mut report, &format!("{set}-{index}"), &location, migrations, clock)?;
                }
            }
        }
    }
    let is_empty = report.tables.is_empty() && report.wrong.is_empty();
    if is_empty { Err(MoveError::Nothing { path: redact(location).into() }) } else { Ok(report) }
}

/// Verifies one file, and returns the shard set's shard count as recorded in it.
fn verify_file(report: &mut VerifyReport, shard: &str, path: &Path) -> Result<i64, MoveError> {
    let source = SqliteSource::open(path, 0)?;
    report.wrong.extend(source.integrity_errors()?.into_iter().map(|line| format!("{shard}: {line}")));
    let meta = source.meta()?;
    source.snapshot(|| {
        report.add(shard, &meta, &source.tables, |table, after| Ok(source.page(table, after, None)?.rows))
    })?;
    Ok(meta.number("shards"))
}

fn verify_schema(
    report: &mut VerifyReport,
    shard: &str,
    location: &SchemaLocation,
    migrations: &[Migration],
    clock: &Arc<dyn Clock>,
) -> Result<(), MoveError> {
    let tables = tables_of(migrations)?;
    let mut connection = BulkConnection::snapshot(location, clock)?;
    let meta = ShardMeta::from_rows(&connection.query(statements::READ_META.text, &[])?);
    report.add(shard, &meta, &tables, |table, after| {
        let (text, args) =
            (tables[table].select_range(after.is_some(), false), after.map_or(&[][..], Row::values));
        Ok(connection.page(&text, args, limits::MOVE_ROWS_MAX, limits::MOVE_BYTES_MAX)?.rows)
    })
}

/// The tables that `migrations` create.
fn tables_of(migrations: &[Migration]) -> Result<Vec<Table>, MoveError> {
    let connection = Connection::open_in_memory()?;
    for sql in [TABLES].into_iter().chain(migrations.iter().map(|migration| migration.sql)) {
        connection.execute_batch(&dialect::sqlite(sql))?;
    }
    Ok(Table::all(&connection)?.expect("all our tables have a primary key"))
}

impl VerifyReport {
    /// Adds all tables of a shard. `page` returns their rows in key order.
    fn add(
        &mut self,
        shard: &str,
        meta: &ShardMeta,
        tables: &[Table],
        mut page: impl FnMut(usize, Option<&Row>) -> Result<Rows, MoveError>,
    ) -> Result<(), MoveError> {
        let count = u32::try_from(meta.number("shards")).unwrap_or(1).clamp(1, limits::SHARDS_MAX);
        let (placement, index) = (Shards::new(spread(meta), count), meta.number("shard"));
        for (number, table) in tables.iter().enumerate() {
            // A moved shard's tables remain under their inactive names.
            let name = forward::active_name(table).to_owned();
            let mut sum = TableChecksum { shard: shard.to_owned(), table: name, rows: 0, sum: 0 };
            let hk = table.columns.iter().position(|column| column == "hk");
            let mut misplaced = 0_u64;
            let mut after: Option<Row> = None;
            loop {
                let rows = page(number, after.as_ref())?;
                let Some(end) = rows.last() else { break };
                after = Some(table.key_of(end));
                for row in &rows {
                    sum.rows += 1;
                    sum.sum = sum.sum.wrapping_add(hash::of(&row_bytes(&normalize(row))));
                    let is_misplaced = |hk: i64| i64::from(placement.shard_of(hk)) != index;
                    misplaced += u64::from(hk.and_then(|at| row.int(at).ok()).is_some_and(is_misplaced));
                }
            }
            if misplaced > 0 {
                self.wrong.push(format!("{shard}: {misplaced} rows of {} belong to other shards", sum.table));
            }
            self.tables.push(sum);
        }
        Ok(())
    }
}

#[doc(hidden)]
#[deprecated = "use `TableChecksum`"]
pub type Sum = TableChecksum;

#[doc(hidden)]
#[deprecated = "use `VerifyReport`"]
pub type Verified = VerifyReport;
