//! The handle of an open shard set.

use std::path::Path;
use std::sync::Arc;

use crate::installation;
use crate::layout::Placement;
use crate::outdated::Outdated;
use crate::shard::Shard;

/// The shards of a set, and the mapping of keys to shards.
#[derive(Debug, Clone)]
pub struct ShardSet {
    pub(super) shards: Arc<[Shard]>,
    pub(super) placement: Arc<Placement>,
    pub(super) data: Arc<Path>,
    pub(super) created: u32,
    pub(super) identity: Option<Arc<installation::Identity>>,
}

#[expect(clippy::len_without_is_empty, reason = "a set has at least one shard")]
impl ShardSet {
    /// The number of shards.
    #[must_use]
    pub fn len(&self) -> u32 {
        self.shards.len() as u32
    }

    /// The number of shards that the set was created with. Splits do not change it.
    #[must_use]
    pub fn initial_len(&self) -> u32 {
        self.created
    }

    /// The store's identity, which is the same for all its processes. A new one makes the set outdated. `None` without
    /// [`Files::with_installation`], and for a read-only set that has not been given one yet.
    #[doc(hidden)]
    #[must_use]
    pub fn identity(&self) -> Option<&installation::Identity> {
        self.identity.as_deref()
    }

    /// The data directory of the process.
    #[doc(hidden)]
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data
    }

    /// The shard-key hash of `key`, which is the first column of its rows.
    #[must_use]
    pub fn hk(&self, key: &[u8]) -> i64 {
        self.placement.hk(key)
    }

    /// The shard that owns a shard-key hash.
    #[must_use]
    pub fn of(&self, hk: i64) -> &Shard {
        self.get(self.index_of(hk))
    }

    /// The index of the shard that owns a shard-key hash.
    #[must_use]
    pub fn index_of(&self, hk: i64) -> u32 {
        self.placement.shard_of(hk)
    }

    /// The shard with the given index, from 0.
    ///
    /// # Panics
    /// If there is no such shard.
    #[must_use]
    pub fn get(&self, index: u32) -> &Shard {
        &self.shards[index as usize]
    }

    /// Why the set must be opened again, if it must. See [`crate::Files::outdated`].
    #[must_use]
    pub fn outdated(&self) -> Option<Outdated> {
        self.shards[0].running.core.outdated.get()
    }

    /// All shards, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter()
    }
}

impl ShardSet {
    /// Waits until this set must be opened again. Unlike [`crate::Files::outdated`], it takes no lock and is not
    /// confused by a set that was opened since.
    pub async fn until_outdated(&self) -> Outdated {
        self.get(0).running.core.outdated.wait().await
    }
}
