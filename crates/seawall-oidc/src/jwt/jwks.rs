//! Fetches and caches the key sets (JWKS) that issuers publish.
//!
//! A login needs no token, so it must not be able to flood the issuer: each key set has one fetch at a time, and a pause
//! after it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Header, Validation};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use seawall_net::host::Host;
use seawall_policy::Mono;
use seawall_policy::inflight::Limit;
use serde_json::Value;

use super::keys::{KEYS_MAX, PublicKey};
use super::{DecodeError, decode};
use crate::fetch::{FETCH_TIMEOUT, FetchError, Fetcher, Location, Result, transport};

const KEY_SETS_MAX: usize = 1024;
/// Logins that wait for one issuer. Each counts as a request in flight.
const WAITERS_MAX: usize = 128;
const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// How long a key that the issuer has withdrawn stays accepted.
const REFRESH_AFTER: Duration = Duration::from_secs(300);
/// How long the keys are used while the issuer is unreachable.
const STALE_MAX: Duration = Duration::from_secs(24 * 3600);

type Keys = Arc<Vec<PublicKey>>;

struct KeySet {
    /// The last keys, and when they were fetched.
    keys: Mutex<Option<(Mono, Keys)>>,
    /// When the last fetch ended, and its result. Locked during a fetch.
    last_fetch: tokio::sync::Mutex<Option<(Mono, Result<Keys>)>>,
    waiters: Limit,
}

/// The cached keys of any number of issuers.
pub struct KeySets {
    host: Host,
    fetcher: Fetcher,
    sets: Cache<Location, Arc<KeySet>>,
}

impl KeySets {
    #[must_use]
    pub fn new(host: &Host) -> KeySets {
        KeySets { host: host.clone(), fetcher: Fetcher::new(host), sets: Cache::new(KEY_SETS_MAX) }
    }

    /// # Errors
    /// The keys cannot be fetched right now.
    pub async fn check(&self, location: &Location) -> Result<()> {
        self.fetch(location).await.map(drop)
    }

    /// As [`decode`], with the keys at `location`.
    ///
    /// # Errors
    /// The keys are unavailable, or the JWT is not valid.
    pub async fn decode(
        &self,
        location: &Location,
        jwt: &str,
        header: &Header,
        validation: &Validation,
    ) -> std::result::Result<Value, DecodeError> {
        let cached = self.get(location).await?;
        match decode(jwt, header, &cached, validation) {
            // The issuer may have a new key.
            Err(DecodeError::Jwt(ErrorKind::InvalidSignature)) => {
                let current = self.refresh(location).await?;
                decode(jwt, header, &current, validation)
            }
            result => result,
        }
    }

    fn set(&self, location: &Location) -> Arc<KeySet> {
        let empty = || KeySet {
            keys: Mutex::default(),
            last_fetch: tokio::sync::Mutex::default(),
            waiters: Limit::new(WAITERS_MAX),
        };
        let Ok(set) = self.sets.get_or_insert_with(location, || Ok::<_, Infallible>(Arc::new(empty())));
        set
    }

    /// The cached keys, refreshed if they are old.
    async fn get(&self, location: &Location) -> Result<Keys> {
        let cached = self.set(location).keys.lock().clone();
        match cached.map(|(at, keys)| (self.host.clock.now().since(at), keys)) {
            Some((age, keys)) if age < REFRESH_AFTER => Ok(keys),
            Some((age, keys)) if age < STALE_MAX => Ok(self.refresh(location).await.unwrap_or(keys)),
            _ => self.refresh(location).await,
        }
    }

    /// Fetches the keys, unless that was just tried.
    async fn refresh(&self, location: &Location) -> Result<Keys> {
        let set = self.set(location);
        let _permit = set.waiters.try_acquire().map_err(|_| FetchError::Busy)?;
        let mut last_fetch = set.last_fetch.lock().await;
        if let Some((at, result)) = &*last_fetch
            && self.host.clock.now().since(*at) < FETCH_PAUSE
        {
            return result.clone();
        }

        // The pause also applies if the client leaves, which cancels the fetch.
        *last_fetch = Some((self.host.clock.now(), Err(FetchError::Busy)));
        let result = self.fetch(location).await;
        let now = self.host.clock.now();
        if let Ok(keys) = &result {
            *set.keys.lock() = Some((now, keys.clone()));
        }
        *last_fetch = Some((now, result.clone()));
        result
    }

    /// Fetches the keys without caching them.
    async fn fetch(&self, location: &Location) -> Result<Keys> {
        let document = tokio::time::timeout(FETCH_TIMEOUT, self.key_document(location)).await;
        let document = document.map_err(|_| transport("the issuer did not respond in time"))??;

        let keys: Vec<_> =
            document["keys"].as_array().into_iter().flatten().filter_map(PublicKey::from_jwk).collect();
        if (1..=KEYS_MAX).contains(&keys.len()) { Ok(Arc::new(keys)) } else { Err(FetchError::NoKeys) }
    }

    async fn key_document(&self, location: &Location) -> Result<Value> {
        if !location.is_discovery {
            return self.fetcher.document(location, &location.url).await;
        }

        let provider = self.fetcher.discover(location).await?;
        self.fetcher.document(location, provider["jwks_uri"].as_str().ok_or(FetchError::Discovery)?).await
    }
}
