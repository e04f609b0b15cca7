//! An answer from memory, beside a plain map: what a limit, a lifetime and the order of news cost.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use seawall_net::clock::SystemClock;
use seawall_net::host::Host;
use seawall_policy::{Clock, Mono, Rng};
use seawall_store::Position;
use seawall_store::cache::{Cache, GivenUp, Redis, Settings};

use super::{Size, folder, odd, open};
use crate::LabError;

/// Entries, more than fit the nearest of the processor's caches.
const KEYS: usize = 100_000;
/// Looked up between two looks at the clock.
const BURST: u64 = 1000;

pub(super) fn run(size: Size, say: &mut dyn FnMut(String)) -> Result<(), LabError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(LabError::io("start a runtime"))?;
    let clock = Arc::new(SystemClock::new());
    let host = Host { clock: clock.clone(), ..seawall_testkit::host_on("bench", runtime.handle()) };
    let folder = folder(None)?;
    let (_files, set) = open(folder.path(), None)?;
    let settings = Settings {
        entries_max: 2 * KEYS,
        ttl: Duration::from_secs(3600),
        absent_ttl: Duration::from_secs(10),
        redis: Redis::default(),
        name: "bench".to_owned(),
    };
    let cache: Arc<Cache<GivenUp>> = Cache::open(settings, &set, &host).map_err(odd("a cache"))?;
    let keys: Vec<Arc<str>> = (0..KEYS).map(|n| format!("key-{n:06}").into()).collect();
    let value = Bytes::from_static(&[b'v'; 100]);
    let mut map: HashMap<Arc<str>, Bytes> = HashMap::new();
    for key in &keys {
        cache.remember(0, key, Some(value.clone()), Position(1));
        map.insert(key.clone(), value.clone());
    }
    let per_hit = |find: &dyn Fn(&str, Mono) -> Option<Bytes>| {
        let (begun, mut rng, mut done) = (clock.now(), Rng::new(1), 0);
        loop {
            let now = clock.now();
            if now.since(begun) >= size.time {
                return now.since(begun).as_secs_f64() * 1e9 / done as f64;
            }
            for _ in 0..BURST {
                let key = &keys[rng.below(KEYS as u64) as usize];
                assert!(std::hint::black_box(find(key, now)).is_some(), "all of them are there");
            }
            done += BURST;
        }
    };
    let ours = per_hit(&|key, now| cache.get(key, now)?.0);
    let plain = per_hit(&|key, _| map.get(key).cloned());
    say(format!(
        "  an answer from memory: {ours:.0} ns of {KEYS} entries, {plain:.0} ns from a HashMap that one thread has for itself \
         ({:.1} ×)",
        ours / plain
    ));
    Ok(())
}
