//! One shard of a move: determines its state and prepares source and target.

use std::path::PathBuf;
use std::time::Duration;

use seawall_net::auth::redact;
use seawall_policy::Rng;

use super::file::SqliteSource;
use super::progress::MoveReport;
use super::rollback::{COMPLETED, SqliteTarget};
use super::source::Source;
use super::transfer::{Context, Transfer};
use super::{Move, MoveError, reshard};
use crate::error::OpenError;
use crate::layout::{GENERATION, LAYOUT, ShardId, Storage, Survey, address};
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{self, BulkConnection, PostgresSource, PostgresTarget, SchemaLocation};
use crate::sql::schema::{
    CLEARED, FORMAT, Identity, Migration, RETIRED, ShardMeta, migrations_up_to, spread,
};

pub(super) struct MovingShard<'m> {
    pub(super) job: &'m Move,
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) location: SchemaLocation,
    pub(super) identity: Identity,
    pub(super) id: i64,
    /// The generation of its name, and the set's layout if it has had a cutover.
    generation: u32,
    layout: Option<String>,
    migrations: &'static [Migration],
    pub(super) has_moved: bool,
    pub(super) is_completed: bool,
}

impl Move {
    /// Lists the data directory's shards, with the state recorded in their SQLite files.
    pub(super) fn shards(&self) -> Result<Vec<MovingShard<'_>>, MoveError> {
        let server = address::server(&self.to, self.password_file.as_deref());
        // The URL is written to the shards' files and shown in errors.
        let server = server.and_then(|server| match server.has_inline_password() {
            true => Err(crate::UrlError::Password.to_string()),
            false => Ok(server),
        });
        let server = server.map_err(|reason| MoveError::Place { to: redact(&self.to), why: reason })?;
        let mut shards = Vec::new();
        for (set, migrations) in &self.sets {
            let survey = Survey::settle(&Storage::Directory(&self.from), set, &self.clock)?;
            let path = |id: ShardId| self.from.join(id.file_name(set));
            let Some(first) = survey.found.first() else { continue };
            let Some(layout) = survey.layout_or_original() else {
                // Fails with the reason if the file is unreadable.
                SqliteSource::open(&path(first.id), self.seed)?;
                return Err(OpenError::Layout { place: first.location.to_string() }.into());
            };
            if let Some(command) = reshard::unfinished_command(&survey, &layout, set) {
                return Err(MoveError::Pending { set: (*set).to_owned(), command: command.to_owned() });
            }
            let metas =
                layout.entries.iter().map(|entry| SqliteSource::open(&path(entry.id), self.seed)?.meta());
            let metas = metas.collect::<Result<Vec<ShardMeta>, MoveError>>()?;
            // 53 bits, which every JSON parser reads exactly. If any shard already has an id, all use that
            // one.
            let new_id = (Rng::new(self.seed).next_u64() >> 11).cast_signed();
            let id = survey.set_id().unwrap_or(new_id);
            for (shard_id, meta) in layout.entries.iter().map(|entry| entry.id).zip(&metas) {
                let (index, spread) = (shard_id.index, spread(meta));
                let identity = Identity { set, index, shards: layout.created, spread };
                meta.check(&path(shard_id).display().to_string(), &identity, migrations)?;
                let moved_to = meta.0.get(address::URL);
                if let Some(to) = moved_to.filter(|to| **to != self.to) {
                    let shard = path(shard_id).display().to_string();
                    return Err(MoveError::Elsewhere { shard, to: to.clone() });
                }
                shards.push(MovingShard {
                    job: self,
                    name: format!("{set}-{index}"),
                    path: path(shard_id),
                    location: SchemaLocation { server: server.clone(), schema: shard_id.schema_name(set) },
                    identity,
                    id,
                    generation: shard_id.generation,
                    layout: survey.layout().map(ToString::to_string),
                    migrations,
                    has_moved: moved_to.is_some(),
                    is_completed: meta.0.contains_key(COMPLETED),
                });
            }
        }
        if shards.is_empty() {
            return Err(MoveError::Nothing { path: self.from.clone() });
        }
        if shards.iter().any(|shard| shard.has_moved)
            && let Some(installation) = self.installation()?
        {
            installation.check_access(&[server]).map_err(OpenError::from)?;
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
    pub(super) fn transfer(&self) -> Result<Transfer<SqliteSource, PostgresTarget>, MoveError> {
        // Connect first, so that a wrong address leaves no trace.
        let (connection, mut file) = self.lock_both()?;
        let schema = file.meta()?.number("schema");
        if !file.is_capturing(&self.job.to)? {
            // Rows copied without change capture may be stale.
            postgres::drop_copy(&self.location, &self.job.clock, self.id)?;
            file.start_capture(&self.job.to, self.id, schema)?;
        }
        let migrations = migrations_up_to(self.migrations, schema);
        let meta = self.layout_meta(self.generation);
        let target =
            PostgresTarget::open(connection, &self.identity, self.id, &meta, migrations, &file.tables);
        if matches!(target, Err(OpenError::Occupied { .. } | OpenError::Encoding { .. })) {
            // This target is unusable, so leave the SQLite file free to move elsewhere.
            file.stop_capture()?;
        }
        Transfer::new(self.context(), file, target?, schema)
    }

    /// Prepares the transfer from the server back to the SQLite file.
    pub(super) fn rollback_transfer(&self) -> Result<Transfer<PostgresSource, SqliteTarget>, MoveError> {
        let (mut source, mut target) = self.open_rollback_sides()?;
        let meta = source.meta()?;
        meta.check(&self.location.to_string(), &self.identity, self.migrations)?;
        let schema = meta.number("schema");
        if schema != target.0.meta()?.number("schema") || !source.is_capturing()? {
            // In this order, so that an interruption never leaves a partial change log that looks complete.
            source.stop_capture()?;
            target.recreate_tables(migrations_up_to(self.migrations, schema))?;
            source.start_capture(target.tables())?;
        }
        Transfer::new(self.context(), source, target, schema)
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
        if !is_locked || meta.0.contains_key(address::URL) != self.has_moved {
            return Err(MoveError::Another { shard: self.name.clone() });
        }
        meta.check(&self.path.display().to_string(), &self.identity, self.migrations)?;
        Ok((connection, file))
    }

    fn context(&self) -> Context {
        Context { name: self.name.clone(), clock: self.job.clock.clone(), failpoints: self.job.plants }
    }

    /// The metadata that a schema of a resharded set needs.
    fn layout_meta(&self, generation: u32) -> Vec<(&'static str, String)> {
        let mut meta: Vec<_> = self.layout.iter().map(|layout| (LAYOUT, layout.clone())).collect();
        if generation > 0 {
            meta.extend([(GENERATION, generation.to_string()), ("format", FORMAT.to_string())]);
        }
        meta
    }

    /// The schema of the shard that had this index at creation, if this one has replaced it.
    pub(super) fn tombstone(&self) -> Option<SchemaLocation> {
        let Identity { set, index, shards, .. } = self.identity;
        let schema = ShardId { index, generation: 0 }.schema_name(set);
        (self.generation > 0 && index < shards).then(|| SchemaLocation { schema, ..self.location.clone() })
    }

    /// Creates that schema as a retired shard, or an older build would create it as an empty one.
    pub(super) fn create_tombstone(&self) -> Result<(), MoveError> {
        let Some(location) = self.tombstone() else { return Ok(()) };
        let own = [("id", self.id.to_string()), (RETIRED, CLEARED.to_owned())];
        let entries = self.identity.initial_meta().into_iter().chain(own).chain(self.layout_meta(0));
        let meta = ShardMeta(entries.map(|(name, value)| (name.to_owned(), value)).collect());
        postgres::drop_copy(&location, &self.job.clock, self.id)?;
        let location = ShardLocation::Schema(location);
        Ok(location.rebuild(&self.job.clock, &meta, &[], |found| match found.tables()?.is_empty() {
            true => Ok(()),
            false => Err(OpenError::Occupied { place: location.to_string() }.into()),
        })?)
    }
}
