//! The index of each recently queried key prefix, kept current by the writes.
//!
//! The state machine can only find it by scanning the prefix. A blocking query needs it several times per wake-up, so
//! a thousand watchers of a large prefix would scan it thousands of times for one write.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Twice the default of `registry.watchers_max`. At the limit all are forgotten, and the active ones scanned once more.
const PREFIXES_MAX: usize = 20_000;

#[derive(Default)]
pub(crate) struct PrefixIndexes(BTreeMap<String, u64>);

impl PrefixIndexes {
    pub(crate) fn get(&self, prefix: &str) -> Option<u64> {
        self.0.get(prefix).copied()
    }

    pub(crate) fn insert(&mut self, prefix: &str, index: u64) {
        if self.0.len() >= PREFIXES_MAX {
            self.0.clear();
        }
        self.0.insert(prefix.to_owned(), index);
    }

    /// Records a write of `key` for each of its prefixes. It steps back through the sorted prefixes, so the cost
    /// depends on how many match and not on the length of the key.
    pub(crate) fn touch(&mut self, key: &str, index: u64) {
        let mut upper = Bound::Included(key);
        while let Some((prefix, stored)) = self.0.range_mut::<str, _>((Bound::Unbounded, upper)).next_back() {
            let common = key.chars().zip(prefix.chars()).take_while(|(a, b)| a == b);
            let common = &key[..common.map(|(c, _)| c.len_utf8()).sum()];
            upper = if common.len() == prefix.len() {
                *stored = index;
                Bound::Excluded(common)
            } else {
                Bound::Included(common)
            };
        }
    }
}
