//! Hot-key detection: approximate top-k in fixed memory, for any number of keys.
//!
//! Uses Space-Saving (Metwally, Agrawal, El Abbadi 2005). There is a fixed number of counters, and an
//! untracked key takes over the smallest one, including its count. Every key with more than `1 / counters` of
//! all accesses has a counter, and no counter underestimates. The inherited count is stored as the error and
//! subtracted in the results.
//!
//! All counts are halved whenever their sum reaches [`SUM_MAX`], so keys that are no longer hot drop out.

use std::collections::HashMap;
use std::hash::Hash;

/// Total count at which all counts are halved: a million requests when sampling one in 64.
pub const SUM_MAX: u64 = 1 << 14;

/// Access count of one key.
#[derive(Debug, Clone, Copy)]
struct Count {
    upper_bound: u64,
    /// How much of `upper_bound` may belong to other keys.
    error: u64,
}

/// A top-k sketch. Eviction scans all counters, so use it with tens of counters and sampled accesses.
#[derive(Debug, Clone)]
pub struct Hottest<K> {
    counts: HashMap<K, Count>,
    keys_max: usize,
    sum: u64,
}

impl<K: Hash + Eq + Clone> Hottest<K> {
    /// Creates an empty sketch that tracks at most `keys_max` keys.
    #[must_use]
    pub fn new(keys_max: usize) -> Hottest<K> {
        Hottest { counts: HashMap::with_capacity(keys_max), keys_max, sum: 0 }
    }

    /// Records one access to `key`.
    pub fn record(&mut self, key: &K) {
        self.sum += 1;
        if self.sum >= SUM_MAX {
            self.halve();
        }
        if let Some(count) = self.counts.get_mut(key) {
            count.upper_bound += 1;
            return;
        }
        let mut inherited = 0;
        if self.counts.len() >= self.keys_max {
            let Some((coldest, count)) = self.counts.iter().min_by_key(|(_, count)| count.upper_bound) else {
                return;
            };
            inherited = count.upper_bound;
            let coldest = coldest.clone();
            self.counts.remove(&coldest);
        }
        self.counts.insert(key.clone(), Count { upper_bound: inherited + 1, error: inherited });
    }

    /// Up to `max` keys, hottest first, each with a lower bound on its fraction of all recorded accesses.
    #[must_use]
    pub fn top(&self, max: usize) -> Vec<(K, f64)> {
        let lower_bound = |count: &Count| count.upper_bound - count.error;
        let mut top: Vec<_> =
            self.counts.iter().map(|(key, count)| (key.clone(), lower_bound(count))).collect();
        top.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        top.truncate(max);
        top.into_iter().map(|(key, count)| (key, count as f64 / self.sum.max(1) as f64)).collect()
    }

    fn halve(&mut self) {
        self.sum /= 2;
        self.counts.retain(|_, count| {
            count.upper_bound /= 2;
            count.error /= 2;
            count.upper_bound > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    #[test]
    fn finds_hot_keys_among_a_million() {
        let (mut hottest, mut rng) = (Hottest::new(64), Rng::new(1));
        for _ in 0..100_000 {
            // Key 7 gets a fifth of all accesses, key 8 a tenth, and the rest are random.
            let key = match rng.below(10) {
                0 | 1 => 7,
                2 => 8,
                _ => rng.below(1_000_000),
            };
            hottest.record(&key);
        }
        let top = hottest.top(2);
        assert_eq!(top.iter().map(|(key, _)| *key).collect::<Vec<_>>(), [7, 8]);
        assert!((0.17..=0.21).contains(&top[0].1) && (0.07..=0.11).contains(&top[1].1), "{top:?}");
        assert!(hottest.counts.len() <= 64);
    }

    #[test]
    fn old_hot_key_decays() {
        let mut hottest = Hottest::new(4);
        (0..10 * SUM_MAX).for_each(|_| hottest.record(&"old"));
        (0..2 * SUM_MAX).for_each(|_| hottest.record(&"new"));
        assert_eq!(hottest.top(1)[0].0, "new");
    }

    #[test]
    fn empty_or_zero_capacity_sketch_returns_nothing() {
        assert!(Hottest::<u64>::new(4).top(10).is_empty());
        let mut zero_capacity = Hottest::new(0);
        zero_capacity.record(&1);
        assert!(zero_capacity.top(10).is_empty());
    }
}
