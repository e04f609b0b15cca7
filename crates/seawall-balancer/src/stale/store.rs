//! The stored responses, by URL, in bounded memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use seawall_policy::Mono;
use seawall_proxy::Fields;

use super::rules::Lifetime;

/// For all pools together.
const STORED_BYTES_MAX: u64 = 64 << 20;
/// Few enough shards that a URL with all its variants fits in one.
const SHARDS: usize = 4;
const URLS_EXPECTED: usize = 4_096;
/// Copies of one URL that differ in scheme, route or the fields in `Vary`. The oldest makes room.
const VARIANTS_MAX: usize = 8;
const BODY_BYTES_MAX: usize = 1 << 20;
/// For all the bodies that are still arriving. Without it, each slow client could hold a whole body.
const PARTIAL_BYTES_MAX: usize = 16 << 20;
/// An estimate of an entry's structs and index slots, and of the offsets of one field.
const ENTRY_OVERHEAD: usize = 512;
const FIELD_OVERHEAD: usize = 32;

pub(super) struct Entry {
    /// The scheme and the route.
    pub(super) scope: String,
    /// The request's values of the fields that `Vary` names.
    pub(super) selecting: Fields,
    pub(super) fields: Fields,
    pub(super) body: Bytes,
    pub(super) lifetime: Lifetime,
    pub(super) received_at: Mono,
}

impl Entry {
    fn matches(&self, scope: &str, request: &Fields) -> bool {
        let is_same = |name| self.selecting.get_all(name).eq(request.get_all(name));
        self.scope == scope && self.fields.list("vary").all(|name| str::from_utf8(name).is_ok_and(is_same))
    }

    fn size(&self) -> usize {
        let size = |fields: &Fields| fields.as_bytes().len() + FIELD_OVERHEAD * fields.iter().len();
        ENTRY_OVERHEAD + self.scope.len() + size(&self.selecting) + size(&self.fields) + self.body.len()
    }
}

/// Newest first.
type Variants = Arc<[Arc<Entry>]>;

#[derive(Clone)]
struct SizeWeighter;

impl Weighter<String, Variants> for SizeWeighter {
    fn weight(&self, url: &String, variants: &Variants) -> u64 {
        (url.len() + variants.iter().map(|entry| entry.size()).sum::<usize>()) as u64
    }
}

pub(super) struct Store {
    urls: Cache<String, Variants, SizeWeighter>,
    partial_bytes: AtomicUsize,
}

impl Store {
    pub(super) fn new() -> Store {
        let mut options = quick_cache::OptionsBuilder::new();
        options.shards(SHARDS).estimated_items_capacity(URLS_EXPECTED).weight_capacity(STORED_BYTES_MAX);
        let options = options.build().expect("both capacities are set");
        let urls = Cache::with_options(options, SizeWeighter, Default::default(), Default::default());
        Store { urls, partial_bytes: AtomicUsize::new(0) }
    }

    pub(super) fn get(&self, url: &str, scope: &str, request: &Fields) -> Option<Arc<Entry>> {
        self.urls.get(url)?.iter().find(|entry| entry.matches(scope, request)).cloned()
    }

    /// Removes the copies that match the request, and adds `new`. Of two workers that update one URL at the same
    /// moment, the later wins.
    pub(super) fn replace(&self, url: &str, scope: &str, request: &Fields, new: Option<Entry>) {
        let old = self.urls.get(url).unwrap_or_default();
        let others = old.iter().filter(|entry| !entry.matches(scope, request)).cloned();
        let variants: Variants = new.map(Arc::new).into_iter().chain(others).take(VARIANTS_MAX).collect();
        if !variants.is_empty() {
            self.urls.insert(url.to_owned(), variants);
        } else if !old.is_empty() {
            self.remove(url);
        }
    }

    pub(super) fn remove(&self, url: &str) {
        self.urls.remove(url);
    }
}

/// A body that is still arriving, counted against [`PARTIAL_BYTES_MAX`].
pub(super) struct PartialBody {
    store: Arc<Store>,
    data: Vec<u8>,
}

impl PartialBody {
    pub(super) fn new(store: Arc<Store>) -> PartialBody {
        PartialBody { store, data: Vec::new() }
    }

    /// Returns false if there is no room for `data`.
    pub(super) fn push(&mut self, data: &[u8]) -> bool {
        let reserve = |used: usize| Some(used + data.len()).filter(|used| *used <= PARTIAL_BYTES_MAX);
        let fits = self.data.len() + data.len() <= BODY_BYTES_MAX
            && self.store.partial_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve).is_ok();
        if fits {
            self.data.extend_from_slice(data);
        }
        fits
    }

    /// A copy without spare capacity, so that its weight is its size.
    pub(super) fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(&self.data)
    }
}

impl Drop for PartialBody {
    fn drop(&mut self) {
        self.store.partial_bytes.fetch_sub(self.data.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_and_partial_bodies_stay_within_their_limits() {
        let (store, none, body) =
            (Arc::new(Store::new()), Fields::default(), Bytes::from(vec![0; BODY_BYTES_MAX]));
        let lifetime = Lifetime::of(&none).unwrap();
        for i in 0..1_000 {
            let (url, scope) = ((i / 20).to_string(), i.to_string());
            let (selecting, fields, body) = (none.clone(), none.clone(), body.clone());
            let entry =
                Entry { scope: scope.clone(), selecting, fields, body, lifetime, received_at: Mono(0) };
            store.replace(&url, &scope, &none, Some(entry));
            assert!(store.urls.weight() <= STORED_BYTES_MAX);
        }
        assert!(store.urls.weight() > STORED_BYTES_MAX / 4);

        let mut partial: Vec<_> = (0..20).map(|_| PartialBody::new(store.clone())).collect();
        assert!(partial[0].push(&body) && !partial[0].push(b"x"));
        assert_eq!(partial.iter_mut().map(|partial| partial.push(&body)).filter(|fits| *fits).count(), 15);
        drop(partial);
        assert_eq!(store.partial_bytes.load(Ordering::Relaxed), 0);
    }
}
