//! Compares an in-process cache hit with a plain map lookup, to show the cost of size limits, TTLs and
//! ordered invalidation.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use seawall_net::clock::SystemClock;
use seawall_net::host::Host;
use seawall_policy::{Clock, Mono, Rng};
use seawall_store::Position;
use seawall_store::cache::{Cache, LoadAborted, Redis, Settings};

use super::{RunSize, open, store_error, temp_dir};
use crate::LabError;
use crate::bench::{Options, Print, runtime};

/// More entries than fit in the CPU's nearest caches.
const KEYS: usize = 100_000;
/// Lookups between two clock reads.
const BURST: u64 = 1000;

pub(super) fn run(size: RunSize, options: &Options, print: Print<'_>) -> Result<(), LabError> {
    let runtime = runtime()?;
    let clock = Arc::new(SystemClock::new());
    let host = Host { clock: clock.clone(), ..seawall_testkit::host_on("bench", runtime.handle()) };
    let dir = temp_dir(None)?;
    let (_files, set) = open(dir.path(), None)?;
    let settings = Settings {
        entries_max: 2 * KEYS,
        ttl: Duration::from_secs(3600),
        absent_ttl: Duration::from_secs(10),
        redis: Redis::default(),
        name: "bench".to_owned(),
    };
    let cache: Arc<Cache<LoadAborted>> =
        Cache::open(settings, &set, &host).map_err(store_error("open a cache"))?;
    let keys: Vec<Arc<str>> = (0..KEYS).map(|n| format!("key-{n:06}").into()).collect();
    let value = Bytes::from_static(&[b'v'; 100]);
    let mut map: HashMap<Arc<str>, Bytes> = HashMap::new();
    for key in &keys {
        cache.insert(0, key, Some(value.clone()), Position(1));
        map.insert(key.clone(), value.clone());
    }
    let per_hit = |find: &dyn Fn(&str, Mono) -> Option<Bytes>| {
        let (start, mut rng, mut lookups) = (clock.now(), Rng::new(1), 0);
        loop {
            let now = clock.now();
            if now.since(start) >= size.duration {
                return now.since(start).as_secs_f64() * 1e9 / lookups as f64;
            }
            for _ in 0..BURST {
                let key = &keys[rng.below(KEYS as u64) as usize];
                assert!(std::hint::black_box(find(key, now)).is_some(), "every key must be cached");
            }
            lookups += BURST;
        }
    };
    let ours = per_hit(&|key, now| cache.get(key, now)?.0);
    let plain = per_hit(&|key, _| map.get(key).cloned());
    options.figures.plain("cache/seawall", "ns", [ours]);
    options.figures.plain("cache/baseline", "ns", [plain]);
    print(&format!(
        "  cache hit: {ours:.0} ns with {KEYS} entries, against {plain:.0} ns for an unshared HashMap ({:.1} ×)",
        ours / plain
    ));
    Ok(())
}
