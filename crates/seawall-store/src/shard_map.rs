//! Which database holds which shard, when data is on servers.
//!
//! A shard that is not there is made, so a URL that leads somewhere else would begin a new and empty set, and nobody
//! would notice before their data is missed. Therefore a set has an id, which each of its shards says of itself, and a
//! map: which database each shard is in, and the highest epoch it was seen with. The map is kept where every process
//! finds it ([`Maps`]), and nothing is made that it knows to be elsewhere.
//!
//! Databases are known by what they hold. A host may get another name, or a standby take its place, and nothing has to
//! be told to the map.

use std::time::Duration;

use seawall_policy::Rng;
use seawall_policy::placement::spread::Spread;
use serde::{Deserialize, Serialize};

use crate::error::OpenError;
use crate::files::{Migration, Options};
use crate::limits;
use crate::sql::postgres::{self, Place, Server};
use crate::sql::schema::{Identity, newer};
use crate::types::Epoch;

/// Changes when an older build could misread a map.
const FORMAT: u32 = 1;

/// Keeps the maps of all sets where every process finds them. It is given a set's name, what this process has found out
/// about its map, and how long to wait for an answer, and gives what all of them know together. An error says why nobody
/// can tell.
pub type Maps = dyn Fn(&str, Option<&ShardMap>, Duration) -> Result<Option<ShardMap>, String> + Send + Sync;

/// Where the shards of a set are, in order. Which keys each has follows from their number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMap {
    format: u32,
    /// Drawn when the set was made.
    id: i64,
    shards: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    /// Its address when it was last seen.
    database: String,
    /// The highest seen; 0: the shard is yet to be made.
    epoch: Epoch,
}

impl ShardMap {
    /// Of a set whose shards nobody has seen yet.
    pub(crate) fn new(id: i64, databases: impl Iterator<Item = String>) -> ShardMap {
        let shards = databases.map(|database| Entry { database, epoch: Epoch(0) });
        ShardMap { format: FORMAT, id, shards: shards.collect() }
    }

    /// Of a set that is known to be there: what else is found in its place is refused.
    pub(crate) fn made(id: i64, databases: impl Iterator<Item = String>) -> ShardMap {
        let mut map = ShardMap::new(id, databases);
        map.shards.iter_mut().for_each(|shard| shard.epoch = Epoch(1));
        map
    }

    /// Takes over what is newer: of each shard the entry with the higher epoch. News of another set that has the same name
    /// are none.
    pub fn join(&mut self, news: &ShardMap) {
        if self.id != news.id || self.shards.len() != news.shards.len() {
            return;
        }
        for (known, new) in self.shards.iter_mut().zip(&news.shards) {
            if new.epoch >= known.epoch {
                known.clone_from(new);
            }
        }
    }

    /// Whether both are about the same set, and not about namesakes.
    #[must_use]
    pub fn is_of(&self, other: &ShardMap) -> bool {
        self.id == other.id
    }

    /// Whether all shards were seen.
    #[must_use]
    pub fn is_made(&self) -> bool {
        self.shards.iter().all(|shard| shard.epoch > Epoch(0))
    }

    /// Whether all shards are in one database, or are to be.
    pub(crate) fn is_together(&self) -> bool {
        self.shards.windows(2).all(|pair| pair[0].database == pair[1].database)
    }

    /// What a shard that is made now says of itself.
    pub(crate) fn id(&self) -> i64 {
        self.id
    }

    /// Notes a shard as it was found, or refuses it. The first of a set that nobody knew tells its id.
    pub(crate) fn meet(&mut self, place: &Place, index: u32, id: i64, epoch: Epoch) -> Result<(), OpenError> {
        if self.shards.iter().all(|shard| shard.epoch == Epoch(0)) {
            self.id = id;
        }
        if id != self.id {
            let database = self.shards[index as usize].database.clone();
            return Err(OpenError::OtherSet { place: place.to_string(), database });
        }
        let known = &mut self.shards[index as usize];
        if epoch < known.epoch {
            return Err(OpenError::OldCopy {
                place: place.to_string(),
                found: epoch.0,
                known: known.epoch.0,
            });
        }
        *known = Entry { database: place.server.to_string(), epoch };
        Ok(())
    }
}

/// The databases that shards may be in.
pub(crate) struct Servers {
    /// At least one.
    pub(crate) all: Vec<Server>,
    pub(crate) maps: Box<Maps>,
}

impl Servers {
    /// Finds the shards of a set or makes them, and brings them up to date.
    pub(crate) fn bring_up(
        &self,
        options: &Options,
        set: &'static str,
        spread: Spread,
        shards: u32,
        schema: &[Migration],
    ) -> Result<Vec<Place>, OpenError> {
        let mut map = self.map(options, set, shards)?;
        newer(&format!("the shard map of {set}"), "format", map.format.into(), FORMAT)?;
        if map.shards.len() != shards as usize {
            let place = format!("{set}_0 in the shard map");
            return Err(OpenError::Shards { place, found: map.shards.len() as i64, asked: shards });
        }
        // After the map: what that knows to be made is there now.
        let found = self.found(options, set)?;
        let mut places = Vec::new();
        for index in 0..shards {
            let (name, known) = (format!("{set}_{index}"), &map.shards[index as usize]);
            let Some(server) = self.home(known, index, &found) else {
                return Err(OpenError::Missing { shard: name, database: known.database.clone() });
            };
            let place = Place { server: server.clone(), schema: name };
            let identity = Identity { set, index, shards, spread };
            postgres::bring_up(&place, &options.clock, &identity, &mut map, schema)?;
            places.push(place);
        }
        match (self.maps)(set, Some(&map), Duration::ZERO) {
            // A registry that was not there when we asked first.
            Ok(Some(told)) if !told.is_of(&map) => Err(OpenError::OtherSet {
                place: places[0].to_string(),
                database: told.shards[0].database.clone(),
            }),
            Ok(_) => Ok(places),
            Err(why) => {
                tracing::warn!(
                    set,
                    why,
                    "nobody remembers where the shards are; the next start tells it again"
                );
                Ok(places)
            }
        }
    }

    /// Which shards of a set each database has.
    fn found(&self, options: &Options, set: &str) -> Result<Vec<Vec<u32>>, OpenError> {
        self.all.iter().map(|server| postgres::shards(server, &options.clock, set)).collect()
    }

    /// The map, where anybody knows it; else as the databases have it.
    fn map(&self, options: &Options, set: &str, shards: u32) -> Result<ShardMap, OpenError> {
        if let Ok(Some(map)) = (self.maps)(set, None, Duration::ZERO) {
            return Ok(map);
        }
        // As many bits as every reader of JSON takes.
        let id = (Rng::new(options.seed).next_u64() >> 11).cast_signed();
        let found = &self.found(options, set)?;
        let holders = |index: u32| (0..found.len()).filter(move |at| found[*at].contains(&index));
        let named = |at: usize| self.all[at].to_string();
        // Where each shard is in one database there is no doubt.
        if (0..shards).all(|index| holders(index).count() == 1) || self.is_only_home(options, set, found)? {
            return Ok(ShardMap::new(id, (0..shards).map(|index| named(holders(index).next().unwrap_or(0)))));
        }
        // Processes that start together may name the databases in different orders: whoever is first to tell decides.
        let spread = |index: u32| index as usize * found.len() / shards as usize;
        let is_new = found.iter().all(Vec::is_empty);
        let plan = is_new.then(|| ShardMap::new(id, (0..shards).map(|index| named(spread(index)))));
        match (self.maps)(set, plan.as_ref(), limits::REGISTRY_TIME_MAX) {
            Ok(Some(map)) => Ok(map),
            Err(why) if is_new => Err(OpenError::NoRegistry { set: set.to_owned(), why }),
            Ok(None) | Err(_) => Err(OpenError::Scattered { set: set.to_owned() }),
        }
    }

    /// Whether there is one database, and all shards that it lacks are yet to be made. It may have some because another process
    /// is making them, or was killed at it; or because the others are in a database that we were not told of.
    fn is_only_home(&self, options: &Options, set: &str, found: &[Vec<u32>]) -> Result<bool, OpenError> {
        let ([server], [has]) = (&self.all[..], found) else { return Ok(false) };
        let Some(index) = has.first() else { return Ok(true) };
        postgres::is_together(
            &Place { server: server.clone(), schema: format!("{set}_{index}") },
            &options.clock,
        )
    }

    /// The database a shard is in, or is to be made in. Where none has the address that is known, one that has such a
    /// shard: its id will tell.
    fn home(&self, known: &Entry, index: u32, found: &[Vec<u32>]) -> Option<&Server> {
        let has = |at: &usize| found[*at].contains(&index);
        let named = (0..found.len()).find(|at| self.all[*at].to_string() == known.database);
        let at = named.filter(|at| known.epoch == Epoch(0) || has(at));
        Some(&self.all[at.or_else(|| (0..found.len()).find(has))?])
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
    fn of_each_shard_the_entry_with_the_higher_epoch_is_believed() {
        let mut known = map(1, &[("a", 3), ("b", 1), ("b", 0)]);
        known.join(&map(1, &[("b", 2), ("c", 2), ("c", 1)]));
        assert_eq!(known, map(1, &[("a", 3), ("c", 2), ("c", 1)]));
    }

    #[test]
    fn a_namesake_changes_nothing() {
        let mut known = map(1, &[("a", 1)]);
        known.join(&map(2, &[("b", 9)]));
        assert_eq!(known, map(1, &[("a", 1)]));
    }
}
