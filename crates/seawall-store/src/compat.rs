//! Deprecated methods of released types. Other deprecated names stay in the module whose path they need.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::cache::{Cache, LoadAborted};
use crate::{Files, Position, ShardMap};

#[doc(hidden)]
impl<E: Clone + From<LoadAborted> + Send + Sync + 'static> Cache<E> {
    #[deprecated = "use `insert`"]
    pub fn remember(&self, shard: u32, key: &Arc<str>, value: Option<Bytes>, at: Position) -> bool {
        self.insert(shard, key, value, at)
    }
}

#[doc(hidden)]
impl<E> Cache<E> {
    #[deprecated = "use `invalidate`"]
    pub fn forget(&self, shard: u32, key: &str, at: Position) {
        self.invalidate(shard, key, at)
    }

    #[deprecated = "use `record_access`"]
    pub fn note(&self, key: &str) {
        self.record_access(key)
    }

    #[deprecated = "use `invalidated_up_to`"]
    pub fn heard(&self, shard: u32) -> Position {
        self.invalidated_up_to(shard)
    }
}

#[doc(hidden)]
impl Files {
    #[deprecated = "use `data_dir`"]
    pub fn folder(&self) -> &Path {
        self.data_dir()
    }
}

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
