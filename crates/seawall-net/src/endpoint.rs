//! An HTTP or HTTPS server outside the cluster, named by a URL.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http::header::{HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt, Limited};
use rustls::pki_types::ServerName;
use seawall_policy::{Clock, Outcome, Wall};
use tokio::time::timeout;

use crate::client::{Client, Payload, ResponseBody};
use crate::fault::{Fault, chain};
use crate::resolve::Resolver;
use crate::tasks::Tasks;
use crate::tls::{self, ClientOptions};
use crate::transport::Connector;

/// Leaves time for a second address within an attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ADDRESSES_MAX: usize = 4;
/// A response's body is read only so that the connection can be reused, or for an API's short result.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// A server, with its own connection pool.
pub struct Endpoint {
    authority: HeaderValue,
    /// `host:port`.
    address: String,
    tls: Option<(ServerName<'static>, ClientOptions)>,
    /// Dropped when connecting fails, so that a changed CA file is read.
    client: Mutex<Option<Client>>,
    resolver: Resolver,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
}

/// A request got no response.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason}")]
#[non_exhaustive]
pub struct SendError {
    /// The outcome to report to policies.
    pub outcome: Outcome,
    /// For the log.
    pub reason: String,
}

fn unreachable(reason: String) -> SendError {
    SendError { outcome: Outcome::Unreachable, reason }
}

impl Endpoint {
    /// The server of `url`, whose path is not used. `options` apply to HTTPS.
    ///
    /// # Errors
    /// The URL is not http or https or has a user name, or the certificates cannot be loaded.
    pub fn new(
        url: &str,
        options: ClientOptions,
        clock: Arc<dyn Clock>,
        tasks: Tasks,
    ) -> Result<Endpoint, Fault> {
        let invalid = || Fault::new("use an http or https URL without a user name");
        let url = Uri::try_from(url).map_err(|_| invalid())?;
        let authority = url.authority().filter(|text| !text.as_str().contains('@')).ok_or_else(invalid)?;
        let files = if options.identity.is_some() { "the certificates" } else { "the CAs" };
        let (tls, default_port) = match url.scheme_str() {
            Some("http") => (None, 80),
            Some("https") => {
                let name = ServerName::try_from(authority.host().trim_matches(['[', ']']).to_owned());
                (Some((name.map_err(|_| invalid())?, options)), 443)
            }
            _ => return Err(invalid()),
        };
        let endpoint = Endpoint {
            authority: HeaderValue::from_str(authority.as_str()).map_err(|_| invalid())?,
            address: format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(default_port)),
            tls,
            client: Mutex::default(),
            resolver: Resolver::new(clock.clone()),
            clock,
            tasks,
        };
        endpoint.client().map_err(|error| Fault::because(format!("cannot load {files}"), error))?;
        Ok(endpoint)
    }

    /// Sends a request whose URI is a path, and returns the response whatever its status. It follows no redirect. The
    /// caller sets the time limit.
    ///
    /// A body that is longer than 64 KiB, broken or slow is returned as empty: the status has acknowledged the request.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, SendError> {
        self.send_to(self.addresses().await?, request).await
    }

    /// The server's current addresses, for a caller that checks them before [`Endpoint::send_to`].
    pub async fn addresses(&self) -> Result<Vec<SocketAddr>, SendError> {
        self.resolver.resolve(&self.address).await.map_err(unreachable)
    }

    /// Like [`Endpoint::send`], to the first of `addresses` that accepts a connection.
    pub async fn send_to(
        &self,
        addresses: Vec<SocketAddr>,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, SendError> {
        let (head, body) = self.open_to(addresses, request).await?.into_parts();
        let body = timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
        let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes());
        Ok(Response::from_parts(head, body.unwrap_or_default()))
    }

    /// Like [`Endpoint::send`], but returns once the response head arrives, for a body that is long or a stream.
    pub async fn open(&self, request: Request<Bytes>) -> Result<Response<ResponseBody>, SendError> {
        self.open_to(self.addresses().await?, request).await
    }

    async fn open_to(
        &self,
        addresses: Vec<SocketAddr>,
        request: Request<Bytes>,
    ) -> Result<Response<ResponseBody>, SendError> {
        let (mut head, body) = request.into_parts();
        head.headers.entry(HOST).or_insert_with(|| self.authority.clone());
        head.headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("Seawall"));
        let client = self.client().map_err(|error| unreachable(chain(&error)))?;
        let (mut payload, mut failure) =
            (Payload::Kept(body), unreachable("the host has no address".to_owned()));
        for address in addresses.into_iter().take(ADDRESSES_MAX) {
            match client.send(address, head.clone(), &mut payload, CONNECT_TIMEOUT, Duration::MAX).await {
                Ok(response) => return Ok(response),
                Err(error) => {
                    failure =
                        SendError { outcome: error.outcome, reason: format!("{address}: {}", chain(&error)) };
                    if !error.may_fail_over {
                        return Err(failure);
                    }
                }
            }
        }
        *self.cached_client() = None;
        Err(failure)
    }

    fn client(&self) -> Result<Client, tls::TlsError> {
        let mut cached = self.cached_client();
        if let Some(client) = &*cached {
            return Ok(client.clone());
        }
        let connector = match &self.tls {
            Some((name, options)) => Connector::tls(tls::client_config(options)?, name.clone()),
            None => Connector::default(),
        };
        Ok(cached.insert(Client::with_connector(self.clock.clone(), self.tasks.clone(), connector)).clone())
    }

    fn cached_client(&self) -> MutexGuard<'_, Option<Client>> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The delay in a response's `Retry-After`, which is seconds or an HTTP date.
#[must_use]
pub fn retry_after(headers: &HeaderMap, now: Wall) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    text.parse().map(Duration::from_secs).ok().or_else(|| {
        let at = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
        at.checked_sub(Duration::from_millis(now.0.try_into().ok()?))
    })
}
