//! Link operations (shorten, resolve, get, list, delete), independent of HTTP and SQL.
//! `hk` is the shard-key hash.

use std::sync::Arc;

use bytes::Bytes;
use seawall_policy::cache::Age;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono};
use seawall_store::cache::{Cache, Tier};
use seawall_store::{IdempotencyKey, Position};
use siphasher::{sip, sip128};

use crate::allocator::{AllocateError, Allocator};
use crate::degradation::Degradation;
use crate::ids::IdSource;
use crate::metrics::{CreateOutcome, Metrics, RedirectLabels, RedirectOutcome};
use crate::name::{self, AliasError, Name};
use crate::resolution::Resolution;
use crate::safety::{UrlError, UrlRules};
use crate::storage::{Inserted, Storage, StorageError, StoredLink};

/// Maximum codes tried per create. From the second conflict on, each attempt skips four times as many ids as
/// the last, which passes a billion taken codes even with a block size of 1.
const CODE_ATTEMPTS_MAX: u32 = 18;

/// One in this many in-process cache hits is sampled for the hot links list.
const HOT_SAMPLE_INTERVAL: u64 = 64;

#[derive(Debug, Clone, Copy)]
pub struct ShortenRequest<'a> {
    /// The URL as the client sent it.
    pub url: &'a str,
    /// The requested name, instead of a generated code.
    pub alias: Option<&'a str>,
    /// The client's idempotency key, scoped by the alias: the same key with another alias is a different
    /// request, because the key is stored on the alias's shard.
    pub key: Option<&'a str>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum LinkError {
    /// The URL is invalid or not allowed.
    Url(UrlError),
    /// The alias is invalid or reserved.
    Alias(AliasError),
    /// The alias is in use or belonged to a deleted link.
    AliasTaken,
    /// The idempotency key was used for another URL.
    KeyReused,
    /// No link ever had this name.
    NotFound,
    Deleted,
    /// All codes are used up.
    Exhausted,
    Store(StorageError),
}

impl From<StorageError> for LinkError {
    fn from(error: StorageError) -> LinkError {
        LinkError::Store(error)
    }
}

#[derive(Debug)]
pub struct Shortened {
    pub link: StoredLink,
    /// Whether this replays an earlier request with the same key.
    pub replayed: bool,
}

/// Link operations on one shard set.
pub struct Service {
    pub storage: Arc<Storage>,
    /// The cache tiers in front of the store.
    pub cache: Arc<Cache<StorageError>>,
    pub allocator: Allocator,
    pub rules: UrlRules,
    pub degradation: Degradation,
    pub metrics: Metrics,
    pub clock: Arc<dyn Clock>,
    pub ids: IdSource,
    /// Key for hashing idempotency keys, so that clients cannot craft collisions.
    pub secret: [u8; 16],
}

impl Service {
    /// Creates a link, or returns the one that an earlier request with the same key created.
    ///
    /// # Errors
    /// See [`LinkError`]. After [`StorageError::OutcomeUnknown`], only a retry with the same key reveals the
    /// outcome.
    pub async fn shorten(
        &self,
        request: ShortenRequest<'_>,
        deadline: Deadline,
    ) -> Result<Shortened, LinkError> {
        let result = match (self.rules.check(request.url), request.alias) {
            (Err(error), _) => Err(LinkError::Url(error)),
            (Ok(url), Some(alias)) => self.shorten_with_alias(alias, url, request.key, deadline).await,
            (Ok(url), None) => self.shorten_with_generated_code(url, request.key, deadline).await,
        };
        // The next incarnation serves the request, and counts it.
        if matches!(result, Err(LinkError::Store(_))) && self.is_outdated() {
            return result;
        }
        self.metrics.record_create(match &result {
            Ok(shortened) if shortened.replayed => CreateOutcome::Replayed,
            Ok(_) => CreateOutcome::Created,
            Err(LinkError::Store(_) | LinkError::Exhausted) => CreateOutcome::Unavailable,
            Err(_) => CreateOutcome::Refused,
        });
        result
    }

    async fn shorten_with_alias(
        &self,
        alias: &str,
        url: String,
        key: Option<&str>,
        deadline: Deadline,
    ) -> Result<Shortened, LinkError> {
        let name = Name::alias(alias).map_err(LinkError::Alias)?;
        let idem = key.map(|key| self.idempotency_key(self.storage.hk(&name), key, Some(&name), &url));
        let link = self.new_link(name, url);
        match self.storage.insert(&link, idem, true, deadline).await {
            Ok(inserted) => {
                // A concurrent lookup may be about to cache "not found" for this alias.
                self.cache.invalidate(self.shard_of(&link.name), link.name.as_str(), inserted.position);
                Ok(self.cache_inserted(inserted))
            }
            Err(StorageError::Conflict) => Err(LinkError::AliasTaken),
            Err(error) => Err(create_error(error)),
        }
    }

    async fn shorten_with_generated_code(
        &self,
        url: String,
        key: Option<&str>,
        deadline: Deadline,
    ) -> Result<Shortened, LinkError> {
        let idem =
            key.map(|key| self.idempotency_key(self.storage.shards().hk(key.as_bytes()), key, None, &url));
        let target_shard = idem.as_ref().map(|idem| self.storage.shards().index_of(idem.hk));
        let mut link = self.new_link(self.allocate_code(target_shard, 0, deadline).await?, url);
        for conflicts in 0..CODE_ATTEMPTS_MAX {
            match self.storage.insert(&link, idem.clone(), false, deadline).await {
                Ok(inserted) => {
                    // A replay returns another code, so ours is unused. The codes match if it replays our own
                    // first attempt, whose result was lost.
                    if inserted.link.name != link.name {
                        self.allocator.release(link.name);
                    }
                    return Ok(self.cache_inserted(inserted));
                }
                // A chance collision with an alias or an imported code.
                Err(StorageError::Conflict) if conflicts == 0 => {
                    link.name = self.allocate_code(target_shard, 0, deadline).await?
                }
                // Two conflicts in a row are no accident: the store was replaced by an older copy and a newer
                // export was imported, so the counter is behind a long run of taken codes.
                Err(StorageError::Conflict) => {
                    self.allocator.discard();
                    let skip = 4_u32.saturating_pow(conflicts - 1);
                    link.name = self.allocate_code(target_shard, skip, deadline).await?;
                }
                Err(error) => return Err(create_error(error)),
            }
        }
        Err(LinkError::Exhausted)
    }

    /// Allocates a code. If that needs a new block, it starts `skip` blocks further on.
    async fn allocate_code(
        &self,
        target_shard: Option<u32>,
        skip: u32,
        deadline: Deadline,
    ) -> Result<Name, LinkError> {
        let lease = |counter| self.ids.lease(counter, skip, deadline);
        self.allocator.allocate(target_shard, lease).await.map_err(|e| match e {
            AllocateError::Exhausted => LinkError::Exhausted,
            // The lease's outcome is unknown, but the link was certainly not written.
            AllocateError::Lease(StorageError::OutcomeUnknown) => LinkError::Store(StorageError::Busy),
            AllocateError::Lease(error) => LinkError::Store(error),
        })
    }

    fn new_link(&self, name: Name, url: String) -> StoredLink {
        StoredLink { name, url, created_at: self.clock.wall(), deleted_at: None }
    }

    fn cache_inserted(&self, inserted: Inserted) -> Shortened {
        let link = inserted.link;
        let shard = self.shard_of(&link.name);
        self.cache.insert(shard, link.name.key(), Some(Bytes::from(link.url.clone())), inserted.position);
        Shortened { link, replayed: inserted.replayed }
    }

    /// Converts the client's key to the store's form: a 16-byte keyed hash and a fingerprint of the request.
    fn idempotency_key(&self, hk: i64, key: &str, alias: Option<&Name>, url: &str) -> IdempotencyKey {
        // A key contains no NUL, so the separator is unambiguous.
        let scope = format!("{key}\0{}", alias.map_or("", Name::as_str));
        let key = sip128::SipHasher24::new_with_key(&self.secret).hash(scope.as_bytes()).as_bytes();
        let fingerprint = sip::SipHasher24::new_with_key(&self.secret).hash(url.as_bytes());
        IdempotencyKey { hk, key, fingerprint }
    }

    /// Looks up a name in the in-process cache without blocking; `None` on a miss or if the cache is not
    /// trusted.
    #[must_use]
    pub fn resolve_cached(&self, name: &str, now: Mono) -> Option<Resolution> {
        let (value, age) = self.cache.get(name, now)?;
        let shards = self.storage.shards();
        let shard = shards.index_of(shards.hk(name.as_bytes()));
        if !self.degradation.trusts_cache(shard) {
            return None;
        }
        if age == Age::Ageing {
            self.refresh(shard, name);
        }
        Some(value.into())
    }

    /// Counts a visit served from the in-process cache.
    pub(crate) fn record_visit(&self, name: &str, resolution: &Resolution) {
        let previous_count =
            self.metrics.record_redirect(redirect_labels(resolution, RedirectOutcome::Found, Tier::App));
        if matches!(resolution, Resolution::Link(_)) && previous_count.is_multiple_of(HOT_SAMPLE_INTERVAL) {
            self.cache.record_access(name);
        }
    }

    #[cold]
    fn refresh(&self, shard: u32, text: &str) {
        if let Some(name) = Name::parse(text) {
            self.cache.renew(shard, name.key(), || self.load(shard, name.clone(), true));
        }
    }

    /// Resolves a name through the shared cache and then the store, falling back to a stale entry of any age
    /// if that fails. Also returns the metric labels.
    ///
    /// # Errors
    /// [`LinkError::Store`] if the store fails and nothing is cached.
    pub async fn resolve(&self, text: &str) -> Result<(Resolution, RedirectLabels), LinkError> {
        self.resolve_marked(text).await.map(|(resolution, labels, _)| (resolution, labels))
    }

    /// Like [`Service::resolve`], and also says whether the result is stale, which "not found" can be too.
    pub(crate) async fn resolve_marked(
        &self,
        text: &str,
    ) -> Result<(Resolution, RedirectLabels, bool), LinkError> {
        let Some(name) = Name::parse(text).filter(|n| !name::is_reserved(n.as_str())) else {
            let labels = RedirectLabels { outcome: RedirectOutcome::NotFound, tier: None };
            return Ok((Resolution::NotFound, labels, false));
        };
        let shard = self.shard_of(&name);
        let cache_trusted = self.degradation.trusts_cache(shard);
        let source = self.load(shard, name.clone(), cache_trusted);
        let fetched = self.cache.fetch(shard, name.key(), cache_trusted, source).await?;
        let resolution = Resolution::from(fetched.value);
        let found = if fetched.is_stale { RedirectOutcome::Stale } else { RedirectOutcome::Found };
        let labels = redirect_labels(&resolution, found, fetched.tier);
        Ok((resolution, labels, fetched.is_stale))
    }

    /// The cache's loader: reads a link from the store. A standby may serve the read if it has caught up with
    /// the change stream; without the stream that position is unknown, so the primary is used.
    fn load(
        &self,
        shard: u32,
        name: Name,
        cache_trusted: bool,
    ) -> impl Future<Output = Result<(Option<Bytes>, Position), StorageError>> + Send + use<> {
        let (cache, storage) = (self.cache.clone(), self.storage.clone());
        async move {
            // Read the position only when the load starts: callers that join it rely on every invalidation
            // received up to then.
            let min_position = cache_trusted.then(|| cache.invalidated_up_to(shard));
            let (found, position) = storage.find(&name, min_position).await?;
            Ok((Resolution::from(found).into(), position))
        }
    }

    /// Reads a link from the store, bypassing the cache.
    pub async fn get(&self, text: &str) -> Result<StoredLink, LinkError> {
        let name = Name::parse(text).ok_or(LinkError::NotFound)?;
        match self.storage.find(&name, None).await?.0 {
            None => Err(LinkError::NotFound),
            Some(StoredLink { deleted_at: Some(_), .. }) => Err(LinkError::Deleted),
            Some(link) => Ok(link),
        }
    }

    /// Returns at most `limit` links after `after`, and whether there are more.
    pub async fn list(
        &self,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<(Vec<StoredLink>, bool), LinkError> {
        let mut links = self.storage.page(after, limit + 1).await?;
        let has_more = links.len() > limit;
        links.truncate(limit);
        Ok((links, has_more))
    }

    /// Deletes a link. Idempotent.
    pub async fn delete(&self, text: &str, deadline: Deadline) -> Result<(), LinkError> {
        let name = Name::parse(text).ok_or(LinkError::NotFound)?;
        match self.storage.delete(&name, self.clock.wall(), deadline).await {
            Ok(position) => {
                let shard = self.shard_of(&name);
                self.cache.invalidate(shard, name.as_str(), position);
                self.cache.insert(shard, name.key(), Resolution::Deleted.into(), position);
                Ok(())
            }
            Err(StorageError::Conflict) => Err(LinkError::NotFound),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the system is restarting on a newly opened shard set.
    pub(crate) fn is_outdated(&self) -> bool {
        self.storage.shards().outdated().is_some()
    }

    pub(crate) fn shard_of(&self, name: &Name) -> u32 {
        self.storage.shards().index_of(self.storage.hk(name))
    }
}

/// Metric labels for a lookup result; `found` is the outcome to use for a live link.
fn redirect_labels(resolution: &Resolution, found: RedirectOutcome, tier: Tier) -> RedirectLabels {
    let outcome = match resolution {
        Resolution::Link(_) => found,
        Resolution::Deleted => RedirectOutcome::Gone,
        Resolution::NotFound => RedirectOutcome::NotFound,
    };
    RedirectLabels { outcome, tier: Some(tier) }
}

fn create_error(error: StorageError) -> LinkError {
    match error {
        StorageError::KeyReused => LinkError::KeyReused,
        other => LinkError::Store(other),
    }
}
