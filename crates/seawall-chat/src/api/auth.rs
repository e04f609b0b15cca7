//! Authenticates the token in `Authorization`, with a short-lived cache of lookups.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, Method};
use quick_cache::sync::Cache;
use seawall_net::auth::credentials;
use seawall_policy::Mono;
use seawall_policy::placement::hash;

use crate::model::User;
use crate::storage::{HOT_TTL, Storage, StorageError};

/// How long a lookup is cached, including "no such token". A revoked token keeps working for up to this
/// long only while this process is cut off from the owner's event feed.
const TTL: Duration = Duration::from_secs(10);
/// Cache capacity, at about 300 bytes per entry.
const TOKENS_MAX: usize = 16_384;
/// Longer tokens are rejected without a lookup. Issued tokens have at most 72 characters.
const TOKEN_LEN_MAX: usize = 128;

#[derive(Debug)]
pub(super) struct Caller {
    /// The token's user, up to [`TTL`] stale.
    pub(super) user: User,
    /// Identifies the token in the rate limiters.
    pub(super) key: u64,
}

#[derive(Clone)]
struct Entry {
    caller: Option<Arc<Caller>>,
    expires_at: Mono,
    /// The count of revocations when the lookup started, so that one in flight cannot cache a stale result.
    generation: u64,
}

/// In-process cache of token lookups.
pub(super) struct TokenCache {
    cache: Cache<String, Entry>,
    storage: Arc<Storage>,
}

impl TokenCache {
    pub(super) fn new(storage: Arc<Storage>) -> TokenCache {
        TokenCache { cache: Cache::new(TOKENS_MAX), storage }
    }

    /// Returns the caller, or `None` if the request has no valid token.
    pub(super) async fn authenticate(
        &self,
        headers: &HeaderMap,
        now: Mono,
    ) -> Result<Option<Arc<Caller>>, StorageError> {
        let Some(token) = extract_token(headers) else { return Ok(None) };
        let generation = self.generation();
        if let Some(entry) =
            self.cache.get(token).filter(|e| now < e.expires_at && e.generation == generation)
        {
            return Ok(entry.caller);
        }
        let (found, as_of) = self.storage.shared_user_of_token(token).await?;
        let caller = found.map(|(user, token_hash)| Arc::new(Caller { user, key: hash::of(&token_hash) }));
        self.cache
            .insert(token.to_owned(), Entry { caller: caller.clone(), expires_at: as_of + TTL, generation });
        Ok(caller)
    }

    /// The caller of an expired lookup, for as long as a page that it has read may be cached. Only for stale history.
    pub(super) fn last_known(&self, headers: &HeaderMap, now: Mono) -> Option<Arc<Caller>> {
        let entry = self.cache.get(extract_token(headers)?)?;
        entry.caller.filter(|_| now < entry.expires_at + HOT_TTL && entry.generation == self.generation())
    }

    /// Clears the cache after a token reset or a profile change. Both are rare, and finding the one affected
    /// entry would need a second index.
    pub(super) fn invalidate_all(&self) {
        self.storage.revocations.fetch_add(1, Ordering::AcqRel);
        self.cache.clear();
    }

    fn generation(&self) -> u64 {
        self.storage.revocations.load(Ordering::Acquire)
    }
}

/// Extracts the token, without its `Bot` or `Bearer` prefix.
fn extract_token(headers: &HeaderMap) -> Option<&str> {
    let (_, token) = credentials(headers)?;
    let is_well_formed = (1..=TOKEN_LEN_MAX).contains(&token.len())
        && token.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'));
    is_well_formed.then_some(token)
}

/// Whether a request is for the page of history that can be served without the store.
pub(super) fn is_newest_page(head: &Parts) -> bool {
    let mut parameters = head.uri.query().unwrap_or_default().split('&');
    head.method == Method::GET
        && head.uri.path().ends_with("/messages")
        && parameters.all(|parameter| parameter.is_empty() || parameter.starts_with("limit="))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use http::header::AUTHORIZATION;

    use super::*;

    #[test]
    fn token_type_prefix_is_optional() {
        let read = |values: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(AUTHORIZATION, HeaderValue::from_static(value));
            }
            extract_token(&headers).map(str::to_owned)
        };
        for value in ["a.b-c_9", "Bot a.b-c_9", "bot  a.b-c_9", "Bearer a.b-c_9"] {
            assert_eq!(read(&[value]).as_deref(), Some("a.b-c_9"), "{value}");
        }
        for invalid in [&[][..], &[""], &["Bot "], &["Bot a b"], &["Basic YTpi=="], &["a", "b"]] {
            assert_eq!(read(invalid), None, "{invalid:?}");
        }
        let long = HeaderValue::from_str(&"a".repeat(TOKEN_LEN_MAX + 1)).unwrap();
        assert_eq!(extract_token(&HeaderMap::from_iter([(AUTHORIZATION, long)])), None);
    }
}
