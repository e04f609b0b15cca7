//! Maps keys to the shards of a layout. `hk` is the shard-key hash.

use seawall_policy::placement::spread::{Shards, Spread};

use super::Layout;

#[derive(Debug)]
pub(crate) struct Placement {
    /// The placement at creation, which also hashes keys.
    created: Shards,
    /// After a split: the first hash and the index of each shard, in hash order. Otherwise empty.
    starts: Box<[(i64, u32)]>,
}

impl Placement {
    pub(crate) fn new(spread: Spread, layout: &Layout) -> Placement {
        let is_split = layout.entries.len() > layout.created as usize;
        let entries = layout.entries.iter().filter(|_| is_split);
        let mut starts: Box<[_]> = entries.map(|entry| (entry.range.0, entry.id.index)).collect();
        starts.sort_unstable();
        Placement { created: Shards::new(spread, layout.created), starts }
    }

    pub(crate) fn hk(&self, key: &[u8]) -> i64 {
        self.created.hk(key)
    }

    pub(crate) fn shard_of(&self, hk: i64) -> u32 {
        match self.starts.partition_point(|(start, _)| *start <= hk).checked_sub(1) {
            Some(at) => self.starts[at].1,
            None => self.created.shard_of(hk),
        }
    }

    pub(crate) fn hk_min(&self, shard: u32) -> i64 {
        let found = self.starts.iter().find(|(_, index)| *index == shard);
        found.map_or_else(|| self.created.hk_min(shard), |(start, _)| *start)
    }
}
