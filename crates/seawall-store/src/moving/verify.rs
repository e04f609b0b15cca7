//! Verifies a data directory or database: that every row is readable and in the right shard, with a checksum
//! per table.
//!
//! The checksum depends on neither the engine nor the row order, so two locations can be compared without a
//! connection between them. `hk` is the shard-key hash.

use std::path::Path;
use std::sync::Arc;

use rusqlite::ErrorCode;
use seawall_net::auth::redact;
use seawall_policy::Clock;
use seawall_policy::placement::hash;

use super::file::SqliteSource;
use super::source::Source;
use super::table::{Table, normalize, row_bytes};
use super::{MoveError, file};
use crate::error::OpenError;
use crate::layout::{Found, Layout, Placement, Storage, Survey, address};
use crate::limits;
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{BulkConnection, SchemaLocation};
use crate::sql::schema::{Migration, ShardMeta, spread};
use crate::sql::{sqlite, statements};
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
    let server;
    let storage = match location.strip_prefix("sqlite://") {
        Some(dir) => Storage::Directory(Path::new(dir)),
        None => {
            let parsed = address::server(location, password_file);
            server = [parsed.map_err(|reason| MoveError::Place { to: redact(location), why: reason })?];
            Storage::Databases(&server)
        }
    };
    for (set, migrations) in sets {
        let survey = Survey::take(&storage, set, clock)?;
        // Copies and retired shards are skipped.
        let is_current = |found: &&Found| match survey.layout() {
            Some(layout) => layout.get(found.id).is_some(),
            None => found.id.generation == 0,
        };
        for found in survey.found.iter().filter(is_current) {
            let shard = Verifying { name: format!("{set}-{}", found.id.index), layout: survey.layout() };
            let result = match &found.location {
                ShardLocation::File(path) => verify_file(&mut report, &shard, path),
                ShardLocation::Schema(location) => {
                    verify_schema(&mut report, &shard, location, migrations, clock)
                }
            };
            match result {
                // Corruption is a finding; continue with the other files.
                Err(MoveError::File(error))
                    if error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt) =>
                {
                    report.wrong.push(format!("{}: {}", shard.name, sqlite::with_advice(&error)));
                }
                other => other?,
            }
        }
        // A database may hold a subset of the shards, but a data directory must hold all.
        if let (Storage::Directory(_), Some(layout)) = (storage, survey.layout_or_original()) {
            let missing = layout.entries.iter().filter(|entry| survey.all(entry.id).is_empty());
            report.wrong.extend(missing.map(|entry| format!("{set}-{} is missing", entry.id.index)));
        }
    }
    let is_empty = report.tables.is_empty() && report.wrong.is_empty();
    if is_empty { Err(MoveError::Nothing { path: redact(location).into() }) } else { Ok(report) }
}

struct Verifying<'a> {
    name: String,
    /// The set's layout, if it has had a cutover.
    layout: Option<&'a Layout>,
}

fn verify_file(report: &mut VerifyReport, shard: &Verifying<'_>, path: &Path) -> Result<(), MoveError> {
    let source = SqliteSource::open(path, 0)?;
    report.wrong.extend(source.integrity_errors()?.into_iter().map(|line| format!("{}: {line}", shard.name)));
    let meta = source.meta()?;
    source.snapshot(|| {
        report.add(shard, &meta, &source.tables, |table, after| Ok(source.page(table, after, None)?.rows))
    })
}

fn verify_schema(
    report: &mut VerifyReport,
    shard: &Verifying<'_>,
    location: &SchemaLocation,
    migrations: &[Migration],
    clock: &Arc<dyn Clock>,
) -> Result<(), MoveError> {
    let tables = Table::of(migrations)?;
    let mut connection = BulkConnection::snapshot(location, clock)?;
    let meta = ShardMeta::from_rows(&connection.query(statements::READ_META.text, &[])?);
    report.add(shard, &meta, &tables, |table, after| {
        let (text, args) =
            (tables[table].select_range(after.is_some(), false), after.map_or(&[][..], Row::values));
        Ok(connection.page(&text, args, limits::MOVE_ROWS_MAX, limits::MOVE_BYTES_MAX)?.rows)
    })
}

impl VerifyReport {
    /// Adds all tables of a shard. `page` returns their rows in key order.
    fn add(
        &mut self,
        Verifying { name: shard, layout }: &Verifying<'_>,
        meta: &ShardMeta,
        tables: &[Table],
        mut page: impl FnMut(usize, Option<&Row>) -> Result<Rows, MoveError>,
    ) -> Result<(), MoveError> {
        let layout = layout.cloned().or_else(|| Layout::of(meta));
        let layout = layout.ok_or_else(|| OpenError::Layout { place: shard.clone() })?;
        let (placement, index) = (Placement::new(spread(meta), &layout), meta.number("shard"));
        for (number, table) in tables.iter().enumerate() {
            // A moved shard's tables remain under their inactive names.
            let name = file::active_name(table).to_owned();
            let mut sum = TableChecksum { shard: shard.to_owned(), table: name, rows: 0, sum: 0 };
            let hk = table.hk();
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
