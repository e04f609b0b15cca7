//! Pages as JSON. Each reader's latest first page is kept in that form, because clients poll it: while neither the feed's
//! entries nor anything on the page has changed, a request costs only the check for changes.

use std::sync::Arc;

use bytes::Bytes;
use http::HeaderValue;
use quick_cache::Weighter;
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;
use xxhash_rust::xxh3::xxh3_64;

use super::{FeedQuery, HomeFeeds};
use crate::cache::message::{CachePage, PageQuery};
use crate::degradation::Effects;
use crate::graph::changes::ReadVersion;
use crate::id::Id;
use crate::metrics::FeedSource;

/// Memory for encoded pages: about 5,000.
pub(super) const ENCODED_BYTES: u64 = 32 << 20;
/// Space reserved per post, so that a typical page is encoded without growing its buffer.
const POST_BYTES: usize = 400;

#[derive(Clone)]
pub struct EncodedPage {
    pub json: Bytes,
    pub etag: HeaderValue,
}

/// The single lookup and hydration that a complete first page was made from.
pub(super) struct Basis {
    pub(super) query: PageQuery,
    pub(super) entries: CachePage,
    pub(super) expires_at: Mono,
}

pub(super) struct KeptPage {
    page: EncodedPage,
    basis: Basis,
    effects: Effects,
    /// The page reflects all changes up to this.
    version: ReadVersion,
    /// Suspensions are not among the graph's changes.
    flags_generation: u64,
}

#[derive(Clone)]
pub(super) struct KeptWeighter;

impl Weighter<Id, Arc<KeptPage>> for KeptWeighter {
    fn weight(&self, _: &Id, kept: &Arc<KeptPage>) -> u64 {
        (size_of::<KeptPage>() + kept.page.json.len() + size_of_val(&kept.basis.entries.entries[..])) as u64
    }
}

impl HomeFeeds {
    /// The reader's previous first page, if the same request would produce it again.
    pub async fn unchanged_page(
        &self,
        reader: Id,
        query: &FeedQuery,
        deadline: Deadline,
    ) -> Option<EncodedPage> {
        let kept = self.encoded.get(&reader).filter(|_| query.after.is_none())?;
        let (basis, effects) = (&kept.basis, self.deps.degradation.effects());
        let is_same = basis.query.shown as usize == query.limit
            && basis.query.by_time == (query.latest || effects.chronological)
            && kept.effects == effects
            && kept.flags_generation == self.deps.flags.generation()
            && self.deps.clock.coarse() < basis.expires_at
            && self.deps.cache.peek_page(&basis.query).as_ref() == Some(&basis.entries);
        if !is_same
            || !self.hydrator.is_unchanged(reader, &basis.entries.entries, kept.version, deadline).await
        {
            return None;
        }
        self.deps.cache.record_lookup(true);
        self.deps.ledger.record_visit(reader, true, crate::time::unix_seconds(self.deps.clock.wall()));
        self.deps.metrics.record_home_request(FeedSource::Cached);
        self.deps.metrics.pages_served.inc();
        Some(kept.page.clone())
    }

    /// Like [`HomeFeeds::page`], as JSON.
    pub async fn encoded_page(
        self: &Arc<Self>,
        reader: Id,
        query: FeedQuery,
        deadline: Deadline,
    ) -> EncodedPage {
        let (version, effects) = (self.hydrator.version(), self.deps.degradation.effects());
        let flags_generation = self.deps.flags.generation();
        let (page, basis) = self.page_with_basis(reader, query, deadline).await;
        let mut json = Vec::with_capacity(POST_BYTES * (page.items.len() + 1));
        // Serialising our own types cannot fail.
        drop(serde_json::to_writer(&mut json, &page));
        json.shrink_to_fit();
        let page = EncodedPage { etag: etag(&json), json: json.into() };
        if let Some(basis) = basis {
            self.encoded.insert(
                reader,
                Arc::new(KeptPage { page: page.clone(), basis, effects, version, flags_generation }),
            );
        }
        page
    }
}

pub(crate) fn etag(body: &[u8]) -> HeaderValue {
    // Hex digits are always a valid header value.
    HeaderValue::try_from(format!("\"{:016x}\"", xxh3_64(body))).unwrap_or(HeaderValue::from_static("\"\""))
}
