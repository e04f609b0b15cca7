//! How far a set's resharding has got, as its shards record it.

use std::fs;
use std::time::Duration;

use seawall_policy::Rng;
use seawall_policy::placement::spread::Spread;

use super::engine::{self, DESTINATION};
use super::{Change, Plan, Reshard, ShardInfo, ShardState, Step};
use crate::error::OpenError;
use crate::layout::{Entry, Found, Layout, ShardId, Survey, address};
use crate::moving::MoveError;
use crate::moving::file::{self, MOVING_TO};
use crate::moving::progress::MoveReport;
use crate::moving::table::Table;
use crate::moving::transfer::Context;
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{BulkConnection, SchemaLocation};
use crate::sql::schema::{CLEARED, Identity, KEPT, Migration, migrations_up_to, spread};

/// Metadata key of a copy: the schema name of the shard that it was made from.
pub(super) const REPLACES: &str = "replaces";
/// Metadata key of a copy: the command that made it.
pub(super) const COMMAND: &str = "made_by";

pub(super) struct SetState<'j> {
    pub(super) job: &'j Reshard,
    pub(super) set: &'static str,
    pub(super) migrations: &'static [Migration],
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
    pub(super) fn state_of(&self, shard: &Found) -> Option<ShardState> {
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

    pub(super) fn command(&self) -> &'static str {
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
            if let Some(to) = shard.meta.0.get(address::URL) {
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

    pub(super) fn identity(&self, like: &Found, id: ShardId) -> Identity {
        Identity { set: self.set, index: id.index, shards: self.layout.created, spread: spread(&like.meta) }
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
            let location = match shard.meta.0.get(address::URL) {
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

fn has_capture(shard: &Found) -> bool {
    shard.tables.iter().any(|table| table.starts_with("sw_touched"))
}
