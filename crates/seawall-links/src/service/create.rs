//! Creates a link, under an alias or a generated code.

use seawall_policy::deadline::Deadline;
use seawall_store::IdempotencyKey;
use siphasher::{sip, sip128};

use super::{LinkError, Service};
use crate::allocator::AllocateError;
use crate::caller::Caller;
use crate::edit::{Edit, LinkUpdate, invalid};
use crate::link::{LinkId, StoredLink, Verdict};
use crate::metrics::CreateOutcome;
use crate::name::{self, AliasError, Name};
use crate::resolution::Resolution;
use crate::safety;
use crate::storage::{StorageError, Written};

/// Maximum codes tried per create. From the second conflict on, each attempt skips four times as many ids as
/// the last, which passes a billion taken codes even with a block size of 1.
const CODE_ATTEMPTS_MAX: u32 = 18;

#[derive(Debug, Clone, Default)]
pub struct ShortenRequest<'a> {
    /// The URL as the client sent it.
    pub url: &'a str,
    /// The requested name, instead of a generated code.
    pub alias: Option<&'a str>,
    pub domain: Option<&'a str>,
    /// The client's idempotency key, scoped by the alias: the same key with another alias is a different
    /// request, because the key is stored on the alias's shard.
    pub key: Option<&'a str>,
    /// Everything else. Its `url` and `version` must be unset.
    pub properties: LinkUpdate,
    pub caller: Caller,
}

#[derive(Debug)]
pub struct Shortened {
    pub link: StoredLink,
    /// Whether this replays an earlier request with the same key.
    pub replayed: bool,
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
        let result = self.create(&request, deadline).await;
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

    /// Validates a new link. `code` is a placeholder unless the request has an alias.
    pub(crate) async fn new_link(
        &self,
        code: Name,
        request: &ShortenRequest<'_>,
    ) -> Result<StoredLink, LinkError> {
        let ShortenRequest { properties, caller, .. } = request;
        if properties.url.is_some() || properties.version.is_some() {
            return Err(invalid("properties", "a new link takes no `url` or `version` here"));
        }
        let url = self.rules.check(request.url).map_err(LinkError::Url)?;
        // First, because the error for an unknown domain names all the others.
        if let (Some(allowed), Some(asked)) = (&caller.domain, request.domain)
            && safety::canonical(asked).as_ref() != Some(allowed)
        {
            return Err(LinkError::DomainNotAllowed(allowed.clone()));
        }
        let domain =
            request.domain.or(caller.domain.as_deref()).map(|domain| self.domains.configured(domain));
        let id = LinkId { code, domain: domain.transpose()?.flatten() };

        // The default domain's link is served on this one too until now, and may be published under it.
        if request.alias.is_some() && id.domain.is_some() && (caller.own_links_only || caller.is_anonymous) {
            let shadowed = self.storage.find(&id.code.clone().into()).await?;
            // Nor may its owner replace it after a takedown.
            let is_stopped =
                |link: &StoredLink| link.review.as_ref().is_some_and(|r| r.verdict != Verdict::Approved);
            if let Some(link) = shadowed.filter(|link| {
                caller.is_anonymous || link.owner != caller.key_id || link.owner.is_some() && is_stopped(link)
            }) {
                return Err(LinkError::taken_by(&link));
            }
        }
        let mut link =
            StoredLink { owner: caller.key_id.clone(), ..StoredLink::new(id, url, self.clock.wall()) };
        Edit::prepare(properties, self).await?.apply(&mut link, self)?;
        self.abuse.screen(&mut link, None, caller)?;
        Ok(link)
    }

    async fn create(&self, request: &ShortenRequest<'_>, deadline: Deadline) -> Result<Shortened, LinkError> {
        let alias = request.alias.map(Name::alias).transpose().map_err(LinkError::Alias)?;
        if request.caller.is_anonymous
            && request.alias.is_some_and(|alias| alias.contains('.') || !name::is_plain(alias))
        {
            return Err(LinkError::Alias(AliasError::NeedsCredential));
        }
        let mut link = self.new_link(alias.unwrap_or_else(Name::placeholder), request).await?;
        self.abuse.look_up(&mut link, deadline).await;
        let key = self.idempotency_key(request, &link);
        let written = match request.alias {
            Some(_) => self.insert_alias(&link, key, deadline).await?,
            None => self.insert_generated(link, key, deadline).await?,
        };
        if let Some(links) = &written.same_code {
            self.abuse.record(&written.link, None, &request.caller);
            let code = &written.link.id.code;
            self.cache.insert(
                self.shard_of(code),
                code.key(),
                Resolution::of(links).into(),
                written.position,
            );
        }
        Ok(Shortened { replayed: written.same_code.is_none(), link: written.link })
    }

    async fn insert_alias(
        &self,
        link: &StoredLink,
        key: Option<IdempotencyKey>,
        deadline: Deadline,
    ) -> Result<Written, LinkError> {
        let code = &link.id.code;
        let mut also = self.notifications.on_change(self.storage.hk(code), None, link);
        // A CDN may hold "not found" for it, or the link that it shadows.
        also.extend(self.notifications.purge(self.storage.hk(code), code));
        let written = self.storage.insert(link, key, true, also, deadline).await;
        if matches!(written, Err(StorageError::Conflict { .. }))
            && let Ok(Some(holder)) = self.storage.find(&link.id).await
        {
            return Err(LinkError::taken_by(&holder));
        }
        let written = written.map_err(create_error)?;
        // A concurrent lookup may be about to cache "not found" for this alias.
        self.cache.invalidate(self.shard_of(code), code.as_str(), written.position);
        Ok(written)
    }

    async fn insert_generated(
        &self,
        mut link: StoredLink,
        key: Option<IdempotencyKey>,
        deadline: Deadline,
    ) -> Result<Written, LinkError> {
        let target_shard = key.as_ref().map(|key| self.storage.shards().index_of(key.hk));
        let mut skip = 0;
        for conflicts in 0..CODE_ATTEMPTS_MAX {
            link.id.code = self.allocate_code(target_shard, skip, deadline).await?;
            let also = self.notifications.on_change(self.storage.hk(&link.id.code), None, &link);
            match self.storage.insert(&link, key.clone(), false, also, deadline).await {
                Ok(written) => {
                    // A replay returns another code, so ours is unused. The codes match if it replays our own
                    // first attempt, whose result was lost.
                    if written.link.id != link.id {
                        self.allocator.release(link.id.code);
                    }
                    return Ok(written);
                }
                // A chance collision with an alias or an imported code.
                Err(StorageError::Conflict { .. }) if conflicts == 0 => {}
                // Two conflicts in a row are no accident: the store was replaced by an older copy and a newer
                // export was imported, so the counter is behind a long run of taken codes.
                Err(StorageError::Conflict { .. }) => {
                    self.allocator.discard();
                    skip = 4_u32.saturating_pow(conflicts - 1);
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

    /// Converts the client's key to the store's form: a 16-byte keyed hash and a fingerprint of the request. Each API
    /// key has its own idempotency keys. Parts that are not set add nothing, so stored keys stay valid across upgrades.
    fn idempotency_key(&self, request: &ShortenRequest<'_>, link: &StoredLink) -> Option<IdempotencyKey> {
        let key = request.key?;
        let alias = request.alias.map(|_| link.id.code.as_str());
        let hk = self.storage.shards().hk(alias.unwrap_or(key).as_bytes());
        // A key contains no NUL, so the separator is unambiguous.
        let mut scope = format!("{key}\0{}", alias.unwrap_or_default());
        if let Some(owner) = &link.owner {
            scope = format!("{scope}\0{owner}");
        }
        let mut content = link.url.clone();
        if link.id.domain.is_some() || request.properties != LinkUpdate::default() {
            content += &serde_json::json!([link.id.domain, request.properties]).to_string();
        }
        Some(IdempotencyKey {
            hk,
            key: sip128::SipHasher24::new_with_key(&self.secret).hash(scope.as_bytes()).as_bytes(),
            fingerprint: sip::SipHasher24::new_with_key(&self.secret).hash(content.as_bytes()),
        })
    }
}

fn create_error(error: StorageError) -> LinkError {
    match error {
        StorageError::Conflict { .. } => LinkError::AliasTaken,
        StorageError::KeyReused => LinkError::KeyReused,
        other => LinkError::Store(other),
    }
}
