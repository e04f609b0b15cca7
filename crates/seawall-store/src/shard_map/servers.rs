//! Opens a set on several PostgreSQL databases, as its shard map says.
//!
//! Log targets are explicit because users' filters and JSON logs name them.

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Rng;
use seawall_policy::placement::spread::Spread;

use super::{Entry, FORMAT, FORMAT_UNSPLIT, Resharded, ShardMap, ShardMapStore};
use crate::error::OpenError;
use crate::history;
use crate::installation::GenerationId;
use crate::layout::control::set_meta_sql;
use crate::layout::{Layout, Storage, Survey};
use crate::limits;
use crate::metrics::Metrics;
use crate::options::Options;
use crate::sql::postgres::{self, RemotePools, SchemaLocation, Server};
use crate::sql::schema::{Identity, Migration, check_version};
use crate::types::Epoch;

/// The database of each of `shards` shards, as an index into `shares`. Neighbours stay together.
pub(crate) fn spread_by_share(shares: &[u32], shards: usize) -> Vec<usize> {
    let ends = Vec::from_iter(
        (1..=shares.len()).map(|len| shares[..len].iter().copied().map(u64::from).sum::<u64>()),
    );
    let total = ends.last().copied().unwrap_or(0);
    (0..shards as u64)
        .map(|index| ends.partition_point(|end| *end <= index * total / shards as u64))
        .collect()
}

/// The databases that shards may be in.
pub(crate) struct Servers {
    /// At least one.
    pub(crate) all: Vec<Server>,
    pub(crate) maps: Arc<ShardMapStore>,
    pub(crate) metrics: Metrics,
}

impl Servers {
    /// The same databases with the maps of a restored generation. Its higher epochs, in the original's map, would make
    /// the original an old copy.
    pub(crate) fn of_generation(&self, generation: GenerationId) -> Servers {
        let maps = self.maps.clone();
        Servers {
            all: self.all.clone(),
            maps: Arc::new(move |set, update, timeout| maps(&format!("{set}.{generation}"), update, timeout)),
            metrics: self.metrics.clone(),
        }
    }

    /// Finds or creates the shards of a set, and migrates them.
    pub(crate) fn open_set(
        &self,
        options: &Options,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &[Migration],
        pools: Option<RemotePools<'_>>,
    ) -> Result<(Layout, Vec<SchemaLocation>), OpenError> {
        // Read the map first, so that the shards cannot be older unless they have lost commits.
        let stored = (self.maps)(set, None, Duration::ZERO).ok().flatten();
        if let Some(map) = &stored {
            check_version(&format!("the shard map of {set}"), "format", map.format.into(), FORMAT)?;
        }
        let survey = Survey::settle_with(&Storage::Databases(&self.all), set, &options.clock, pools)?;
        if survey.layout().is_none() && stored.as_ref().is_none_or(|map| map.resharded.is_none()) {
            let map = stored.map_or_else(|| self.derive_map(options, set, shards), Ok)?;
            return Ok((
                Layout::original(shards),
                self.open_original(options, map, (set, spread), shards, schema)?,
            ));
        }
        let Some(layout) = survey.layout_or_original() else {
            let database =
                stored.and_then(|map| Some(map.shards.first()?.database.clone())).unwrap_or_default();
            return Err(OpenError::Missing { shard: format!("{set}_0"), database });
        };
        layout.check_count(set, shards)?;
        let identity = Identity { set, index: 0, shards: layout.created, spread };
        let locations = self.open_resharded(options, stored, (&survey, &layout), identity, schema, pools)?;
        Ok((layout, locations))
    }

    /// Opens the shards of a set that has had a cutover. Creates none.
    fn open_resharded(
        &self,
        options: &Options,
        stored: Option<ShardMap>,
        (survey, layout): (&Survey, &Layout),
        mut identity: Identity,
        schema: &[Migration],
        pools: Option<RemotePools<'_>>,
    ) -> Result<Vec<SchemaLocation>, OpenError> {
        let (set, id, clock) = (identity.set, survey.set_id().unwrap_or(-1), &options.clock);
        let known = stored.as_ref().and_then(|map| Some((map, map.layout()?)));
        if let Some((map, _)) = known.as_ref().filter(|(map, _)| map.id != id) {
            let place = survey.found[0].location.to_string();
            return Err(OpenError::OtherSet { place, database: map.shards[0].database.clone() });
        }
        let mut epochs = postgres::Epochs::new(pools);
        let current = layout.entries.iter().filter_map(|entry| survey.get(entry.id).ok());
        epochs.prefetch(current.map(|shard| &shard.location), clock);
        let (mut shards, mut locations) = (Vec::new(), Vec::new());
        for entry in &layout.entries {
            let recorded = known
                .as_ref()
                .and_then(|(map, known)| known.get(entry.id).and(map.shards.get(entry.id.index as usize)));
            let name = entry.id.schema_name(set);
            let shard = match (survey.all(entry.id), recorded) {
                ([], Some(recorded)) => {
                    return Err(OpenError::Missing { shard: name, database: recorded.database.clone() });
                }
                _ => survey.get(entry.id)?,
            };
            let location = SchemaLocation { server: self.all[shard.database].clone(), schema: name };
            identity.index = entry.id.index;
            shard.meta.check(&location.to_string(), &identity, schema)?;
            // The full check takes several transactions, and clients are waiting.
            if shard.has_moved()
                || schema.last().is_some_and(|last| shard.meta.number("schema") < last.version.into())
            {
                postgres::open_moved(&location, clock, &identity, id, schema)?;
            }
            let mut epoch = epochs.get(&location, clock)?;
            // A restore in place undoes epochs too. Its new history takes a higher one.
            if recorded
                .is_some_and(|known| epoch < known.epoch && known.database == location.server.to_string())
            {
                postgres::history::confirm(&location, clock)?;
                epoch = epochs.get(&location, clock)?;
            }
            if let Some(recorded) = recorded.filter(|recorded| epoch < recorded.epoch)
                && known.as_ref().is_some_and(|(_, known)| known.generation <= layout.generation)
            {
                return Err(OpenError::OldCopy {
                    place: location.to_string(),
                    found: epoch.0,
                    known: recorded.epoch.0,
                });
            }
            shards.push(Entry { database: location.server.to_string(), epoch });
            locations.push(location);
        }
        if let Some((map, later)) = known.as_ref().filter(|(_, known)| known.generation > layout.generation) {
            self.accept_lost_cutover(options, set, (map, later), (survey, layout), &shards)?;
        }
        let (text, previous) = (layout.to_string(), stored.and_then(|map| map.resharded));
        let revision = previous.map_or(1, |previous| previous.revision + u32::from(previous.layout != text));
        let format = if layout.is_original() { FORMAT_UNSPLIT } else { FORMAT };
        let resharded = Some(Resharded { revision, generation: layout.generation, layout: text });
        self.store_map(set, &ShardMap { format, id, shards, resharded }, &locations[0])?;
        Ok(locations)
    }

    /// The map knows a cutover that no shard does. If the databases that it names are configured, a failover or a
    /// restore has lost that cutover, and the shards from before it continue in a new history. Otherwise the
    /// configuration leads to an old copy. `current` has an entry for each shard of `layout`.
    ///
    /// Each region has its own map, so a former home may get here long after another region has started that history.
    fn accept_lost_cutover(
        &self,
        options: &Options,
        set: &str,
        (map, later): (&ShardMap, &Layout),
        (survey, layout): (&Survey, &Layout),
        current: &[Entry],
    ) -> Result<(), OpenError> {
        let mut lost_epoch = Epoch(0);
        for (entry, Entry { database, epoch }) in later.entries.iter().zip(&map.shards) {
            if layout.get(entry.id).is_some() {
                continue;
            }
            if !self.all.iter().any(|server| server.to_string() == *database) {
                return Err(OpenError::Missing {
                    shard: entry.id.schema_name(set),
                    database: database.clone(),
                });
            }
            lost_epoch = lost_epoch.max(*epoch);
        }
        tracing::warn!(
            target: "seawall_store::shard_map",
            set,
            "the database has lost the last cutover and the commits after it"
        );

        // Unique, because a switchover's number is at least its time, and the same for every process that gets here.
        let history = later.entries.iter().map(|entry| entry.switch).fold(1, i64::max).to_string();
        for (entry, shard) in layout.entries.iter().zip(current) {
            // Successors start at no less than their source's epoch, so a higher one is that of a history that began
            // after the loss. Replacing it would restart the systems that use it, and invalidate its fork entry.
            if later.get(entry.id).is_some() || shard.epoch > lost_epoch {
                continue;
            }
            survey
                .get(entry.id)?
                .location
                .control(&options.clock, |shard| shard.run(&set_meta_sql(history::KEY, &history)))?;

            // The shard opens in that history, so nothing else reports the change.
            tracing::warn!(
                target: "seawall_store::shard_map",
                shard = entry.id.schema_name(set),
                reason = "the shard map has a cutover that the database has lost",
                %history,
                "starting a new history"
            );
            self.metrics.history_changes.inc();
        }
        Ok(())
    }

    /// Finds or creates the shards of a set that has had no cutover.
    fn open_original(
        &self,
        options: &Options,
        mut map: ShardMap,
        (set, spread): (&'static str, Spread),
        shards: u32,
        schema: &[Migration],
    ) -> Result<Vec<SchemaLocation>, OpenError> {
        check_version(&format!("the shard map of {set}"), "format", map.format.into(), FORMAT_UNSPLIT)?;
        if map.shards.len() != shards as usize {
            let location = format!("{set}_0 in the shard map");
            return Err(OpenError::Shards { place: location, found: map.shards.len() as i64, asked: shards });
        }
        // List shards after reading the map, so that every shard it marks as created is visible.
        let found = self.list_shards(options, set)?;
        let mut locations = Vec::new();
        for index in 0..shards {
            let (name, known) = (format!("{set}_{index}"), &map.shards[index as usize]);
            let Some(server) = self.server_for(known, index, &found) else {
                return Err(OpenError::Missing { shard: name, database: known.database.clone() });
            };
            let location = SchemaLocation { server: server.clone(), schema: name };
            let identity = Identity { set, index, shards, spread };
            let is_at_known_address = server.to_string() == known.database;
            match postgres::open_shard(&location, &options.clock, &identity, &mut map, schema) {
                // A restore in place undoes epochs too. Its new history takes a higher one.
                Err(OpenError::OldCopy { .. }) if is_at_known_address => {
                    postgres::history::confirm(&location, &options.clock)?;
                    postgres::open_shard(&location, &options.clock, &identity, &mut map, schema)?;
                }
                result => result?,
            }
            locations.push(location);
        }
        self.store_map(set, &map, &locations[0])?;
        Ok(locations)
    }

    /// Publishes the map of a set whose first shard is at `first`.
    fn store_map(&self, set: &str, map: &ShardMap, first: &SchemaLocation) -> Result<(), OpenError> {
        match (self.maps)(set, Some(map), Duration::ZERO) {
            // The registry was unreachable on the first call, and has a different set.
            Ok(Some(stored)) if !stored.is_same_set(map) => Err(OpenError::OtherSet {
                place: first.to_string(),
                database: stored.shards[0].database.clone(),
            }),
            Ok(_) => Ok(()),
            Err(reason) => {
                tracing::warn!(
                    target: "seawall_store::shard_map",
                    set,
                    reason,
                    "cannot store the shard map; the next start will retry"
                );
                Ok(())
            }
        }
    }

    /// Which shards of a set each database has.
    fn list_shards(&self, options: &Options, set: &str) -> Result<Vec<Vec<u32>>, OpenError> {
        self.all.iter().map(|server| postgres::shards(server, &options.clock, set)).collect()
    }

    /// Derives a map from the databases' contents, or waits for the registry if they are ambiguous.
    fn derive_map(&self, options: &Options, set: &str, shards: u32) -> Result<ShardMap, OpenError> {
        // 53 bits, which every JSON parser reads exactly.
        let id = (Rng::new(options.seed).next_u64() >> 11).cast_signed();
        let found = &self.list_shards(options, set)?;
        let holders = |index: u32| (0..found.len()).filter(move |at| found[*at].contains(&index));
        let address = |at: usize| self.all[at].to_string();
        // The map is unambiguous if each shard is in exactly one database.
        if (0..shards).all(|index| holders(index).count() == 1)
            || self.is_only_database(options, set, found)?
        {
            let databases = (0..shards).map(|index| address(holders(index).next().unwrap_or(0)));
            return Ok(ShardMap::new(id, databases));
        }
        let planned = spread_by_share(&Vec::from_iter(self.all.iter().map(Server::share)), shards as usize);
        let plan = ShardMap::new(id, planned.iter().map(|at| address(*at)));
        if self.all[0].region().is_some() && self.is_being_created(options, set, found, &planned)? {
            return Ok(plan);
        }
        // Processes that start together may list the databases in different orders: the first plan stored
        // wins.
        let is_new = found.iter().all(Vec::is_empty);
        let plan = is_new.then_some(plan);
        match (self.maps)(set, plan.as_ref(), limits::REGISTRY_TIME_MAX) {
            Ok(Some(map)) => Ok(map),
            Err(reason) if is_new => Err(OpenError::NoRegistry { set: set.to_owned(), why: reason }),
            Err(reason) => Err(OpenError::MapUnavailable { set: set.to_owned(), why: reason }),
            Ok(None) => Err(OpenError::Scattered { set: set.to_owned() }),
        }
    }

    /// Whether the shards that exist are unused and where `planned` puts them. Regions share no registry in which a plan
    /// could win, so they must all make the same one, and take the set's id from its first shard.
    fn is_being_created(
        &self,
        options: &Options,
        set: &str,
        found: &[Vec<u32>],
        planned: &[usize],
    ) -> Result<bool, OpenError> {
        for (at, (server, present)) in self.all.iter().zip(found).enumerate() {
            for index in present {
                let location = SchemaLocation { server: server.clone(), schema: format!("{set}_{index}") };
                if planned.get(*index as usize) != Some(&at)
                    || !postgres::is_unused(&location, &options.clock)?
                {
                    // Another region may have completed the set and begun to use it since it was listed.
                    return match self.list_shards(options, set)? == found {
                        true => Ok(false),
                        false => Err(OpenError::Retired { place: location.to_string() }),
                    };
                }
            }
        }
        Ok(true)
    }

    /// Whether there is only one database and the shards it lacks have yet to be created. It may hold a
    /// subset because another process is creating them or was killed doing so, or because the rest are in a
    /// database that is not configured.
    fn is_only_database(&self, options: &Options, set: &str, found: &[Vec<u32>]) -> Result<bool, OpenError> {
        let ([server], [present]) = (&self.all[..], found) else { return Ok(false) };
        let Some(index) = present.first() else { return Ok(true) };
        let location = SchemaLocation { server: server.clone(), schema: format!("{set}_{index}") };
        postgres::is_colocated(&location, &options.clock)
    }

    /// The database that holds a shard or should create it. If none matches the recorded address, picks one
    /// that has a shard with this index; the set id is checked later.
    fn server_for(&self, known: &Entry, index: u32, found: &[Vec<u32>]) -> Option<&Server> {
        let has_shard = |at: &usize| found[*at].contains(&index);
        let by_address = (0..found.len()).find(|at| self.all[*at].to_string() == known.database);
        let at = by_address.filter(|at| known.epoch == Epoch(0) || has_shard(at));
        Some(&self.all[at.or_else(|| (0..found.len()).find(has_shard))?])
    }
}
