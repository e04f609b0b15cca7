//! Creates, empties and deletes the inactive shards of a set.

use std::collections::HashMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::Path;

use super::state::{COMMAND, REPLACES, SetState};
use super::{ShardState, engine};
use crate::error::OpenError;
use crate::files::sync_dir;
use crate::layout::control::Control;
use crate::layout::{Found, GENERATION, STALE, ShardId};
use crate::moving::MoveError;
use crate::moving::file::{self, MOVING_TO, SqliteSource};
use crate::moving::rollback::SqliteTarget;
use crate::sql::location::ShardLocation;
use crate::sql::postgres::SchemaLocation;
use crate::sql::schema::{CLEARED, PrepareError, RETIRED, ShardMeta, migrations_up_to};

impl SetState<'_> {
    /// Creates an empty, inactive shard to copy `source` into.
    pub(super) fn create_copy(&self, source: &Found, id: ShardId, database: usize) -> Result<(), MoveError> {
        let own = [
            ("id", self.set_id.to_string()),
            (GENERATION, id.generation.to_string()),
            (REPLACES, source.id.schema_name(self.set)),
            (COMMAND, self.command().to_owned()),
        ];
        let entries = self.identity(source, id).initial_meta().into_iter().chain(own);
        let meta =
            ShardMeta(entries.map(|(name, value)| (name.to_owned(), value)).collect::<HashMap<_, _>>());
        let location = self.job.storage().location(self.set, id, database);
        let migrations = migrations_up_to(self.migrations, source.meta.number("schema"));
        if let (ShardLocation::File(path), ShardLocation::File(model)) = (&location, &source.location) {
            create_like(path, model)
                .map_err(|error| MoveError::Place { to: location.to_string(), why: error.to_string() })?;
        }
        location.rebuild(&self.job.clock, &meta, migrations, |shard| self.ensure_unused(shard, &location))?;
        if let ShardLocation::File(_) = location {
            let data = &self.job.data;
            sync_dir(data).map_err(|source| OpenError::Directory { path: data.clone(), source })?;
        }
        Ok(())
    }

    /// The last check before rows are deleted: only an inactive shard of this set may lose them.
    fn ensure_unused(&self, shard: &mut dyn Control, location: &ShardLocation) -> Result<(), PrepareError> {
        let tables = shard.tables()?;
        let is_inactive = tables.iter().any(|table| table == "moved_sw_shard");
        match tables.is_empty() || (is_inactive && shard.read_meta()?.number("id") == self.set_id) {
            true => Ok(()),
            false => Err(OpenError::Occupied { place: location.to_string() }.into()),
        }
    }

    /// Deletes a retired shard's rows. It gets the tables of version `schema`, or becomes a tombstone.
    pub(super) fn empty(&self, retired: &Found, schema: Option<i64>) -> Result<(), MoveError> {
        let mut meta = ShardMeta(retired.meta.0.clone());
        meta.0.retain(|name, _| ![STALE, MOVING_TO, file::MOVING_SCHEMA].contains(&name.as_str()));
        meta.0.extend(schema.is_none().then(|| (RETIRED.to_owned(), CLEARED.to_owned())));
        let (location, migrations) =
            (&retired.location, migrations_up_to(self.migrations, schema.unwrap_or(0)));
        Ok(location
            .rebuild(&self.job.clock, &meta, migrations, |shard| self.ensure_unused(shard, location))?)
    }

    pub(super) fn complete(&self) -> Result<(), MoveError> {
        for retired in self.retired() {
            self.successors(retired)
                .iter()
                .try_for_each(|shard| engine::stop_capture(self.job, &shard.location))?;
            self.empty(retired, None)?;
        }
        // All tombstones, because an earlier attempt may have ended before this step.
        for shard in self.survey.found.iter().filter(|shard| shard.retired().is_some()) {
            if let (ShardLocation::File(path), None | Some(ShardState::Retired)) =
                (&shard.location, self.state_of(shard))
            {
                SqliteTarget(SqliteSource::open(path, self.job.seed)?).shrink()?;
            }
        }
        self.delete_abandoned()
    }

    pub(super) fn cancel(&self) -> Result<(), MoveError> {
        for shard in self.active().filter(|shard| !self.copies_of(shard).is_empty()) {
            engine::stop_capture(self.job, &shard.location)?;
        }
        // Upper half first, so that an interruption leaves what an interrupted creation does.
        self.copies().into_iter().rev().try_for_each(|copy| self.delete(copy))?;
        self.delete_abandoned()
    }

    pub(super) fn delete_abandoned(&self) -> Result<(), MoveError> {
        self.abandoned().into_iter().try_for_each(|shard| self.delete(shard))
    }

    fn delete(&self, shard: &Found) -> Result<(), MoveError> {
        let location = &shard.location;
        location.control(&self.job.clock, |control| {
            self.ensure_unused(control, location)?;
            let ShardLocation::Schema(SchemaLocation { schema, .. }) = location else { return Ok(()) };
            control.wipe()?;
            control.run(&format!("DROP SCHEMA \"{schema}\""))
        })?;
        let ShardLocation::File(path) = location else { return Ok(()) };
        // The database first: without its write-ahead file it could show an earlier, active state.
        for extension in ["db", "db-wal", "db-shm", "move-lock"] {
            let path = path.with_extension(extension);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(MoveError::Place { to: path.display().to_string(), why: error.to_string() });
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Creates an empty file with the owner and permissions of `model`. The command may run as root, and the systems
/// must be able to write the file.
fn create_like(path: &Path, model: &Path) -> io::Result<()> {
    let model = fs::metadata(model)?;
    // Never opens an existing file: closing it would release this process's SQLite locks.
    match fs::File::options().write(true).create_new(true).mode(0o600).open(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    chown(path, Some(model.uid()), Some(model.gid()))?;
    fs::set_permissions(path, model.permissions())
}
