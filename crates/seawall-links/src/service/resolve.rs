//! Looks up a code for a redirect, through the cache tiers.

use std::time::Duration;

use bytes::Bytes;
use seawall_policy::Mono;
use seawall_policy::cache::Age;
use seawall_store::Position;
use seawall_store::cache::{Lookup, Tier};

use super::{LinkError, Service};
use crate::link::StoredLink;
use crate::name::{self, Name};
use crate::resolution::Resolution;
use crate::storage::StorageError;

#[derive(Debug, PartialEq, Eq)]
pub struct Resolved {
    pub resolution: Resolution,
    /// `None` for a code that no link can have.
    pub tier: Option<Tier>,
    /// This is the last known result, because the store failed or is a standby that is behind.
    pub is_stale: bool,
}

impl Service {
    /// Looks up a name in the in-process cache without blocking; `None` on a miss or if the cache is not
    /// trusted.
    #[must_use]
    pub fn resolve_cached(&self, name: &str, now: Mono) -> Option<Resolution> {
        let shards = self.storage.shards();
        let shard = shards.index_of(shards.hk(name.as_bytes()));
        if !self.trusts_cache(shard, now) || self.degradation.is_behind(shard) {
            return None;
        }
        let (value, age) = self.cache.get(name, now)?;
        if age == Age::Ageing {
            self.refresh(shard, name);
        }
        Some(value.into())
    }

    #[inline]
    fn trusts_cache(&self, shard: u32, now: Mono) -> bool {
        self.degradation.trusts_cache(shard) && self.cache.is_current(shard, now)
    }

    /// Asks the shard too, because after a freeze a request may run before the periodic check.
    fn is_behind(&self, shard: u32) -> bool {
        let exceeds =
            |lag_max: Duration| self.storage.shards().get(shard).staleness().is_none_or(|lag| lag > lag_max);
        self.degradation.is_behind(shard) || self.standby_lag_max.is_some_and(exceeds)
    }

    #[cold]
    fn refresh(&self, shard: u32, text: &str) {
        if let Some(name) = Name::parse(text) {
            self.cache.renew(shard, name.key(), || self.load(shard, name.clone(), true));
        }
    }

    /// Resolves a code through the shared cache and then the store, falling back to a stale entry of any age
    /// if that fails, and then to the region's standby.
    ///
    /// # Errors
    /// [`LinkError::Store`] if the store fails and nothing is cached.
    pub async fn resolve(&self, text: &str) -> Result<Resolved, LinkError> {
        let Some(name) = Name::parse(text).filter(|n| !name::is_own_path(n.as_str())) else {
            return Ok(Resolved { resolution: Resolution::NotFound, tier: None, is_stale: false });
        };
        let shard = self.shard_of(&name);
        let cache_trusted = self.trusts_cache(shard, self.clock.now());
        let is_behind = self.is_behind(shard);
        // The cache still agrees with the standby, which need not take every redirect while its primary is away.
        if is_behind
            && cache_trusted
            && let Some((value, _)) = self.cache.get(text, self.clock.now())
        {
            return Ok(Resolved { resolution: value.into(), tier: Some(Tier::App), is_stale: true });
        }
        let source = self.load(shard, name.clone(), cache_trusted);
        let Lookup { value, tier, is_stale } =
            match self.cache.fetch(shard, name.key(), cache_trusted, source).await {
                Ok(lookup) => lookup,
                Err(error) => {
                    let found =
                        Box::pin(self.storage.find_on_standby(&name, self.cache.invalidated_up_to(shard)))
                            .await;
                    Lookup {
                        value: Resolution::of(&found.ok_or(error)?).into(),
                        tier: Tier::Source,
                        is_stale: true,
                    }
                }
            };
        Ok(Resolved { resolution: value.into(), tier: Some(tier), is_stale: is_stale || is_behind })
    }

    /// Reads a code's links from the primary, and caches them.
    pub(crate) async fn reload(&self, code: &Name) -> Result<Vec<StoredLink>, LinkError> {
        let (links, position) = self.storage.find_all(code, None).await?;
        self.recache(code, &links, position);
        Ok(links)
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
            let (found, position) = storage.find_all(&name, min_position).await?;
            Ok((Resolution::of(&found).into(), position))
        }
    }
}
