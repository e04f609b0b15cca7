//! The shard map: records which PostgreSQL database holds each shard.
//!
//! Missing shards are created, so a wrong URL could silently start a new, empty set. To prevent that, each
//! set has an id, stored in every shard, and a map with each shard's database and highest observed epoch. All
//! processes share the map ([`ShardMapStore`]), and a shard that it places elsewhere is never created.
//!
//! Databases are identified by their contents, so renaming a host or promoting a standby needs no change to
//! the map.
//!
//! After a split or a rebalance the shards themselves say which of them are current (`layout`). The map then
//! guards against a database from before the cutover, which would not know.

pub(crate) mod servers;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::OpenError;
use crate::layout::Layout;
use crate::limits;
use crate::sql::postgres::SchemaLocation;
use crate::types::Epoch;

/// Changes when an older build could misread a map.
const FORMAT: u32 = 2;
/// The format while a set consists of the shards that it was created with.
const FORMAT_UNSPLIT: u32 = 1;

/// Shared storage for the shard maps of all sets. Takes a set's name, this process's update to its map, and a
/// timeout, and returns the merged map. An error says why the storage is unavailable.
pub type ShardMapStore =
    dyn Fn(&str, Option<&ShardMap>, Duration) -> Result<Option<ShardMap>, String> + Send + Sync;

/// The location of each shard of a set, in index order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMap {
    format: u32,
    /// Chosen at random when the set is created.
    id: i64,
    shards: Vec<Entry>,
    /// Absent before the first cutover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resharded: Option<Resharded>,
}

/// Ordered by age.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Resharded {
    /// Increases with each change of layout. The layout's own generation falls if a failover loses a cutover.
    revision: u32,
    generation: u32,
    layout: String,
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
        ShardMap { format: FORMAT_UNSPLIT, id, shards: shards.collect(), resharded: None }
    }

    /// A map for a set that is known to exist, so that shards of any other set are rejected.
    pub(crate) fn existing(id: i64, databases: impl Iterator<Item = String>) -> ShardMap {
        let mut map = ShardMap::new(id, databases);
        map.shards.iter_mut().for_each(|shard| shard.epoch = Epoch(1));
        map
    }

    /// Merges `update` into this map, keeping each shard's entry with the higher epoch, or the later
    /// layout. Ignores the map of a different set with the same name.
    pub fn merge(&mut self, update: &ShardMap) {
        if self.id == update.id && self.resharded < update.resharded {
            self.clone_from(update);
        }
        if self.id != update.id
            || self.resharded != update.resharded
            || self.shards.len() != update.shards.len()
        {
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

    /// The layout that its entries belong to; `None` if the map is damaged.
    fn layout(&self) -> Option<Layout> {
        let count =
            u32::try_from(self.shards.len()).ok().filter(|count| (1..=limits::SHARDS_MAX).contains(count))?;
        self.resharded
            .as_ref()
            .map_or(Some(Layout::original(count)), |resharded| Layout::parse(&resharded.layout))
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

#[doc(hidden)]
#[deprecated = "use `ShardMapStore`"]
pub type Maps = ShardMapStore;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard_map::servers::spread_by_share;

    fn map(id: i64, shards: &[(&str, u64)]) -> ShardMap {
        let entry =
            |&(database, epoch): &(&str, u64)| Entry { database: database.to_owned(), epoch: Epoch(epoch) };
        ShardMap { format: FORMAT, id, shards: shards.iter().map(entry).collect(), resharded: None }
    }

    #[test]
    fn shards_are_spread_by_share() {
        assert_eq!(spread_by_share(&[1, 1], 3), [0, 0, 1]);
        assert_eq!(spread_by_share(&[1, 2, 1], 4), [0, 1, 1, 2]);
        assert_eq!(spread_by_share(&[33, 17, 25], 9), [0, 0, 0, 0, 1, 1, 2, 2, 2]);
        assert_eq!(spread_by_share(&[1, u32::MAX], 2), [0, 1]);
    }

    #[test]
    fn merge_keeps_entry_with_higher_epoch() {
        let mut known = map(1, &[("a", 3), ("b", 1), ("b", 0)]);
        known.merge(&map(1, &[("b", 2), ("c", 2), ("c", 1)]));
        assert_eq!(known, map(1, &[("a", 3), ("c", 2), ("c", 1)]));
    }

    #[test]
    fn merge_keeps_later_layout_in_either_order() {
        let resharded = Some(Resharded { revision: 1, generation: 1, layout: String::new() });
        let (old, new) = (map(1, &[("a", 9)]), ShardMap { resharded, ..map(1, &[("b", 1)]) });
        for (mut known, update) in [(old.clone(), &new), (new.clone(), &old)] {
            known.merge(update);
            assert_eq!(known, new);
        }
    }

    #[test]
    fn merge_ignores_different_set_with_same_name() {
        let mut known = map(1, &[("a", 1)]);
        known.merge(&map(2, &[("b", 9)]));
        assert_eq!(known, map(1, &[("a", 1)]));
    }
}
