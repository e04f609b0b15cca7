//! Fetches and caches the key sets (JWKS) that issuers publish.
//!
//! A login needs no token, so it must not be able to flood the issuer: each key set has one fetch at a time, and a pause
//! after it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, LOCATION, USER_AGENT};
use http::{Request, Response, StatusCode, Uri};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use seawall_net::client::Client;
use seawall_net::host::{Host, chain};
use seawall_net::resolve::Resolver;
use seawall_net::tls::{ClientOptions, client_config, install_default_provider};
use seawall_net::transport::Connector;
use seawall_policy::Mono;
use seawall_policy::inflight::Limit;
use serde_json::Value;

use super::keys::{KEYS_MAX, PublicKey};
use crate::checks::url;

const KEY_SETS_MAX: usize = 1024;
const BODY_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 3;
/// Logins that wait for one issuer. Each counts as a request in flight.
const WAITERS_MAX: usize = 128;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// How long a key that the issuer has withdrawn stays accepted.
const REFRESH_AFTER: Duration = Duration::from_secs(300);
/// How long the keys are used while the issuer is unreachable.
const STALE_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Clone, thiserror::Error)]
pub(in crate::api::acl) enum FetchError {
    #[error("use an http or https URL without credentials")]
    Url,
    #[error("the CA certificate is not valid PEM")]
    Ca,
    #[error("{0}")]
    Transport(String),
    #[error("the issuer responded with status {0}")]
    Status(StatusCode),
    #[error("the issuer redirects more than {REDIRECTS_MAX} times, or from https to http")]
    Redirect,
    #[error("the discovery document lacks jwks_uri, or its issuer is not OIDCDiscoveryURL")]
    Discovery,
    #[error("the response is not a key set with 1 to {KEYS_MAX} signing keys")]
    NoKeys,
    #[error("too many logins are waiting for the issuer")]
    Busy,
}

type Result<T> = std::result::Result<T, FetchError>;
type Keys = Arc<Vec<PublicKey>>;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Location {
    pub(super) url: String,
    /// In PEM. Empty means the system's roots.
    pub(super) ca: String,
    /// Whether `url` is an OpenID provider, whose configuration names the key set.
    pub(super) is_discovery: bool,
}

impl Location {
    pub(super) fn check(&self) -> Result<()> {
        parse_url(&self.url)?;
        self.roots().map(drop)
    }

    fn roots(&self) -> Result<Option<RootCertStore>> {
        if self.ca.is_empty() {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(self.ca.as_bytes()) {
            roots.add(certificate.map_err(|_| FetchError::Ca)?).map_err(|_| FetchError::Ca)?;
        }
        if roots.is_empty() { Err(FetchError::Ca) } else { Ok(Some(roots)) }
    }

    fn connector(&self, target: &Uri) -> Result<Connector> {
        if !url::is_https(target) {
            let is_downgrade = url::is_https(&parse_url(&self.url)?);
            return if is_downgrade { Err(FetchError::Redirect) } else { Ok(Connector::default()) };
        }

        let config = match self.roots()? {
            None => client_config(&ClientOptions::default()).map_err(transport)?,
            Some(roots) => {
                install_default_provider();
                let provider = CryptoProvider::get_default().ok_or(FetchError::Ca)?;
                let builder = ClientConfig::builder_with_provider(provider.clone());
                let builder = builder.with_safe_default_protocol_versions().map_err(transport)?;
                Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
            }
        };
        let host = target.host().unwrap_or_default().trim_matches(['[', ']']);
        Ok(Connector::tls(config, ServerName::try_from(host.to_owned()).map_err(transport)?))
    }
}

struct KeySet {
    /// The last keys, and when they were fetched.
    keys: Mutex<Option<(Mono, Keys)>>,
    /// When the last fetch ended, and its result. Locked during a fetch.
    last_fetch: tokio::sync::Mutex<Option<(Mono, Result<Keys>)>>,
    waiters: Limit,
}

pub(in crate::api::acl) struct KeySets {
    host: Host,
    resolver: Resolver,
    sets: Cache<Location, Arc<KeySet>>,
}

impl KeySets {
    pub(in crate::api::acl) fn new(host: &Host) -> KeySets {
        KeySets {
            host: host.clone(),
            resolver: Resolver::new(host.clock.clone()),
            sets: Cache::new(KEY_SETS_MAX),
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
    pub(super) async fn get(&self, location: &Location) -> Result<Keys> {
        let cached = self.set(location).keys.lock().clone();
        match cached.map(|(at, keys)| (self.host.clock.now().since(at), keys)) {
            Some((age, keys)) if age < REFRESH_AFTER => Ok(keys),
            Some((age, keys)) if age < STALE_MAX => Ok(self.refresh(location).await.unwrap_or(keys)),
            _ => self.refresh(location).await,
        }
    }

    /// Fetches the keys, unless that was just tried.
    pub(super) async fn refresh(&self, location: &Location) -> Result<Keys> {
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
    pub(super) async fn fetch(&self, location: &Location) -> Result<Keys> {
        let document = tokio::time::timeout(FETCH_TIMEOUT, self.key_document(location)).await;
        let document = document.map_err(|_| transport("the issuer did not respond in time"))??;

        let keys: Vec<_> =
            document["keys"].as_array().into_iter().flatten().filter_map(PublicKey::from_jwk).collect();
        if (1..=KEYS_MAX).contains(&keys.len()) { Ok(Arc::new(keys)) } else { Err(FetchError::NoKeys) }
    }

    async fn key_document(&self, location: &Location) -> Result<Value> {
        if !location.is_discovery {
            return self.document(location, &location.url).await;
        }

        let target = format!("{}/.well-known/openid-configuration", location.url.trim_end_matches('/'));
        let provider = self.document(location, &target).await?;
        let jwks = provider["jwks_uri"].as_str().filter(|_| provider["issuer"] == location.url);
        self.document(location, jwks.ok_or(FetchError::Discovery)?).await
    }

    /// `null` if the response is not JSON.
    async fn document(&self, location: &Location, target: &str) -> Result<Value> {
        let mut target = parse_url(target)?;
        for _ in 0..=REDIRECTS_MAX {
            let response = self.request(location, &target).await?;
            let status = response.status();
            if status == StatusCode::OK {
                return Ok(serde_json::from_slice(response.body()).unwrap_or_default());
            }

            let next = response.headers().get(LOCATION).filter(|_| status.is_redirection());
            target = next
                .and_then(|next| url::join(&target, next.to_str().ok()?))
                .ok_or(FetchError::Status(status))?;
        }
        Err(FetchError::Redirect)
    }

    async fn request(&self, location: &Location, target: &Uri) -> Result<Response<Bytes>> {
        let connector = location.connector(target)?;
        let client = Client::with_connector(self.host.clock.clone(), self.host.tasks.clone(), connector);
        let request = Request::get(target.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, target.authority().map_or("", |authority| authority.as_str()))
            .header(USER_AGENT, "seawall")
            .body(Bytes::new())
            .map_err(transport)?;

        let mut failure = FetchError::Url;
        for address in self.resolver.resolve(&url::address(target)).await.map_err(transport)? {
            match client.call(address, request.clone(), FETCH_TIMEOUT, BODY_BYTES_MAX).await {
                Ok(response) => return Ok(response),
                Err(error) => failure = transport(chain(&error)),
            }
        }
        Err(failure)
    }
}

/// Credentials would be stored in clear.
fn parse_url(text: &str) -> Result<Uri> {
    let Some((url, None)) = url::parse(text) else { return Err(FetchError::Url) };
    url.parse().map_err(|_| FetchError::Url)
}

fn transport(error: impl std::fmt::Display) -> FetchError {
    FetchError::Transport(error.to_string())
}
