//! Compares a shard set with the data directory's record before it is opened, and records it afterwards.
//!
//! Opening creates what is missing, so without the record a lost file or a wrong `store.url` looks like a first start.
//! A set is recorded only once all its shards exist, which lets a first start be interrupted at any point.

use super::access::names;
use super::recording::OpenedSet;
use super::{
    Engine, GenerationId, Identity, Installation, InstallationError, Refusal, SetRecord, identity, stamp,
};
use crate::layout::{Found, Layout, Storage, Survey, address};
use crate::sql::location::ShardLocation;
use crate::sql::postgres::{self, Server};

/// One opening of a set, which has passed the checks.
pub(crate) struct Opening<'a> {
    installation: &'a Installation,
    set: &'a str,
    recorded: Option<SetRecord>,
    engine: Engine,
    /// The set's identity, if all its shards have one.
    identity: Option<Identity>,
    restored_generation: Option<GenerationId>,
}

impl<'a> Opening<'a> {
    /// Changes no shard. `databases` are those of `store.url`.
    pub(crate) fn check(
        installation: &'a Installation,
        set: &'a str,
        databases: &[Server],
    ) -> Result<Opening<'a>, InstallationError> {
        // Before the shards, so that they cannot be older than the record.
        let recorded = installation.record()?.sets.remove(set);
        let files = installation.survey(set)?;
        let is_local = databases.is_empty() && !files.found.iter().any(Found::has_moved);
        let engine = if is_local { Engine::Sqlite } else { Engine::Postgres };
        let mut opening =
            Opening { installation, set, recorded, engine, identity: None, restored_generation: None };

        let shards = if databases.is_empty() {
            opening.check_files(&files)?;
            opening.follow_moves(current_shards(files))?
        } else {
            current_shards(opening.check_databases(files, databases)?)
        };
        opening.identity = opening.check_identities(&shards)?;
        opening.restored_generation =
            shards.first().and_then(|first| stamp::restored_generation(&first.meta));
        Ok(opening)
    }

    /// For a set that was open until a cutover. That keeps its identity, and clients are waiting.
    pub(crate) fn resume(
        installation: &'a Installation,
        set: &'a str,
        engine: Engine,
        identity: Identity,
    ) -> Opening<'a> {
        let restored_generation = identity.is_restored().then(|| identity.generation().id);
        Opening { installation, set, recorded: None, engine, identity: Some(identity), restored_generation }
    }

    /// The set's generation, if a restore began it.
    pub(crate) fn restored_generation(&self) -> Option<GenerationId> {
        self.restored_generation
    }

    /// Gives an identity to the shards that have none, and records the set.
    pub(crate) fn finish(
        self,
        layout: &Layout,
        shards: &[ShardLocation],
    ) -> Result<Identity, InstallationError> {
        let identity = match &self.identity {
            Some(identity) => identity.clone(),
            None => self.stamp(shards)?,
        };
        let opened = OpenedSet { engine: self.engine, layout: layout.clone(), identity: identity.clone() };
        self.installation.record_set(self.set, opened)?;
        Ok(identity)
    }

    fn check_files(&self, files: &Survey) -> Result<(), InstallationError> {
        let data = self.installation.data.clone();
        let set = self.set.to_owned();

        let is_in_database = match &self.recorded {
            // A move or its rollback leaves one of these marks. Other files are from before `store.url` was set.
            Some(SetRecord { engine: Engine::Postgres, .. }) => !files
                .found
                .iter()
                .any(|file| file.has_moved() || file.meta.0.contains_key(identity::META_KEY)),
            Some(_) => false,
            None => files.found.is_empty() && self.installation.cached_shard_map(&set).exists(),
        };
        if is_in_database {
            return Err(InstallationError::InDatabase { data, set });
        }
        if self.recorded.is_none() {
            return Ok(());
        }

        // A damaged file has an error of its own.
        let is_empty = |file: &Found| file.is_readable && file.tables.is_empty();
        let layout = files.layout_or_original().unwrap_or_else(|| Layout::original(1));
        match layout.entries.iter().find(|entry| files.all(entry.id).iter().all(is_empty)) {
            Some(entry) => Err(InstallationError::MissingFile { file: entry.id.file_name(&set), data, set }),
            None => Ok(()),
        }
    }

    /// Replaces the files whose shards have moved with their schemas.
    fn follow_moves(&self, mut shards: Vec<Found>) -> Result<Vec<Found>, InstallationError> {
        let moved = shards.iter().find_map(|file| address::from_meta(&file.meta).transpose()).transpose()?;
        let Some(moved) = moved else { return Ok(shards) };

        // All shards of a directory move to one database.
        for schema in self.survey_databases(&[moved.server])?.found {
            if let Some(file) = shards.iter_mut().find(|file| file.id == schema.id && file.has_moved()) {
                *file = schema;
            }
        }
        Ok(shards)
    }

    fn check_databases(&self, files: Survey, databases: &[Server]) -> Result<Survey, InstallationError> {
        let schemas = self.survey_databases(databases)?;
        let data = self.installation.data.clone();
        let set = self.set.to_owned();
        let databases = names(databases);

        let files = current_shards(files);
        let are_files_in_use = match &self.recorded {
            Some(recorded) => recorded.engine == Engine::Sqlite,
            // An older release may have run on the database for long, beside the files of a first try.
            None => schemas.found.is_empty(),
        };
        if are_files_in_use && files.iter().any(Found::is_active) {
            return Err(InstallationError::InFiles { data, set, databases });
        }
        if schemas.found.is_empty() && (self.recorded.is_some() || files.iter().any(Found::has_moved)) {
            return Err(InstallationError::EmptyDatabase { data, set, databases });
        }
        Ok(schemas)
    }

    fn survey_databases(&self, databases: &[Server]) -> Result<Survey, InstallationError> {
        self.installation.check_access(databases)?;
        Ok(Survey::take(&Storage::Databases(databases), self.set, &self.installation.clock)?)
    }

    /// The first shard's identity is the set's. Others may be in databases that were restored on their own.
    fn check_identities(&self, shards: &[Found]) -> Result<Option<Identity>, InstallationError> {
        let Some(first) = shards.first().filter(|first| first.id.index == 0) else { return Ok(None) };
        let Some(identity) = stamp::read(&first.meta, &first.location)? else { return Ok(None) };
        self.check_recorded(&identity, &first.location)?;

        let mut is_complete = true;
        for shard in &shards[1..] {
            match stamp::read(&shard.meta, &shard.location)? {
                Some(other) if other.installation() != identity.installation() => {
                    let remedy = "put the right shard in its place, or use `seawall restore`";
                    return Err(
                        Refusal::new(&first.location, &identity, &shard.location, &other, remedy).into()
                    );
                }
                other => is_complete &= other.is_some(),
            }
        }
        Ok(is_complete.then_some(identity))
    }

    fn check_recorded(&self, found: &Identity, place: &ShardLocation) -> Result<(), Refusal> {
        let Some(recorded) = self.recorded.as_ref().filter(|recorded| !recorded.accepts(found)) else {
            return Ok(());
        };
        let set = self.set;
        let data = self.installation.data.display();
        let remedy = match place {
            ShardLocation::File(_) => {
                format!(
                    "put the right file back, or run `seawall installation adopt {set} --data {data}` to use this one"
                )
            }
            ShardLocation::Schema(_) if found.installation() == recorded.identity.installation() => {
                "correct store.url, or run `seawall store adopt URL` to continue on this database".to_owned()
            }
            ShardLocation::Schema(_) => {
                format!(
                    "correct store.url, or run `seawall installation forget {set} --data {data}` to join it"
                )
            }
        };
        Err(Refusal::new(format!("the store that {data} has used"), &recorded.identity, place, found, remedy))
    }

    /// The first shard decides between processes that race.
    fn stamp(&self, shards: &[ShardLocation]) -> Result<Identity, InstallationError> {
        let clock = &self.installation.clock;
        let own = self.installation.identity()?;
        let first = self.current_location(&shards[0])?;
        let identity = match &first {
            ShardLocation::File(_) => first.control(clock, |file| stamp::offer(file, &first, &own))?,
            ShardLocation::Schema(schema) => {
                postgres::neighbours::control(schema, clock, |shard, neighbours| {
                    let recorded = self.recorded.as_ref().map(|recorded| recorded.identity.clone());
                    let known = recorded.or_else(|| neighbours.iter().find_map(stamp::read_if_valid));
                    // The directory's restores are not the database's.
                    stamp::offer(shard, &first, &known.unwrap_or_else(|| Identity::first(own.installation())))
                })?
            }
        };
        self.check_recorded(&identity, &first)?;

        for shard in &shards[1..] {
            let place = self.current_location(shard)?;
            place.control(clock, |shard| stamp::offer(shard, &place, &identity))?;
        }
        Ok(identity)
    }

    fn current_location(&self, shard: &ShardLocation) -> Result<ShardLocation, InstallationError> {
        let ShardLocation::File(path) = shard else { return Ok(shard.clone()) };
        let moved = address::from_meta(&address::read_file_meta(path)?)?;
        Ok(moved.map_or_else(|| shard.clone(), ShardLocation::Schema))
    }
}

/// The shards of the current layout, without copies and retired ones.
fn current_shards(mut survey: Survey) -> Vec<Found> {
    let Some(layout) = survey.layout_or_original() else { return Vec::new() };
    survey.found.retain(|shard| layout.get(shard.id).is_some());
    survey.found
}
