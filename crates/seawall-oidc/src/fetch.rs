//! HTTP requests to an issuer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, LOCATION, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use seawall_net::client::Client;
use seawall_net::host::{Host, chain};
use seawall_net::resolve::Resolver;
use seawall_net::tls::{ClientOptions, client_config, install_default_provider};
use seawall_net::transport::Connector;
use serde_json::Value;
use url::{Position, Url};

use crate::jwt::KEYS_MAX;

const BODY_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 3;
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a request to an issuer failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum FetchError {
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
    #[error("the discovery document lacks jwks_uri, or its issuer is not exactly the configured URL")]
    Discovery,
    #[error("the response is not a key set with 1 to {KEYS_MAX} signing keys")]
    NoKeys,
    #[error("too many logins are waiting for the issuer")]
    Busy,
}

pub(crate) type Result<T> = std::result::Result<T, FetchError>;

/// Where an issuer publishes its keys.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Location {
    pub url: String,
    /// In PEM. Empty means the system's roots.
    pub ca: String,
    /// Whether `url` is an OpenID provider, whose configuration names the key set.
    pub is_discovery: bool,
}

impl Location {
    /// # Errors
    /// The URL or the CA is malformed.
    pub fn check(&self) -> Result<()> {
        parse_url(&self.url)?;
        self.roots().map(drop)
    }

    pub(crate) fn roots(&self) -> Result<Option<RootCertStore>> {
        if self.ca.is_empty() {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(self.ca.as_bytes()) {
            roots.add(certificate.map_err(|_| FetchError::Ca)?).map_err(|_| FetchError::Ca)?;
        }
        if roots.is_empty() { Err(FetchError::Ca) } else { Ok(Some(roots)) }
    }

    fn connector(&self, target: &Url) -> Result<Connector> {
        if target.scheme() != "https" {
            let is_downgrade = parse_url(&self.url)?.scheme() == "https";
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
        let host = target.host_str().unwrap_or_default().trim_matches(['[', ']']);
        Ok(Connector::tls(config, ServerName::try_from(host.to_owned()).map_err(transport)?))
    }
}

pub(crate) struct Fetcher {
    host: Host,
    resolver: Resolver,
}

impl Fetcher {
    pub(crate) fn new(host: &Host) -> Fetcher {
        Fetcher { host: host.clone(), resolver: Resolver::new(host.clock.clone()) }
    }

    /// An OpenID provider's discovery document.
    pub(crate) async fn discover(&self, location: &Location) -> Result<Value> {
        let target = format!("{}/.well-known/openid-configuration", location.url.trim_end_matches('/'));
        let provider = self.document(location, &target).await?;
        if provider["issuer"] == location.url { Ok(provider) } else { Err(FetchError::Discovery) }
    }

    /// `null` if the response is not JSON.
    pub(crate) async fn document(&self, location: &Location, target: &str) -> Result<Value> {
        let mut target = parse_url(target)?;
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send(location, &target, Request::default()).await?;
            let status = response.status();
            if status == StatusCode::OK {
                return Ok(serde_json::from_slice(response.body()).unwrap_or_default());
            }

            let next = response.headers().get(LOCATION).filter(|_| status.is_redirection());
            let next = next.and_then(|next| target.join(next.to_str().ok()?).ok());
            target = parse_url(next.ok_or(FetchError::Status(status))?.as_str())?;
        }
        Err(FetchError::Redirect)
    }

    /// Follows no redirect, so the request may carry a secret.
    pub(crate) async fn send(
        &self,
        location: &Location,
        target: &Url,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>> {
        let connector = location.connector(target)?;
        let client = Client::with_connector(self.host.clock.clone(), self.host.tasks.clone(), connector);

        let authority = HeaderValue::from_str(target.authority()).map_err(transport)?;
        request.headers_mut().insert(HOST, authority);
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("seawall"));
        *request.uri_mut() =
            target[Position::BeforePath..Position::AfterQuery].parse::<http::Uri>().map_err(transport)?;

        let port = target.port_or_known_default().ok_or(FetchError::Url)?;
        let server = format!("{}:{port}", target.host_str().unwrap_or_default());
        let mut failure = FetchError::Url;
        for address in self.resolver.resolve(&server).await.map_err(transport)? {
            match client.call(address, request.clone(), FETCH_TIMEOUT, BODY_BYTES_MAX).await {
                Ok(response) => return Ok(response),
                Err(error) => failure = transport(chain(&error)),
            }
        }
        Err(failure)
    }
}

/// Credentials would be stored in clear.
pub(crate) fn parse_url(text: &str) -> Result<Url> {
    let is_valid = |url: &Url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@');
    Url::parse(text).ok().filter(is_valid).ok_or(FetchError::Url)
}

/// Whether a request to `url` stays unreadable on the network.
pub(crate) fn is_confidential(url: &Url) -> bool {
    let is_loopback = match url.host() {
        Some(url::Host::Ipv4(ip)) => ip.is_loopback(),
        Some(url::Host::Ipv6(ip)) => ip.is_loopback(),
        _ => url.domain() == Some("localhost"),
    };
    url.scheme() == "https" || url.scheme() == "http" && is_loopback
}

pub(crate) fn transport(error: impl std::fmt::Display) -> FetchError {
    FetchError::Transport(error.to_string())
}
