//! Sharded counter: many threads increment it, and one occasionally sums it.
//!
//! A shared `fetch_add` costs 6 ns from one thread and 18 ns from two contending for its cache line; one
//! counter per thread stays at 6 ns. Threads are therefore spread over a few padded shards. The policy sets
//! the number: four when all threads call one dependency, one when there is a counter for each of 50,000
//! instances. A single shard is not padded, which would waste 120 of its 128 bytes (6 MB at 50,000).
//!
//! With several shards, each has a word that only one thread ever writes, which needs no locked instruction. These
//! words go to the first threads of the process that count anything: in a server, its workers.

use std::cell::Cell;

use crate::sync::{AtomicU64, CachePadded, Ordering};

/// Maximum number of shards. Further threads share them.
pub(crate) const SHARDS_MAX: u8 = 64;

#[derive(Debug)]
pub(crate) struct Counter(Shards);

#[derive(Debug)]
enum Shards {
    One(AtomicU64),
    /// The length is a power of two, so a thread finds its shard with a mask instead of a division.
    Many(Box<[CachePadded<Shard>]>),
}

#[derive(Debug, Default)]
struct Shard {
    /// Written only by the thread whose index is the shard's.
    exclusive: AtomicU64,
    /// Written by threads with higher indexes.
    shared: AtomicU64,
}

impl Counter {
    /// `shards` is rounded up to a power of two.
    pub(crate) fn new(shards: u8) -> Counter {
        let shards = shards.clamp(1, SHARDS_MAX).next_power_of_two();
        Counter(match shards {
            1 => Shards::One(AtomicU64::new(0)),
            _ => Shards::Many((0..shards).map(|_| CachePadded(Shard::default())).collect()),
        })
    }

    /// Adds one. Relaxed, because the count does not order any other memory access.
    #[inline(always)]
    pub(crate) fn add(&self) {
        self.add_from(thread_index);
    }

    /// `thread` must not return the same index on two threads.
    #[inline(always)]
    fn add_from(&self, thread: impl FnOnce() -> usize) {
        let counter = match &self.0 {
            Shards::One(counter) => counter,
            Shards::Many(shards) => {
                let index = thread();
                // Loom runs all of its threads on one real thread, so they have the same index.
                if cfg!(not(loom))
                    && let Some(CachePadded(Shard { exclusive, .. })) = shards.get(index)
                {
                    exclusive.store(exclusive.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
                    return;
                }
                &shards[index & (shards.len() - 1)].0.shared
            }
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// The total so far. It is monotonic, so a caller can subtract its previous reading.
    pub(crate) fn sum(&self) -> u64 {
        match &self.0 {
            Shards::One(counter) => counter.load(Ordering::Relaxed),
            Shards::Many(shards) => {
                let words = shards.iter().flat_map(|shard| [&shard.0.exclusive, &shard.0.shared]);
                words.fold(0, |sum, word| sum.wrapping_add(word.load(Ordering::Relaxed)))
            }
        }
    }
}

/// A stable per-thread index, assigned on first use and never reused.
#[inline]
fn thread_index() -> usize {
    use std::sync::atomic::{AtomicUsize, Ordering};
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static INDEX: Cell<usize> = const { Cell::new(usize::MAX) };
    }
    INDEX.with(|index| {
        if index.get() == usize::MAX {
            index.set(NEXT.fetch_add(1, Ordering::Relaxed));
        }
        index.get()
    })
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn concurrent_increments_are_not_lost() {
        for shards in [1, 4] {
            let counter = Counter::new(shards);
            std::thread::scope(|s| {
                for _ in 0..4 {
                    s.spawn(|| (0..10_000).for_each(|_| counter.add()));
                }
            });
            assert_eq!(counter.sum(), 40_000);
        }
    }

    #[test]
    fn further_threads_share_a_shard_without_loss() {
        let counter = &Counter::new(2);
        std::thread::scope(|s| {
            for index in [0, 2, 4] {
                s.spawn(move || (0..200_000).for_each(|_| counter.add_from(|| index)));
            }
        });
        assert_eq!(counter.sum(), 600_000);
    }

    #[test]
    fn shard_count_is_clamped_and_rounded_up() {
        for (requested, expected) in [(0, 1), (1, 1), (2, 2), (3, 4), (4, 4), (255, usize::from(SHARDS_MAX))]
        {
            let shards = match Counter::new(requested).0 {
                Shards::One(_) => 1,
                Shards::Many(shards) => shards.len(),
            };
            assert_eq!(shards, expected, "{requested}");
        }
    }

    #[test]
    fn single_shard_is_not_padded() {
        assert!(size_of::<Counter>() <= 16);
    }
}
