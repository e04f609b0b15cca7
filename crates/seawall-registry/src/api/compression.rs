//! Compresses responses with gzip, once for all the clients that share a body.
//!
//! Go's and Java's clients accept gzip by default, so a change would otherwise cost one compression per watcher.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderValue};
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use seawall_net::exchange::InlineResponse;
use seawall_net::tasks::{Panicked, Tasks};
use tokio::sync::Semaphore;

use crate::eureka::gzip;

/// A smaller body fits one packet anyway.
const BODY_BYTES_MIN: usize = 1400;
/// A larger body is compressed on another thread.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// Concurrent compressions on other threads. Further ones wait.
const THREADS_MAX: usize = 4;
/// Counts the bodies both before and after compression.
const CACHE_BYTES_MAX: u64 = 64 << 20;

/// A body's address and length.
type BodyId = (usize, usize);

#[derive(Clone)]
struct Compressed {
    /// Keeps the address from being reused for another body.
    original: Bytes,
    gzip: Bytes,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<BodyId, Compressed> for ByBytes {
    fn weight(&self, _: &BodyId, entry: &Compressed) -> u64 {
        (entry.original.len() + entry.gzip.len()) as u64
    }
}

pub(super) struct Compressor {
    cache: Cache<BodyId, Compressed, ByBytes>,
    threads: Arc<Semaphore>,
}

impl Default for Compressor {
    fn default() -> Compressor {
        // One shard, because an entry must fit into its shard.
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity(1024)
            .weight_capacity(CACHE_BYTES_MAX)
            .build();
        let options = options.expect("the capacities are set");
        let cache =
            Cache::with_options(options, ByBytes, DefaultHashBuilder::default(), DefaultLifecycle::default());
        Compressor { cache, threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }
}

impl Compressor {
    /// Replaces the body if it has been compressed before.
    pub(super) fn reuse(&self, response: &mut InlineResponse) -> bool {
        let Some(entry) = self.cache.get(&id_of(&response.body)) else { return false };
        set_body(response, entry.gzip);
        true
    }

    /// Leaves the response as it is if the runtime is shutting down.
    pub(super) async fn compress(&self, tasks: &Tasks, response: &mut InlineResponse) {
        // Only a body that some cache holds can be sent again.
        let is_shared = !response.body.is_unique();
        let id = id_of(&response.body);
        let work = self.encode(tasks, response.body.clone());

        let entry = if is_shared { self.cache.get_or_insert_async(&id, work).await } else { work.await };
        if let Ok(entry) = entry {
            set_body(response, entry.gzip);
        }
    }

    /// Drops the bodies that nothing else holds, since they cannot be sent again.
    pub(super) fn sweep(&self) {
        self.cache.retain(|_, entry| !entry.original.is_unique());
    }

    async fn encode(&self, tasks: &Tasks, original: Bytes) -> Result<Compressed, Panicked> {
        let is_small = original.len() <= INLINE_BYTES_MAX;
        let work = move || Compressed { gzip: gzip::compress(&original).into(), original };
        if is_small {
            return Ok(work());
        }

        // The thread holds the permit, because it goes on when the client leaves.
        let permit = self.threads.clone().acquire_owned().await;
        let task = tasks.blocking(move || {
            let _permit = permit;
            work()
        });
        task.await
    }
}

pub(super) fn is_accepted(request: &HeaderMap) -> bool {
    let mut values = request.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.any(|value| gzip::is_accepted(&value.to_ascii_lowercase()))
}

pub(super) fn is_worthwhile(response: &InlineResponse) -> bool {
    let is_text = |kind: &HeaderValue| kind == super::response::JSON || kind.as_bytes().starts_with(b"text/");
    response.body.len() >= BODY_BYTES_MIN
        && response.headers.get(CONTENT_TYPE).is_some_and(is_text)
        && !response.headers.contains_key(CONTENT_ENCODING)
}

fn id_of(body: &Bytes) -> BodyId {
    (body.as_ptr().addr(), body.len())
}

fn set_body(response: &mut InlineResponse, gzip: Bytes) {
    response.body = gzip;
    response.headers.remove(CONTENT_LENGTH);
    response.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::response::json;

    #[tokio::test]
    async fn shared_body_is_compressed_once_and_a_private_one_is_not_kept() {
        let tasks = Tasks::new(tokio::runtime::Handle::current());
        let compressor = Compressor::default();
        compressor.compress(&tasks, &mut json(vec![b'1'; BODY_BYTES_MIN].into())).await;
        assert!(compressor.cache.is_empty());

        let body = Bytes::from(vec![b'1'; INLINE_BYTES_MAX + 1]);
        let [mut first, mut second, mut third] = [(); 3].map(|()| json(body.clone()));
        assert!(!compressor.reuse(&mut third));
        tokio::join!(compressor.compress(&tasks, &mut first), compressor.compress(&tasks, &mut second));
        assert!(compressor.reuse(&mut third));

        assert!(first.body.len() < body.len());
        assert_eq!([id_of(&second.body), id_of(&third.body)], [id_of(&first.body); 2]);
    }

    #[tokio::test]
    async fn sweep_keeps_a_body_only_while_something_else_holds_it() {
        let compressor = Compressor::default();
        let body = Bytes::from(vec![b'1'; BODY_BYTES_MIN]);
        compressor.compress(&Tasks::new(tokio::runtime::Handle::current()), &mut json(body.clone())).await;
        compressor.sweep();
        assert!(compressor.reuse(&mut json(body)));

        compressor.sweep();
        assert!(compressor.cache.is_empty());
    }
}
