//! A copy of some counters for each worker, so that requests on different cores write to different cache lines.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::available_parallelism;

/// Further workers share shards. A backend's then take 2 KiB.
const SHARDS_MAX: usize = 16;

static SHARDS: LazyLock<usize> =
    LazyLock::new(|| available_parallelism().map_or(1, usize::from).min(SHARDS_MAX));
static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % *SHARDS;
}

#[derive(Default)]
#[repr(align(128))]
struct Padded<T>(T);

pub(super) struct Sharded<T>(Box<[Padded<T>]>);

impl<T: Default> Default for Sharded<T> {
    fn default() -> Sharded<T> {
        Sharded((0..*SHARDS).map(|_| Padded::default()).collect())
    }
}

impl<T> Sharded<T> {
    /// The calling thread's shard.
    pub(super) fn local(&self) -> &T {
        &self.0[SHARD.with(|shard| *shard)].0
    }

    pub(super) fn sum(&self, counter: impl Fn(&T) -> &AtomicU64) -> u64 {
        self.0.iter().map(|shard| counter(&shard.0).load(Ordering::Relaxed)).sum()
    }
}
