//! The store's internal tables, shard metadata, and SQLite schema migration.
//!
//! A file carries SQLite's `application_id` (marking it as Seawall's), `user_version` (the format of the
//! internal tables), and in `sw_meta` its set, shard index and schema version. All of these are checked
//! before any change, so a foreign file stays untouched. `hk` is the shard-key hash.

use std::collections::HashMap;
use std::path::Path;

use rusqlite::{Connection, params};
use seawall_policy::placement::spread::Spread;

use super::statements;
use crate::error::OpenError;
use crate::value::Row;

/// "SEAW" in ASCII.
pub(crate) const APPLICATION_ID: i32 = 0x5345_4157;

/// The format of the tables below. Newer builds read older files; an older build refuses a newer one.
/// Format 2 has the same tables, and marks the shards that resharding has created or retired.
pub(crate) const FORMAT: u32 = 2;

/// The format of all other shards.
pub(crate) const FORMAT_UNSPLIT: u32 = 1;

pub(crate) const TABLES: &str = "
CREATE TABLE sw_meta (name TEXT PRIMARY KEY NOT NULL, value TEXT NOT NULL);

-- One row. trimmed: the highest position whose event was deleted.
CREATE TABLE sw_shard (
    one BIGINT PRIMARY KEY CHECK (one = 1),
    epoch BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    trimmed BIGINT NOT NULL
);
INSERT INTO sw_shard (one, epoch, seq, trimmed) VALUES (1, 1, 0, 0);

CREATE TABLE sw_owner (scope TEXT PRIMARY KEY NOT NULL, epoch BIGINT NOT NULL);

-- The result of each batch that had an idempotency key. at: milliseconds since 1970.
CREATE TABLE sw_idem (
    hk BIGINT NOT NULL,
    key BYTEA NOT NULL,
    fingerprint BIGINT NOT NULL,
    seq BIGINT NOT NULL,
    answer BYTEA NOT NULL,
    at BIGINT NOT NULL,
    PRIMARY KEY (hk, key)
);
CREATE INDEX sw_idem_at ON sw_idem (at);

CREATE TABLE sw_log (
    seq BIGINT PRIMARY KEY,
    hk BIGINT NOT NULL,
    at BIGINT NOT NULL,
    topic TEXT NOT NULL,
    key BYTEA NOT NULL,
    body BYTEA NOT NULL
);

CREATE TABLE sw_cursor (name TEXT PRIMARY KEY NOT NULL, seq BIGINT NOT NULL);
";

/// Metadata key of a retired shard: [`KEPT`], [`PENDING`] or [`CLEARED`].
pub(crate) const RETIRED: &str = "retired";
/// The shard still has its rows.
pub(crate) const KEPT: &str = "kept";
/// An upper half that was retired for a rollback, which holds only if the lower half was retired too.
pub(crate) const PENDING: &str = "pending";
/// Only the metadata is left.
pub(crate) const CLEARED: &str = "cleared";

/// One schema migration of a set. Versions increase from 1, and a released migration never changes.
#[derive(Debug, Clone, Copy)]
pub struct Migration {
    /// The schema version after this migration.
    pub version: u32,
    /// Statements in the portable subset: BIGINT, DOUBLE PRECISION, TEXT, BYTEA, BOOLEAN; primary keys
    /// that start with `hk`. Applied in one transaction.
    pub sql: &'static str,
}

/// Which shard a file or a schema is.
pub(crate) struct Identity {
    pub(crate) set: &'static str,
    pub(crate) index: u32,
    pub(crate) shards: u32,
    pub(crate) spread: Spread,
}

impl Identity {
    /// The initial metadata of a new shard.
    pub(crate) fn initial_meta(&self) -> [(&'static str, String); 5] {
        [
            ("set", self.set.to_owned()),
            ("shard", self.index.to_string()),
            ("shards", self.shards.to_string()),
            ("spread", self.spread.as_str().to_owned()),
            ("schema", "0".to_owned()),
        ]
    }
}

/// A shard's metadata: the contents of `sw_meta`.
pub(crate) struct ShardMeta(pub(crate) HashMap<String, String>);

impl ShardMeta {
    /// Builds it from name and value rows.
    pub(crate) fn from_rows(rows: &[Row]) -> ShardMeta {
        let pair = |row: &Row| Some((row.text(0).ok()?.to_owned(), row.text(1).ok()?.to_owned()));
        ShardMeta(rows.iter().filter_map(pair).collect())
    }

    /// Returns -1 for a missing or non-numeric entry, which matches no expected value.
    pub(crate) fn number(&self, name: &str) -> i64 {
        self.0.get(name).and_then(|text| text.parse().ok()).unwrap_or(-1)
    }

    /// Checks that this is the expected shard, and that its schema is not newer than this build's.
    pub(crate) fn check(
        &self,
        location: &str,
        identity: &Identity,
        migrations: &[Migration],
    ) -> Result<(), OpenError> {
        let location = || location.to_owned();
        let (set, index) = (self.0.get("set").cloned().unwrap_or_default(), self.number("shard"));
        if set != identity.set || index != i64::from(identity.index) {
            return Err(OpenError::OtherShard { place: location(), set, index });
        }
        if self.0.contains_key(RETIRED) {
            return Err(OpenError::Retired { place: location() });
        }
        let (found, expected) = (self.number("shards"), identity.shards);
        if found != i64::from(expected) {
            return Err(OpenError::Shards { place: location(), found, asked: expected });
        }
        // Older shards do not record the distribution.
        let found = self.0.get("spread").map_or(Spread::Ranges.as_str(), String::as_str);
        if found != identity.spread.as_str() {
            let (found, expected) = (found.to_owned(), identity.spread.as_str());
            return Err(OpenError::Spread { place: location(), found, asked: expected });
        }
        let supported = migrations.last().map_or(0, |m| m.version);
        check_version(&location(), "schema", self.number("schema"), supported)
    }
}

/// What a file contains.
#[derive(PartialEq)]
pub(crate) enum FileKind {
    /// An empty database.
    Empty,
    /// A Seawall shard.
    Shard,
}

/// Classifies a file without changing it.
pub(crate) fn inspect(connection: &Connection, path: &Path) -> Result<FileKind, PrepareError> {
    let pragma = |name: &str| connection.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
    // Reading the table list is what detects a corrupt file or one that is not a database.
    let tables: i64 = connection.query_row("SELECT count(*) FROM sqlite_master", [], |row| row.get(0))?;
    let id = pragma("application_id")?;
    if id == 0 && tables == 0 {
        return Ok(FileKind::Empty);
    }
    if id != i64::from(APPLICATION_ID) {
        return Err(OpenError::NotOurs { place: path.display().to_string() }.into());
    }
    check_version(&path.display().to_string(), "format", pragma("user_version")?, FORMAT)?;
    Ok(FileKind::Shard)
}

/// Switches an empty file to write-ahead logging.
pub(crate) fn enable_wal(connection: &Connection, path: &Path) -> Result<(), PrepareError> {
    let mode: String = connection.pragma_update_and_check(None, "journal_mode", "WAL", |row| row.get(0))?;
    if mode == "wal" { Ok(()) } else { Err(OpenError::NoWal { path: path.to_owned() }.into()) }
}

/// Whether resharding has replaced a file's shard. False if that cannot be read.
pub(crate) fn is_retired(connection: &Connection) -> bool {
    let statement = connection.prepare_cached("SELECT 1 FROM sw_meta WHERE name = $1");
    statement.and_then(|mut statement| statement.exists([RETIRED])).unwrap_or(false)
}

/// Rejects a version written by a newer build.
pub(crate) fn check_version(
    location: &str,
    kind: &'static str,
    found: i64,
    supported: u32,
) -> Result<(), OpenError> {
    if found > i64::from(supported) {
        return Err(OpenError::TooNew { place: location.to_owned(), what: kind, found, known: supported });
    }
    Ok(())
}

pub(crate) fn read_meta(connection: &Connection) -> rusqlite::Result<ShardMeta> {
    let mut statement = connection.prepare(statements::READ_META.text)?;
    let pairs = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    pairs.collect::<rusqlite::Result<_>>().map(ShardMeta)
}

pub(crate) fn set_meta(connection: &Connection, name: &str, value: &str) -> rusqlite::Result<()> {
    connection.execute(statements::SET_META.text, params![name, value]).map(drop)
}

pub(crate) fn transaction<T>(
    connection: &Connection,
    work: impl FnOnce() -> Result<T, PrepareError>,
) -> Result<T, PrepareError> {
    connection.execute_batch("BEGIN IMMEDIATE")?;
    let result = work().and_then(|result| {
        connection.execute_batch("COMMIT")?;
        Ok(result)
    });
    if result.is_err() && !connection.is_autocommit() {
        // Report the first error; a failed rollback changes nothing on disk.
        let _ = connection.execute_batch("ROLLBACK");
    }
    result
}

/// An engine error, which may be retryable, or a final error about the file.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum PrepareError {
    Engine(#[from] rusqlite::Error),
    Fatal(#[from] OpenError),
}

/// The migrations up to version `schema`.
pub(crate) fn migrations_up_to(migrations: &'static [Migration], schema: i64) -> &'static [Migration] {
    &migrations[..migrations.partition_point(|m| i64::from(m.version) <= schema)]
}

/// The key distribution recorded in a shard's metadata.
pub(crate) fn spread(meta: &ShardMeta) -> Spread {
    let is_recorded = |spread: &Spread| meta.0.get("spread").is_some_and(|found| found == spread.as_str());
    // Older shards do not record it.
    [Spread::Ranges, Spread::RingCrc32].into_iter().find(is_recorded).unwrap_or_default()
}
