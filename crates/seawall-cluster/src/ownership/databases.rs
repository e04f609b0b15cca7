//! The databases of a shard set. Each has a layout and leases of its own on its first shard, which decide the owners of
//! the ranges that it stores. So a database that is away stops only those.

use std::collections::BTreeSet;
use std::sync::Arc;

use seawall_policy::placement::hash;
use seawall_store::{Shard, ShardSet};

use super::Range;
use super::term::OwnLease;

/// The database of shard 0. It numbers the members, and is the only one that release 0.2.0 uses.
pub(super) const FIRST: usize = 0;
/// The division in which the first database decides all ranges.
pub(super) const UNDIVIDED: u64 = 0;

pub(super) struct Database {
    /// The shard that stores its layout and leases.
    pub(super) shard: u32,
    pub(super) lease: Arc<OwnLease>,
}

pub(super) struct Databases {
    pub(super) all: Vec<Database>,
    /// Identifies how the ranges are divided among the databases.
    pub(super) division: u64,
    by_shard: Vec<usize>,
    by_range: Vec<usize>,
}

impl Databases {
    pub(super) fn new(set: &ShardSet, first_lease: &Arc<OwnLease>) -> Databases {
        let mut all = vec![Database { shard: 0, lease: first_lease.clone() }];
        let mut by_shard = Vec::new();
        for shard in set.iter() {
            let known = all.iter().position(|database| set.get(database.shard).shares_database(shard));
            by_shard.push(known.unwrap_or(all.len()));
            if known.is_none() {
                all.push(Database { shard: shard.index(), lease: Arc::new(first_lease.sibling()) });
            }
        }

        let by_range =
            Vec::from_iter(Range::all().map(|range| by_shard[set.of(range.bounds().0).index() as usize]));
        let shards = Vec::from_iter(by_range.iter().flat_map(|database| all[*database].shard.to_le_bytes()));
        let division = if all.len() == 1 { UNDIVIDED } else { hash::of(&shards) | 1 };
        Databases { all, division, by_shard, by_range }
    }

    /// The database that stores the first hash of `range`.
    pub(super) fn of_range(&self, range: Range) -> usize {
        self.by_range[range.index()]
    }

    /// Whether this process holds its lease in the database of `shard`.
    pub(super) fn reaches(&self, shard: u32) -> bool {
        self.all[self.by_shard[shard as usize]].lease.is_held()
    }
}

/// The shards that store a part of `range`.
pub(super) fn shards_of(set: &ShardSet, range: Range) -> BTreeSet<u32> {
    let starting_within = set.iter().filter(|shard| Range::of(shard.hk_min()) == range);
    starting_within.chain([set.of(range.bounds().0)]).map(Shard::index).collect()
}
