//! The shard map: records which PostgreSQL database holds each shard.
//!
//! Missing shards are created, so a wrong URL could silently start a new, empty set. To prevent that, each
//! set has an id, stored in every shard, and a map with each shard's database and highest observed epoch. All
//! processes share the map ([`ShardMapStore`]), and a shard that it places elsewhere is never created.
//!
//! Databases are identified by their contents, so renaming a host or promoting a standby needs no change to
//! the map.

use std::time::Duration;

use seawall_policy::Rng;
use seawall_policy::placement::spread::Spread;
use serde::{Deserialize, Serialize};

use crate::error::OpenError;
use crate::files::{Migration, Options};
use crate::limits;
use crate::sql::postgres::{self, SchemaLocation, Server};
use crate::sql::schema::{Identity, check_version};
use crate::types::Epoch;

/// Changes when an older build could misread a map.
const FORMAT: u32 = 1;

/// Shared storage for the shard maps of all sets. Takes a set's name, this process's update to its map, and a
/// timeout, and returns the merged map. An error says why the storage is unavailable.
pub type ShardMapStore =
    dyn Fn(&str, Option<&ShardMap>, Duration) -> Result<Option<ShardMap>, String> + Send + Sync;

/// The location of each shard of a set, in index order. The shard count determines which keys each shard
/// owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMap {
    format: u32,
    /// Chosen at random when the set is created.
    id: i64,
    shards: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    /// The database's address when the shard was last seen.
    database: String,
    /// The highest epoch seen; 0 if the shard has not been created yet.
    epoch: Epoch,
}

impl ShardMap {
    /// A map for a set whose shards have not been seen yet.
    pub(crate) fn new(id: i64, databases: impl Iterator<Item = String>) -> ShardMap {
        let shards = databases.map(|database| Entry { database, epoch: Epoch(0) });
        ShardMap { format: FORMAT, id, shards: shards.collect() }
    }

    /// A map for a set that is known to exist, so that shards of any other set are rejected.
    pub(crate) fn existing(id: i64, databases: impl Iterator<Item = String>) -> ShardMap {
        let mut map = ShardMap::new(id, databases);
        map.shards.iter_mut().for_each(|shard| shard.epoch = Epoch(1));
        map
    }

    /// Merges `update` into this map, keeping each shard's entry with the higher epoch. Ignores the map of a
    /// different set with the same name.
    pub fn merge(&mut self, update: &ShardMap) {
        if self.id != update.id || self.shards.len() != update.shards.len() {
            return;
        }
        for (known, new) in self.shards.iter_mut().zip(&update.shards) {
            if new.epoch >= known.epoch {
                known.clone_from(new);
            }
        }
    }

    /// Whether both maps describe the same set, not just sets with the same name.
    #[must_use]
    pub fn is_same_set(&self, other: &ShardMap) -> bool {
        self.id == other.id
    }

    /// Whether all shards have been created.
    #[must_use]
    pub fn is_created(&self) -> bool {
        self.shards.iter().all(|shard| shard.epoch > Epoch(0))
    }

    /// Whether all shards are, or will be, in one database.
    pub(crate) fn is_colocated(&self) -> bool {
        self.shards.windows(2).all(|pair| pair[0].database == pair[1].database)
    }

    /// The set id, stored in each shard when it is created.
    pub(crate) fn id(&self) -> i64 {
        self.id
    }

    /// Records a shard as found, or rejects it. For a previously unknown set, the first shard supplies the
    /// id.
    pub(crate) fn record_shard(
        &mut self,
        location: &SchemaLocation,
        index: u32,
        id: i64,
        epoch: Epoch,
    ) -> Result<(), OpenError> {
        if self.shards.iter().all(|shard| shard.epoch == Epoch(0)) {
            self.id = id;
        }
        if id != self.id {
            let database = self.shards[index as usize].database.clone();
            return Err(OpenError::OtherSet { place: location.to_string(), database });
        }
        let known = &mut self.shards[index as usize];
        if epoch < known.epoch {
            let (found, known) = (epoch.0, known.epoch.0);
            return Err(OpenError::OldCopy { place: location.to_string(), found, known });
        }
        *known = Entry { database: location.server.to_string(), epoch };
        Ok(())
    }
}

/// The databases that shards may be in.
pub(crate) struct Servers {
    /// At least one.
    pub(crate) all: Vec<Server>,
    pub(crate) maps: Box<ShardMapStore>,
}

impl Servers {
    /// Finds or creates the shards of a set, and migrates them.
    pub(crate) fn open_set(
        &self,
        options: &Options,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &[Migration],
    ) -> Result<Vec<SchemaLocation>, OpenError> {
        let mut map = self.load_map(options, set, shards)?;
        check_version(&format!("the shard map of {set}"), "format", map.format.into(), FORMAT)?;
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
            postgres::open_shard(&location, &options.clock, &identity, &mut map, schema)?;
            locations.push(location);
        }
        match (self.maps)(set, Some(&map), Duration::ZERO) {
            // The registry was unreachable on the first call, and has a different set.
            Ok(Some(stored)) if !stored.is_same_set(&map) => Err(OpenError::OtherSet {
                place: locations[0].to_string(),
                database: stored.shards[0].database.clone(),
            }),
            Ok(_) => Ok(locations),
            Err(reason) => {
                tracing::warn!(set, reason, "cannot store the shard map; the next start will retry");
                Ok(locations)
            }
        }
    }

    /// Which shards of a set each database has.
    fn list_shards(&self, options: &Options, set: &str) -> Result<Vec<Vec<u32>>, OpenError> {
        self.all.iter().map(|server| postgres::shards(server, &options.clock, set)).collect()
    }

    /// Loads the stored map, or derives one from the databases' contents.
    fn load_map(&self, options: &Options, set: &str, shards: u32) -> Result<ShardMap, OpenError> {
        if let Ok(Some(map)) = (self.maps)(set, None, Duration::ZERO) {
            return Ok(map);
        }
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
        // Processes that start together may list the databases in different orders: the first plan stored
        // wins.
        let spread = |index: u32| index as usize * found.len() / shards as usize;
        let is_new = found.iter().all(Vec::is_empty);
        let plan = is_new.then(|| ShardMap::new(id, (0..shards).map(|index| address(spread(index)))));
        match (self.maps)(set, plan.as_ref(), limits::REGISTRY_TIME_MAX) {
            Ok(Some(map)) => Ok(map),
            Err(reason) if is_new => Err(OpenError::NoRegistry { set: set.to_owned(), why: reason }),
            Err(reason) => Err(OpenError::MapUnavailable { set: set.to_owned(), why: reason }),
            Ok(None) => Err(OpenError::Scattered { set: set.to_owned() }),
        }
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

#[doc(hidden)]
#[deprecated = "use `ShardMapStore`"]
pub type Maps = ShardMapStore;

#[doc(hidden)]
impl ShardMap {
    #[deprecated = "use `merge`"]
    pub fn join(&mut self, update: &ShardMap) {
        self.merge(update)
    }

    #[deprecated = "use `is_same_set`"]
    pub fn is_of(&self, other: &ShardMap) -> bool {
        self.is_same_set(other)
    }

    #[deprecated = "use `is_created`"]
    pub fn is_made(&self) -> bool {
        self.is_created()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(id: i64, shards: &[(&str, u64)]) -> ShardMap {
        let entry =
            |&(database, epoch): &(&str, u64)| Entry { database: database.to_owned(), epoch: Epoch(epoch) };
        ShardMap { format: FORMAT, id, shards: shards.iter().map(entry).collect() }
    }

    #[test]
    fn merge_keeps_entry_with_higher_epoch() {
        let mut known = map(1, &[("a", 3), ("b", 1), ("b", 0)]);
        known.merge(&map(1, &[("b", 2), ("c", 2), ("c", 1)]));
        assert_eq!(known, map(1, &[("a", 3), ("c", 2), ("c", 1)]));
    }

    #[test]
    fn merge_ignores_different_set_with_same_name() {
        let mut known = map(1, &[("a", 1)]);
        known.merge(&map(2, &[("b", 9)]));
        assert_eq!(known, map(1, &[("a", 1)]));
    }
}
