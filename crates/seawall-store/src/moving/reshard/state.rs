//! How far a set's resharding has got, as its shards record it, and the steps that need no transfer.

use std::collections::HashMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::Path;
use std::time::Duration;

use seawall_policy::Rng;
use seawall_policy::placement::spread::Spread;

use super::engine::{self, DESTINATION};
use super::{Change, Plan, Reshard, ShardInfo, ShardState, Step};
use crate::error::OpenError;
use crate::files::{Migration, ShardLocation, sync_dir};
use crate::layout::control::Control;
use crate::layout::{CLEARED, Entry, Found, GENERATION, KEPT, Layout, RETIRED, ShardId, Survey};
use crate::limits;
use crate::moving::file::{self, MOVING_TO, SqliteSource};
use crate::moving::rollback::SqliteTarget;
use crate::moving::table::Table;
use crate::moving::transfer::Context;
use crate::moving::{MoveError, MoveReport, STALE, forward, migrations_up_to, spread};
use crate::sql::postgres::{BulkConnection, SchemaLocation};
use crate::sql::schema::{Identity, PrepareError, ShardMeta};

/// Metadata key of a copy: the schema name of the shard that it was made from.
const REPLACES: &str = "replaces";
/// Metadata key of a copy: the command that made it.
const COMMAND: &str = "made_by";

pub(super) struct SetState<'j> {
    pub(super) job: &'j Reshard,
    pub(super) set: &'static str,
    migrations: &'static [Migration],
    pub(super) survey: Survey,
    pub(super) layout: Layout,
    pub(super) set_id: i64,
    /// These exclude other commands until they are dropped.
    _locks: (Option<fs::File>, Vec<BulkConnection>),
}

/// The command whose operation on a set is neither completed nor cancelled, if any.
pub(crate) fn unfinished_command<'s>(survey: &'s Survey, layout: &Layout, set: &str) -> Option<&'s str> {
    let is_unfinished = |copy: &&Found| match layout.get(copy.id) {
        Some(_) => survey.found.iter().any(|old| old.retired() == Some(KEPT) && replaces(copy, old, set)),
        None => copy.retired().is_none(),
    };
    survey.found.iter().filter(is_unfinished).find_map(|copy| copy.meta.0.get(COMMAND)).map(String::as_str)
}

fn replaces(copy: &Found, old: &Found, set: &str) -> bool {
    copy.meta.0.get(REPLACES) == Some(&old.id.schema_name(set))
}

impl<'j> SetState<'j> {
    pub(super) fn new(
        job: &'j Reshard,
        set: &'static str,
        migrations: &'static [Migration],
        survey: Survey,
    ) -> Result<SetState<'j>, MoveError> {
        for shard in survey.found.iter().filter(|shard| !shard.is_readable) {
            // Fails with the reason.
            shard.location.control(&job.clock, |shard| shard.read_meta())?;
        }
        let damaged = || OpenError::Layout {
            place: survey.found.first().map_or(set.to_owned(), |f| f.location.to_string()),
        };
        let layout = survey.layout_or_original().ok_or_else(damaged)?;
        layout.entries.iter().try_for_each(|entry| survey.get(entry.id).map(drop))?;
        // 53 bits, which every JSON parser reads exactly.
        let set_id = survey.set_id().unwrap_or((Rng::new(job.seed).next_u64() >> 11).cast_signed());
        if let Some(other) =
            survey.found.iter().find(|shard| ![-1, set_id].contains(&shard.meta.number("id")))
        {
            let database = survey.found[0].location.to_string();
            return Err(OpenError::OtherSet { place: other.location.to_string(), database }.into());
        }
        Ok(SetState { job, set, migrations, survey, layout, set_id, _locks: (None, Vec::new()) })
    }

    /// Excludes other commands, finishes an interrupted cutover, and reads the state.
    pub(super) fn lock(
        job: &'j Reshard,
        set: &'static str,
        migrations: &'static [Migration],
    ) -> Result<Self, MoveError> {
        let file = job.databases.is_empty().then(|| file::lock_set(&job.data, set)).transpose()?;
        let mut connections = Vec::new();
        for server in &job.databases {
            let location = SchemaLocation { server: server.clone(), schema: set.to_owned() };
            let mut connection = BulkConnection::new(&location, &job.clock)?;
            if !connection.try_lock_move()? {
                return Err(MoveError::Another { shard: set.to_owned() });
            }
            connections.push(connection);
        }
        let survey = Survey::settle(&job.storage(), set, &job.clock)?;
        let state = SetState { _locks: (file, connections), ..SetState::new(job, set, migrations, survey)? };
        state.ensure_no_other_operation()?;
        Ok(state)
    }

    /// Reads the state again, after a change.
    pub(super) fn refresh(&mut self) -> Result<(), MoveError> {
        let survey = Survey::settle(&self.job.storage(), self.set, &self.job.clock)?;
        let SetState { survey, layout, .. } = SetState::new(self.job, self.set, self.migrations, survey)?;
        (self.survey, self.layout) = (survey, layout);
        Ok(())
    }

    pub(super) fn entry(&self, id: ShardId) -> Result<Entry, MoveError> {
        self.layout.get(id).copied().ok_or_else(|| MoveError::Another { shard: self.name(id) })
    }

    /// The shards of the layout.
    pub(super) fn active(&self) -> impl Iterator<Item = &Found> {
        self.survey.found.iter().filter(|shard| self.layout.get(shard.id).is_some())
    }

    /// The shards of the layout that replaced `old`, lower half first.
    pub(super) fn successors(&self, old: &Found) -> Vec<&Found> {
        self.active().filter(|shard| replaces(shard, old, self.set)).collect()
    }

    pub(super) fn retired(&self) -> Vec<&Found> {
        self.in_state(ShardState::Retired)
    }

    pub(super) fn abandoned(&self) -> Vec<&Found> {
        self.in_state(ShardState::Abandoned)
    }

    pub(super) fn copies(&self) -> Vec<&Found> {
        self.in_state(ShardState::Copying)
    }

    /// The copies of `shard` that were not switched to, lower half first.
    pub(super) fn copies_of(&self, shard: &Found) -> Vec<&Found> {
        self.copies().into_iter().filter(|copy| replaces(copy, shard, self.set)).collect()
    }

    fn in_state(&self, state: ShardState) -> Vec<&Found> {
        self.survey.found.iter().filter(|shard| self.state_of(shard) == Some(state)).collect()
    }

    /// `None` for a tombstone.
    fn state_of(&self, shard: &Found) -> Option<ShardState> {
        match shard.retired() {
            _ if self.layout.get(shard.id).is_some() => Some(ShardState::Active),
            Some(CLEARED) => None,
            Some(_) if !self.successors(shard).is_empty() => Some(ShardState::Retired),
            _ if shard.id.generation == 0 || shard.is_active() => None,
            None if shard.meta.0.contains_key(REPLACES) => Some(ShardState::Copying),
            // Rolled back, or an empty file whose creation was interrupted.
            _ => Some(ShardState::Abandoned),
        }
    }

    fn command(&self) -> &'static str {
        if self.job.plan == Plan::Rebalance { "rebalance" } else { "split" }
    }

    pub(super) fn ensure_no_other_operation(&self) -> Result<(), MoveError> {
        let unfinished =
            |command: &str| MoveError::Pending { set: self.set.to_owned(), command: command.to_owned() };
        match unfinished_command(&self.survey, &self.layout, self.set) {
            Some(command) if command != self.command() => return Err(unfinished(command)),
            _ => {}
        }
        let mut involved: Vec<&Found> =
            self.retired().into_iter().flat_map(|old| self.successors(old)).collect();
        involved.extend(self.active().filter(|shard| !self.copies_of(shard).is_empty()));
        for shard in self.active() {
            if let Some(to) = shard.meta.0.get(forward::URL) {
                return Err(MoveError::Unsupported(format!(
                    "{} has moved to {to}; complete that move, and use the new location's configuration",
                    shard.location
                )));
            }
            let is_captured = match shard.location {
                ShardLocation::File(_) => shard.meta.0.get(MOVING_TO).is_some_and(|to| to != DESTINATION),
                ShardLocation::Schema(_) => {
                    has_capture(shard) && !involved.iter().any(|other| other.id == shard.id)
                }
            };
            if is_captured {
                return Err(unfinished("move"));
            }
        }
        Ok(())
    }

    /// The split that is left to do, or `None` if an earlier attempt has cut over.
    pub(super) fn plan_split(
        &self,
        shard: Option<u32>,
        to: Option<usize>,
    ) -> Result<Option<Change>, MoveError> {
        let (set, count) = (self.set, self.layout.entries.len() as u32);
        let refuse = |reason: String| Err(MoveError::Unsupported(reason));
        if to.is_some_and(|to| to >= self.job.databases.len()) {
            return refuse("the database for the upper half must be listed in store.url".to_owned());
        }
        let matches = |index: u32, halves: &[&Found]| {
            let is_elsewhere = halves.get(1).zip(to).is_some_and(|(upper, to)| upper.database != to);
            match shard.is_some_and(|shard| shard != index) || is_elsewhere {
                true => Err(MoveError::Pending { set: set.to_owned(), command: "split".to_owned() }),
                false => Ok(()),
            }
        };
        if let Some(parent) = self.retired().first() {
            return matches(parent.id.index, &self.successors(parent)).map(|()| None);
        }
        let source = match (self.active().find(|shard| !self.copies_of(shard).is_empty()), shard) {
            (Some(begun), _) => begun,
            (None, Some(index)) if index >= count => {
                return refuse(format!("{set} has no shard {index}; its shards are 0 to {}", count - 1));
            }
            (None, Some(index)) => self.survey.get(self.layout.entries[index as usize].id)?,
            (None, None) => self.largest()?,
        };
        let copies = self.copies_of(source);
        matches(source.id.index, &copies)?;
        if spread(&source.meta) != Spread::Ranges {
            return refuse(format!("{set} places its keys on a CRC-32 ring; only hash ranges can be split"));
        }
        if count >= limits::SHARDS_MAX || self.entry(source.id)?.halves().is_none() {
            return refuse(format!("a set has at most {} shards, of one hash or more", limits::SHARDS_MAX));
        }
        let is_divisible = |table: &Table| table.is_keyed_by_hash() || table.name.starts_with("sw_");
        if let Some(table) = self.tables(source)?.iter().find(|table| !is_divisible(table)) {
            return refuse(format!(
                "cannot divide table {}: its primary key does not start with hk",
                table.name
            ));
        }
        let generation = copies.first().map_or(self.layout.generation + 1, |copy| copy.id.generation);
        let database = to.or(copies.get(1).map(|upper| upper.database)).unwrap_or(source.database);
        let targets = vec![
            (ShardId { index: source.id.index, generation }, source.database),
            (ShardId { index: count, generation }, database),
        ];
        Ok(Some(Change { set: 0, source: source.id, targets }))
    }

    fn largest(&self) -> Result<&Found, MoveError> {
        let mut largest: Option<(u64, &Found)> = None;
        for shard in self.active() {
            let (_, bytes) = engine::usage(self.job, &shard.location, &[])?;
            largest = largest.filter(|(most, _)| *most >= bytes).or(Some((bytes, shard)));
        }
        Ok(largest.expect("a layout has a shard").1)
    }

    /// A shard's tables, those in hash order first. Fails if it has one that a copy would lack.
    pub(super) fn tables(&self, shard: &Found) -> Result<Vec<Table>, MoveError> {
        shard.meta.check(&shard.location.to_string(), &self.identity(shard, shard.id), self.migrations)?;
        let mut tables = Table::of(migrations_up_to(self.migrations, shard.meta.number("schema")))?;
        let is_known =
            |name: &String| name.starts_with("sw_") || tables.iter().any(|table| table.name == *name);
        if let Some(name) = shard.tables.iter().find(|name| !is_known(name) && *name != "moved_sw_shard") {
            let location = &shard.location;
            return Err(MoveError::Unsupported(format!(
                "{location} has a table {name} that is not Seawall's; move it away"
            )));
        }
        tables.sort_by_key(|table| !table.is_keyed_by_hash());
        Ok(tables)
    }

    fn identity(&self, like: &Found, id: ShardId) -> Identity {
        Identity { set: self.set, index: id.index, shards: self.layout.created, spread: spread(&like.meta) }
    }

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

    pub(super) fn describe(&self) -> Result<Vec<ShardInfo>, MoveError> {
        let mut all = Vec::new();
        for shard in &self.survey.found {
            let Some(state) = self.state_of(shard) else { continue };
            let is_own = |name: &&String| !name.starts_with("sw_") && !name.starts_with("moved_");
            let tables: Vec<&String> = shard.tables.iter().filter(is_own).collect();
            let (rows, bytes) = if shard.tables.is_empty() {
                (0, 0)
            } else {
                engine::usage(self.job, &shard.location, &tables)?
            };
            let entry = self.layout.get(shard.id).filter(|_| spread(&shard.meta) == Spread::Ranges);
            let location = match shard.meta.0.get(forward::URL) {
                Some(to) => format!("{}, moved to {to}", shard.location),
                None => shard.location.to_string(),
            };
            all.push(ShardInfo {
                shard: self.name(shard.id),
                state,
                range: entry.map(|entry| entry.range),
                location,
                rows,
                bytes,
            });
        }
        all.sort_by_key(|shard| shard.state != ShardState::Active);
        Ok(all)
    }

    pub(super) fn step(&self, change: &Change) -> Result<Step, MoveError> {
        let place = |(id, database): &(ShardId, usize)| {
            self.job.storage().location(self.set, *id, *database).to_string()
        };
        let from = self.survey.get(change.source)?.location.to_string();
        Ok(Step { shard: self.name(change.source), from, to: change.targets.iter().map(place).collect() })
    }

    pub(super) fn context(&self, id: ShardId) -> Context {
        Context { name: self.name(id), clock: self.job.clock.clone(), failpoints: self.job.failpoints }
    }

    /// The report for a shard that an earlier attempt has replaced.
    pub(super) fn unchanged_report(&self, id: ShardId) -> MoveReport {
        MoveReport { shard: self.name(id), rows: 0, pause: Duration::ZERO }
    }

    fn name(&self, id: ShardId) -> String {
        format!("{}-{}", self.set, id.index)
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

fn has_capture(shard: &Found) -> bool {
    shard.tables.iter().any(|table| table.starts_with("sw_touched"))
}
