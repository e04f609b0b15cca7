//! Caches encoded responses, so identical queries share one evaluation.
//!
//! A thousand clients watching a service with ten thousand instances would otherwise encode ten megabytes a
//! thousand times per change (Consul issue 4984). Here the first woken client encodes while the others wait,
//! then all share the bytes. A response is valid while its topic's index is unchanged, so no invalidation is
//! needed.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};

use super::encode::{self, Encoded};
use crate::machine::{Node, Service, Shared};
use crate::result::{ReadQuery, ReadResult};
use crate::service::Registry;

/// Maximum total size of cached responses: one health response for each service of 100,000 instances.
const BYTES_MAX: u64 = 256 << 20;
/// What an entry counts for besides its response. The query is usually far smaller, so this also bounds the entries.
const ENTRY_BYTES: u64 = 4096;

/// Values up to this size are cheaper to encode than to look up in the cache.
const UNCACHED_VALUE_MAX: usize = 4096;

/// A query and its `pretty` flag.
type CacheKey = (ReadQuery, bool);
/// A response and the index at which it was evaluated.
type Slot = Arc<Mutex<Option<(u64, Encoded, Subjects)>>>;

/// What a list of instances shows, so that a token can be checked without evaluating the query.
#[derive(Default)]
pub(crate) struct Subjects {
    /// At least one for each spelling of the name.
    pub(super) services: Vec<Shared<Service>>,
    pub(super) nodes: Vec<Shared<Node>>,
}

impl Subjects {
    fn of(result: &ReadResult) -> Subjects {
        let (ReadResult::CatalogService(all) | ReadResult::HealthService(all)) = result else {
            return Subjects::default();
        };
        let mut services: Vec<_> = all.iter().map(|instance| instance.service.clone()).collect();
        services.dedup_by(|a, b| a.name == b.name);
        Subjects { services, nodes: all.iter().map(|instance| instance.node.clone()).collect() }
    }
}

/// Each slot is stored with the size of its response.
pub struct ResponseCache(Cache<CacheKey, (Slot, usize), ByBytes>);

#[derive(Clone)]
struct ByBytes;

impl Weighter<CacheKey, (Slot, usize)> for ByBytes {
    fn weight(&self, _: &CacheKey, (_, bytes): &(Slot, usize)) -> u64 {
        ENTRY_BYTES + *bytes as u64
    }
}

impl Default for ResponseCache {
    fn default() -> ResponseCache {
        // One shard, because a response must fit into its shard.
        let options =
            OptionsBuilder::new().shards(1).estimated_items_capacity(1024).weight_capacity(BYTES_MAX).build();
        let options = options.expect("the capacities are set");
        ResponseCache(Cache::with_options(
            options,
            ByBytes,
            DefaultHashBuilder::default(),
            DefaultLifecycle::default(),
        ))
    }
}

impl ResponseCache {
    /// Returns the current response and its index, encoding it only if the cached one is outdated. `None` if the
    /// caller may not see all of it.
    #[must_use]
    pub(super) fn get(
        &self,
        registry: &Registry,
        read: &ReadQuery,
        pretty: bool,
        sees: impl Fn(&Subjects) -> bool,
    ) -> Option<(u64, Encoded)> {
        if let ReadQuery::Key(_) = read {
            let (index, result) = registry.evaluate(read);
            if result.value_bytes() <= UNCACHED_VALUE_MAX {
                return Some((index, encode::read_result(&result, pretty)));
            }
        }
        let key = (read.clone(), pretty);
        let Ok((slot, _)) =
            self.0.get_or_insert_with(&key, || Ok::<_, std::convert::Infallible>(Default::default()));
        let mut cached = slot.lock();
        let (current, _) = registry.index_of(&read.topic());
        if let Some((index, response, subjects)) = &*cached
            && *index == current
        {
            registry.metrics.responses_shared.inc();
            return sees(subjects).then(|| (*index, response.clone()));
        }
        let (index, result) = registry.evaluate(read);
        let mut response = encode::read_result(&result, pretty);
        // Drops the encoder's spare capacity.
        response.body = Bytes::copy_from_slice(&response.body);
        registry.metrics.responses_encoded.inc();

        let subjects = Subjects::of(&result);
        let is_visible = sees(&subjects);
        *cached = Some((index, response.clone(), subjects));
        self.0.insert(key, (slot.clone(), response.body.len()));
        is_visible.then_some((index, response))
    }
}
