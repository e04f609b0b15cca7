//! Copy-on-write ordered maps and sets with O(1) clones.
//!
//! Snapshots (written on another thread) and transactions (rolled back on failure) both need a copy of the
//! state while it keeps changing. Clones share all unmodified data, so they cost the same for ten keys as for
//! two million and do not stall the log.

use std::borrow::Borrow;
use std::ops::Bound;

use immutable_chunkmap::map::Map as SharedMap;
use immutable_chunkmap::set::Set as SharedSet;
use serde::{Deserialize, Serialize};

/// Entries per chunk. A write copies one chunk if a clone still shares it.
const CHUNK: usize = 64;

/// An ordered map with string keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    transparent,
    bound(
        serialize = "K: Serialize, V: Serialize",
        deserialize = "K: Deserialize<'de>, V: Deserialize<'de>"
    )
)]
pub(super) struct Map<V: Clone, K: Ord + Clone = String>(SharedMap<K, V, CHUNK>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent, bound(serialize = "K: Serialize", deserialize = "K: Deserialize<'de>"))]
pub(super) struct Set<K: Ord + Clone>(SharedSet<K, CHUNK>);

impl<V: Clone, K: Ord + Clone> Default for Map<V, K> {
    fn default() -> Map<V, K> {
        Map(SharedMap::new())
    }
}

impl<V: Clone, K: Ord + Clone + Borrow<str> + for<'k> From<&'k str>> Map<V, K> {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, name: &str) -> Option<&V> {
        self.0.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &str) -> Option<&mut V> {
        self.0.get_mut_cow(name)
    }

    pub(super) fn get_or_insert_with(&mut self, name: &str, new: impl FnOnce() -> V) -> &mut V {
        self.0.get_or_insert_cow(K::from(name), new)
    }

    pub(super) fn insert(&mut self, name: K, value: V) -> Option<V> {
        self.0.insert_cow(name, value)
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<V> {
        self.0.remove_cow::<K>(&K::from(name))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.into_iter()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The values of all keys that equal `name` ignoring ASCII case. Seeks from one possible spelling to the
    /// next, which takes a few lookups and needs no second index.
    pub(super) fn ignoring_case(&self, name: &str) -> impl Iterator<Item = &V> {
        let mut from = Some(name.to_ascii_uppercase());
        std::iter::from_fn(move || {
            loop {
                let start = from.take()?;
                let (key, _) = self.0.range::<str, _>((Bound::Included(&*start), Bound::Unbounded)).next()?;
                let key = <K as Borrow<str>>::borrow(key);
                from = next_spelling(name, key);
                if key.eq_ignore_ascii_case(name) {
                    return self.get(key);
                }
            }
        })
    }

    /// The keys from `start` on.
    pub(super) fn starting_at(&self, start: K) -> impl Iterator<Item = &K> {
        self.0.range::<K, _>((Bound::Included(start), Bound::Unbounded)).map(|(key, _)| key)
    }

    /// All entries whose keys start with `prefix`.
    pub(super) fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a K, &'a V)> {
        let from = self.0.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |(name, _)| <K as Borrow<str>>::borrow(name).starts_with(prefix))
    }
}

/// The first spelling of `name` that sorts after `key`.
fn next_spelling(name: &str, key: &str) -> Option<String> {
    let (name, key) = (name.as_bytes(), key.as_bytes());
    let common = name.iter().zip(key).take_while(|(a, b)| a.eq_ignore_ascii_case(b)).count();
    (0..=common).rev().find_map(|at| {
        let cases = [name.get(at)?.to_ascii_uppercase(), name[at].to_ascii_lowercase()];
        let greater = cases.into_iter().find(|byte| Some(byte) > key.get(at))?;
        String::from_utf8([&key[..at], &[greater], &name[at + 1..].to_ascii_uppercase()].concat()).ok()
    })
}

impl<K: Ord + Clone> Default for Set<K> {
    fn default() -> Set<K> {
        Set(SharedSet::new())
    }
}

impl<K: Ord + Clone> Set<K> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    pub(super) fn insert(&mut self, item: K) {
        self.0.insert_cow(item);
    }

    /// Returns false if the item was absent.
    pub(super) fn remove(&mut self, item: &K) -> bool {
        self.0.remove_cow(item)
    }

    pub(super) fn first(&self) -> Option<&K> {
        self.0.into_iter().next()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn case_insensitive_lookup_matches_a_scan(
            names in prop::collection::btree_set("[aAbB_é0]{0,3}", 0..60),
            needle in "[aAbB_é0]{0,3}",
        ) {
            let mut map: Map<String> = Map::default();
            for name in &names {
                map.insert(name.clone(), name.clone());
            }
            let scanned: Vec<_> = names.iter().filter(|name| name.eq_ignore_ascii_case(&needle)).collect();
            prop_assert_eq!(map.ignoring_case(&needle).collect::<Vec<_>>(), scanned);
        }
    }
}
