//! One shard of a move: determines its state and prepares source and target.

use std::path::PathBuf;
use std::time::Duration;

use seawall_net::auth::redact;
use seawall_policy::Rng;

use super::file::SqliteSource;
use super::rollback::{COMPLETED, SqliteTarget};
use super::source::Source;
use super::transfer::Transfer;
use super::{Move, MoveError, MoveReport, forward, spread};
use crate::error::OpenError;
use crate::files::Migration;
use crate::sql::postgres::{self, BulkConnection, PostgresSource, PostgresTarget, SchemaLocation};
use crate::sql::schema::{Identity, ShardMeta};

pub(super) struct MovingShard<'m> {
    pub(super) job: &'m Move,
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) location: SchemaLocation,
    pub(super) identity: Identity,
    pub(super) id: i64,
    migrations: &'static [Migration],
    pub(super) has_moved: bool,
    pub(super) is_completed: bool,
}

impl Move {
    /// Lists the data directory's shards, with the state recorded in their SQLite files.
    pub(super) fn shards(&self) -> Result<Vec<MovingShard<'_>>, MoveError> {
        let server = forward::server(&self.to, self.password_file.as_deref());
        // The URL is written to the shards' files and shown in errors.
        let server = server.and_then(|server| match server.has_inline_password() {
            true => Err(crate::UrlError::Password.to_string()),
            false => Ok(server),
        });
        let server = server.map_err(|reason| MoveError::Place { to: redact(&self.to), why: reason })?;
        let mut shards = Vec::new();
        for (set, migrations) in &self.sets {
            let path = |index: u32| self.from.join(format!("{set}-{index}.db"));
            if !path(0).exists() {
                continue;
            }
            let first = SqliteSource::open(&path(0), self.seed)?.meta()?;
            let count = u32::try_from(first.number("shards")).unwrap_or(0);
            let metas = (0..count).map(|index| SqliteSource::open(&path(index), self.seed)?.meta());
            let metas = metas.collect::<Result<Vec<ShardMeta>, MoveError>>()?;
            // 53 bits, which every JSON parser reads exactly. If any shard already has an id, all use that
            // one.
            let new_id = (Rng::new(self.seed).next_u64() >> 11).cast_signed();
            let id = metas.iter().map(|meta| meta.number("id")).find(|id| *id >= 0).unwrap_or(new_id);
            for (index, meta) in (0..count).zip(&metas) {
                let spread = spread(meta);
                let identity = Identity { set, index, shards: count, spread };
                meta.check(&path(index).display().to_string(), &identity, migrations)?;
                let moved_to = meta.0.get(forward::URL);
                if let Some(to) = moved_to.filter(|to| **to != self.to) {
                    let shard = path(index).display().to_string();
                    return Err(MoveError::Elsewhere { shard, to: to.clone() });
                }
                shards.push(MovingShard {
                    job: self,
                    name: format!("{set}-{index}"),
                    path: path(index),
                    location: SchemaLocation { server: server.clone(), schema: format!("{set}_{index}") },
                    identity,
                    id,
                    migrations,
                    has_moved: moved_to.is_some(),
                    is_completed: meta.0.contains_key(COMPLETED),
                });
            }
        }
        if shards.is_empty() {
            return Err(MoveError::Nothing { path: self.from.clone() });
        }
        Ok(shards)
    }
}

impl MovingShard<'_> {
    /// Opens the shard's file, excluding other moves.
    pub(super) fn lock_file(&self) -> Result<SqliteSource, MoveError> {
        SqliteSource::open_exclusive(&self.path, self.job.seed)
    }

    /// The report for a shard that is already at its destination.
    pub(super) fn unchanged_report(&self) -> MoveReport {
        MoveReport { shard: self.name.clone(), rows: 0, pause: Duration::ZERO }
    }

    /// Prepares the transfer from the SQLite file to the server.
    pub(super) fn transfer(&self) -> Result<Transfer<'_, SqliteSource, PostgresTarget>, MoveError> {
        // Connect first, so that a wrong address leaves no trace.
        let (connection, mut file) = self.lock_both()?;
        let schema = file.meta()?.number("schema");
        if !file.is_capturing(&self.job.to)? {
            // Rows copied without change capture may be stale.
            postgres::drop_copy(&self.location, &self.job.clock, self.id)?;
            file.start_capture(&self.job.to, self.id, schema)?;
        }
        let migrations = self.migrations_up_to(schema);
        let target = PostgresTarget::open(connection, &self.identity, self.id, migrations, &file.tables);
        if matches!(target, Err(OpenError::Occupied { .. })) {
            // This target is unusable, so leave the SQLite file free to move elsewhere.
            file.stop_capture()?;
        }
        Transfer::new(self, file, target?, schema)
    }

    /// Prepares the transfer from the server back to the SQLite file.
    pub(super) fn rollback_transfer(&self) -> Result<Transfer<'_, PostgresSource, SqliteTarget>, MoveError> {
        let (mut source, mut target) = self.open_rollback_sides()?;
        let meta = source.meta()?;
        meta.check(&self.location.to_string(), &self.identity, self.migrations)?;
        let schema = meta.number("schema");
        if schema != target.0.meta()?.number("schema") || !source.is_capturing()? {
            // In this order, so that an interruption never leaves a partial change log that looks complete.
            source.stop_capture()?;
            target.recreate_tables(self.migrations_up_to(schema))?;
            source.start_capture(target.tables())?;
        }
        Transfer::new(self, source, target, schema)
    }

    /// Makes the move final.
    pub(super) fn complete(&self) -> Result<(), MoveError> {
        if !self.is_completed {
            let (mut source, mut target) = self.open_rollback_sides()?;
            source.stop_capture()?;
            target.clear()?;
        }
        SqliteTarget(self.lock_file()?).shrink()
    }

    /// Opens both sides of a moved shard, and checks that the server's copy is not older than the SQLite
    /// file's.
    fn open_rollback_sides(&self) -> Result<(PostgresSource, SqliteTarget), MoveError> {
        let (connection, file) = self.lock_both()?;
        let target = SqliteTarget(file);
        let source = PostgresSource::open(connection, &self.job.clock, target.tables())?;
        let [seq] = target.0.query_ints("SELECT seq FROM moved_sw_shard")?;
        match source.switchover_state()?.seq < seq {
            true => Err(MoveError::Older { shard: self.name.clone() }),
            false => Ok((source, target)),
        }
    }

    /// Locks both sides against other moves, until the returned values are dropped.
    fn lock_both(&self) -> Result<(BulkConnection, SqliteSource), MoveError> {
        let mut connection = BulkConnection::new(&self.location, &self.job.clock)?;
        let (file, is_locked) = (self.lock_file()?, connection.try_lock_move()?);
        let meta = file.meta()?;
        // Another process may also have moved the shard since it was listed.
        if !is_locked || meta.0.contains_key(forward::URL) != self.has_moved {
            return Err(MoveError::Another { shard: self.name.clone() });
        }
        meta.check(&self.path.display().to_string(), &self.identity, self.migrations)?;
        Ok((connection, file))
    }

    /// The migrations up to version `schema`.
    fn migrations_up_to(&self, schema: i64) -> &'static [Migration] {
        &self.migrations[..self.migrations.partition_point(|m| i64::from(m.version) <= schema)]
    }
}
