//! Caches encoded responses, so identical queries share one evaluation.
//!
//! A thousand clients watching a service with ten thousand instances would otherwise encode ten megabytes a
//! thousand times per change (Consul issue 4984). Here the first woken client encodes while the others wait,
//! then all share the bytes. A response is valid while its topic's index is unchanged, so no invalidation is
//! needed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::encode::{self, Encoded};
use crate::result::ReadQuery;
use crate::service::Registry;

/// Maximum cached responses. Exceeding it clears the cache; hot queries refill it.
pub const RESPONSES_MAX: usize = 1024;
/// Maximum total size of cached responses, handled the same way.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Values up to this size are cheaper to encode than to look up in the cache.
const UNCACHED_VALUE_MAX: usize = 4096;

/// A query and its `pretty` flag.
type CacheKey = (ReadQuery, bool);
/// A response and the index at which it was evaluated.
type Slot = Arc<Mutex<Option<(u64, Encoded)>>>;

#[derive(Default)]
pub struct ResponseCache {
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    slots: HashMap<CacheKey, Slot>,
    bytes: usize,
}

impl ResponseCache {
    /// Returns the current response and its index, encoding it only if the cached one is outdated.
    #[must_use]
    pub fn get(&self, registry: &Registry, read: &ReadQuery, pretty: bool) -> (u64, Encoded) {
        if let ReadQuery::Key(_) = read {
            let (index, result) = registry.evaluate(read);
            if result.value_bytes() <= UNCACHED_VALUE_MAX {
                return (index, encode::read_result(&result, pretty));
            }
        }
        let slot = self.slot((read.clone(), pretty));
        let mut cached = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let (current, _) = registry.index_of(&read.topic());
        if let Some((index, response)) = &*cached
            && *index == current
        {
            registry.metrics.responses_shared.inc();
            return (*index, response.clone());
        }
        let (index, result) = registry.evaluate(read);
        let response = encode::read_result(&result, pretty);
        registry.metrics.responses_encoded.inc();
        let old_len = cached.replace((index, response.clone())).map_or(0, |(_, old)| old.body.len());
        drop(cached);
        self.account(old_len, response.body.len());
        (index, response)
    }

    fn slot(&self, key: CacheKey) -> Slot {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.slots.len() >= RESPONSES_MAX && !entries.slots.contains_key(&key) {
            *entries = Entries::default();
        }
        entries.slots.entry(key).or_default().clone()
    }

    fn account(&self, old_len: usize, new_len: usize) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.bytes = (entries.bytes + new_len).saturating_sub(old_len);
        if entries.bytes > RESPONSE_BYTES_MAX {
            *entries = Entries::default();
        }
    }
}
