//! What resharding needs from each engine, beyond a transfer's source and target.

use std::path::Path;

use super::Reshard;
use crate::moving::MoveError;
use crate::moving::file::SqliteSource;
use crate::moving::rollback::SqliteTarget;
use crate::moving::source::Source;
use crate::moving::table::Table;
use crate::moving::transfer::Target;
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{BulkConnection, PostgresSource, PostgresTarget, SchemaLocation};

/// What a file records as the destination of its captured changes. A move records a URL.
pub(super) const DESTINATION: &str = "another shard";

/// A shard as a source. Its location must belong to the engine.
pub(super) trait Engine: Source + Sized {
    /// Opens a shard, active or not, for reading `tables`.
    fn source(job: &Reshard, location: &ShardLocation, tables: &[Table]) -> Result<Self, MoveError>;

    /// Opens an inactive shard for writing `tables`.
    fn target(
        job: &Reshard,
        location: &ShardLocation,
        tables: &[Table],
    ) -> Result<Box<dyn Target>, MoveError>;

    /// Whether no change has been missed since the capture began.
    fn has_all_changes(&self) -> Result<bool, MoveError>;

    /// Begins to capture changes afresh. `schema` is the version that the tables belong to.
    fn restart_capture(&mut self, set_id: i64, schema: i64) -> Result<(), MoveError>;
}

impl Engine for SqliteSource {
    fn source(job: &Reshard, location: &ShardLocation, tables: &[Table]) -> Result<Self, MoveError> {
        // Exclusive, because a move that began at the same time would drain the same change logs.
        let mut file = SqliteSource::open_exclusive(path(location), job.seed)?;
        file.tables = tables.to_vec();
        Ok(file)
    }

    fn target(
        job: &Reshard,
        location: &ShardLocation,
        tables: &[Table],
    ) -> Result<Box<dyn Target>, MoveError> {
        let mut file = SqliteSource::open(path(location), job.seed)?;
        file.tables = tables.to_vec();
        Ok(Box::new(SqliteTarget(file)))
    }

    fn has_all_changes(&self) -> Result<bool, MoveError> {
        self.is_capturing(DESTINATION)
    }

    fn restart_capture(&mut self, set_id: i64, schema: i64) -> Result<(), MoveError> {
        self.start_capture(DESTINATION, set_id, schema)
    }
}

impl Engine for PostgresSource {
    fn source(job: &Reshard, location: &ShardLocation, tables: &[Table]) -> Result<Self, MoveError> {
        PostgresSource::open(BulkConnection::new(schema(location), &job.clock)?, &job.clock, tables.to_vec())
    }

    fn target(
        job: &Reshard,
        location: &ShardLocation,
        tables: &[Table],
    ) -> Result<Box<dyn Target>, MoveError> {
        let connection = BulkConnection::new(schema(location), &job.clock)?;
        Ok(Box::new(PostgresTarget::attach(connection, "sw_meta", tables)?))
    }

    fn has_all_changes(&self) -> Result<bool, MoveError> {
        self.is_capturing()
    }

    fn restart_capture(&mut self, _: i64, schema: i64) -> Result<(), MoveError> {
        self.stop_capture()?;
        self.start_capture(self.tables().to_vec())?;
        // A later migration drops the capture, but an earlier one may have added tables that it lacks.
        if self.meta()?.number("schema") != schema {
            self.stop_capture()?;
            return Err(MoveError::Migrated { shard: self.schema_name() });
        }
        Ok(())
    }
}

/// Stops capturing a shard's changes.
pub(super) fn stop_capture(job: &Reshard, location: &ShardLocation) -> Result<(), MoveError> {
    match location {
        ShardLocation::File(_) => SqliteSource::source(job, location, &[])?.stop_capture(),
        ShardLocation::Schema(_) => PostgresSource::source(job, location, &[])?.stop_capture(),
    }
}

/// The number of rows in `tables`, and the shard's size in bytes.
pub(super) fn usage(
    job: &Reshard,
    location: &ShardLocation,
    tables: &[&String],
) -> Result<(u64, u64), MoveError> {
    let [rows, bytes] = match location {
        ShardLocation::File(path) => {
            let counts: String =
                tables.iter().map(|table| format!(" + (SELECT count(*) FROM \"{table}\")")).collect();
            let text =
                format!("SELECT 0{counts}, page_count * page_size FROM pragma_page_count, pragma_page_size");
            SqliteSource::open(path, job.seed)?.query_ints(&text)?
        }
        ShardLocation::Schema(location) => {
            // Estimates, because counting a large table takes minutes.
            const USAGE: &str =
                "SELECT coalesce(sum(greatest(pg_stat_get_live_tuples(oid), reltuples::bigint))
                                                 FILTER (WHERE relname !~ '^(moved_)?sw_'), 0)::bigint,
                                        coalesce(sum(pg_total_relation_size(oid)), 0)::bigint
                 FROM pg_class WHERE relkind = 'r' AND relnamespace = to_regnamespace(current_schema())";
            let row = BulkConnection::snapshot(location, &job.clock)?.query(USAGE, &[])?.pop();
            [0, 1].map(|at| row.as_ref().and_then(|row| row.int(at).ok()).unwrap_or(0))
        }
    };
    Ok((rows.cast_unsigned(), bytes.cast_unsigned()))
}

fn path(location: &ShardLocation) -> &Path {
    let ShardLocation::File(path) = location else { unreachable!("a set is on one engine") };
    path
}

fn schema(location: &ShardLocation) -> &SchemaLocation {
    let ShardLocation::Schema(schema) = location else { unreachable!("a set is on one engine") };
    schema
}
