//! Caches encoded responses, so identical queries share one evaluation.
//!
//! A thousand clients watching a service with ten thousand instances would otherwise encode ten megabytes a
//! thousand times per change (Consul issue 4984). Here the first woken client encodes while the others wait,
//! then all share the bytes. A response is valid while its topic's index is unchanged, so no invalidation is
//! needed.
//!
//! Tokens with the same rights share their filtered response in the same way. A token whose rights change looks up
//! another one, so that needs no invalidation either.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use seawall_net::access::{Rules, Scope};

use super::access::{Limited, Subjects};
use super::encode::{self, Encoded};
use crate::result::{ReadQuery, ReadResult};
use crate::service::Registry;

/// Maximum total size of cached responses: one health response for each service of 100,000 instances.
const BYTES_MAX: u64 = 256 << 20;
/// What an entry counts for besides its response. The query is usually far smaller, so this also bounds the entries.
const ENTRY_BYTES: u64 = 4096;

/// Values up to this size are cheaper to encode than to look up in the cache.
const UNCACHED_VALUE_MAX: usize = 4096;

/// The views of one query are dropped once they take more.
const VIEWS_BYTES_MAX: usize = 32 << 20;
/// What a view counts for besides its body, and again for each scope.
const VIEW_BYTES: usize = 256;

/// A query and its `pretty` flag.
type CacheKey = (ReadQuery, bool);

#[derive(Default)]
struct Slot {
    responses: Mutex<Responses>,
    /// Whether the query has been sent since the last sweep.
    is_used: AtomicBool,
}

#[derive(Clone)]
pub(super) struct Response {
    pub(super) index: u64,
    pub(super) encoded: Encoded,
    /// Whether the token's rights left something out.
    pub(super) is_filtered: bool,
}

/// The response for the tokens with these rights.
struct View {
    scopes: Vec<Scope>,
    rules: Option<Rules>,
    response: Response,
}

/// The responses to one query, while its topic has `index`.
#[derive(Default)]
struct Responses {
    index: u64,
    whole: Option<(Response, Subjects)>,
    /// By the hash of their rights.
    views: BTreeMap<u64, View>,
    views_bytes: usize,
}

/// Each slot is stored with the size of its responses.
pub struct ResponseCache {
    slots: Cache<CacheKey, (Arc<Slot>, usize), ByBytes>,
    hasher: DefaultHashBuilder,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<CacheKey, (Arc<Slot>, usize)> for ByBytes {
    fn weight(&self, _: &CacheKey, (_, bytes): &(Arc<Slot>, usize)) -> u64 {
        ENTRY_BYTES + *bytes as u64
    }
}

impl Default for ResponseCache {
    fn default() -> ResponseCache {
        // One shard, because a response must fit into its shard.
        let options =
            OptionsBuilder::new().shards(1).estimated_items_capacity(1024).weight_capacity(BYTES_MAX).build();
        let options = options.expect("the capacities are set");
        let slots =
            Cache::with_options(options, ByBytes, DefaultHashBuilder::default(), DefaultLifecycle::default());
        ResponseCache { slots, hasher: DefaultHashBuilder::default() }
    }
}

impl ResponseCache {
    /// Returns what `filter` sees of the current response, encoding it only if the cached one is outdated. The caller
    /// must have checked that the token may send this query.
    #[must_use]
    pub(super) fn get(
        &self,
        registry: &Registry,
        read: &ReadQuery,
        pretty: bool,
        filter: Option<Limited<'_>>,
    ) -> Response {
        if let ReadQuery::Key(_) = read {
            let (index, result) = registry.evaluate(read);
            if result.value_bytes() <= UNCACHED_VALUE_MAX {
                return Response { index, encoded: encode::read_result(&result, pretty), is_filtered: false };
            }
        }

        let key = (read.clone(), pretty);
        let (slot, weight) = self.slot(&key);
        let mut responses = slot.responses.lock();
        let (index, _) = registry.index_of(&read.topic());
        if responses.index != index {
            *responses = Responses { index, ..Responses::default() };
        }

        let response = match filter {
            Some(filter) => responses.view(registry, &key, filter, self.hasher.hash_one(filter.rights())),
            None => responses.whole(registry, &key).0.clone(),
        };
        if responses.bytes() != weight {
            self.slots.insert(key, (slot.clone(), responses.bytes()));
        }
        response
    }

    /// Drops the responses to the queries that have not been sent since the last sweep. Otherwise those about removed
    /// services and keys would stay until the cache is full.
    pub(super) fn sweep(&self) {
        // They are freed after the cache's lock is released.
        let unused = RefCell::new(Vec::new());
        self.slots.retain(|_, (slot, _)| {
            let is_used = slot.is_used.swap(false, Ordering::Relaxed);
            if !is_used {
                unused.borrow_mut().push(slot.clone());
            }
            is_used
        });
    }

    fn slot(&self, key: &CacheKey) -> (Arc<Slot>, usize) {
        let Ok((slot, weight)) =
            self.slots.get_or_insert_with(key, || Ok::<_, std::convert::Infallible>(Default::default()));
        slot.is_used.store(true, Ordering::Relaxed);
        (slot, weight)
    }
}

impl Responses {
    fn bytes(&self) -> usize {
        self.views_bytes + self.whole.as_ref().map_or(0, |(whole, _)| whole.encoded.body.len())
    }

    fn whole(&mut self, registry: &Registry, (read, pretty): &CacheKey) -> &(Response, Subjects) {
        if self.whole.is_some() {
            registry.metrics.responses_shared.inc();
        }
        self.whole.get_or_insert_with(|| {
            let (index, result) = registry.evaluate(read);
            let encoded = encode_to_keep(registry, &result, *pretty);
            (Response { index, encoded, is_filtered: false }, Subjects::of(&result))
        })
    }

    fn view(&mut self, registry: &Registry, key: &CacheKey, filter: Limited<'_>, hash: u64) -> Response {
        let (scopes, rules) = filter.rights();
        if let Some(view) = self.views.get(&hash)
            && view.scopes == scopes
            && view.rules.as_ref() == rules
        {
            registry.metrics.responses_shared.inc();
            return view.response.clone();
        }

        if self.views_bytes > VIEWS_BYTES_MAX {
            self.views.clear();
            self.views_bytes = 0;
        }
        let response = self.evaluate(registry, key, filter);
        self.views_bytes += VIEW_BYTES * (1 + scopes.len());
        self.views.insert(
            hash,
            View { scopes: scopes.to_vec(), rules: rules.cloned(), response: response.clone() },
        );
        response
    }

    fn evaluate(&mut self, registry: &Registry, key: &CacheKey, filter: Limited<'_>) -> Response {
        let (read, pretty) = key;
        if filter.covers(read) {
            let (whole, subjects) = self.whole(registry, key);
            if filter.sees_subjects(subjects) {
                return whole.clone();
            }
        }

        let (result, is_filtered) = filter.evaluate(read, registry);
        let mut encoded = encode_to_keep(registry, &result, *pretty);

        // Different rights often hide the same records. One body is stored, and compressed, only once.
        match self.views.values().map(|view| &view.response.encoded.body).find(|body| **body == encoded.body)
        {
            Some(body) => encoded.body = body.clone(),
            None => self.views_bytes += encoded.body.len(),
        }
        Response { index: self.index, encoded, is_filtered }
    }
}

fn encode_to_keep(registry: &Registry, result: &ReadResult, pretty: bool) -> Encoded {
    registry.metrics.responses_encoded.inc();
    let mut encoded = encode::read_result(result, pretty);
    // Drops the encoder's spare capacity.
    encoded.body = Bytes::copy_from_slice(&encoded.body);
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_frees_only_what_was_not_used_since_the_last_one() {
        let cache = ResponseCache::default();
        let slot = |key: &str| Arc::downgrade(&cache.slot(&(ReadQuery::Key(key.into()), false)).0);
        let slots = [slot("once"), slot("again")];
        let kept_by_sweep = || {
            cache.sweep();
            slots.each_ref().map(|slot| slot.strong_count() > 0)
        };

        assert_eq!(kept_by_sweep(), [true, true]);
        assert!(slot("again").ptr_eq(&slots[1]));
        assert_eq!(kept_by_sweep(), [false, true]);
        assert_eq!(kept_by_sweep(), [false, false]);
    }
}
