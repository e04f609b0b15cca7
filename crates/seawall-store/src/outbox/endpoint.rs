//! An HTTP or HTTPS server that receives messages.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt, Limited};
use seawall_net::client::{Client, Payload};
use seawall_net::host::{Fault, Host, chain};
use seawall_net::resolve::Resolver;
use seawall_net::tasks::Tasks;
use seawall_net::tls;
use seawall_net::transport::Connector;
use seawall_policy::{Clock, Outcome};
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;

use super::{Failure, is_private_address};

/// Leaves time for a second address within an attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ADDRESSES_MAX: usize = 4;
/// A response's body is read only so that the connection can be reused, or for an API's short result.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// A server, with its own connection pool. For a URL from a user, see [`Endpoint::public_only`].
pub struct Endpoint {
    authority: HeaderValue,
    /// `host:port`.
    address: String,
    tls: Option<(ServerName<'static>, tls::ClientOptions)>,
    /// Dropped when connecting fails, so that a changed CA file is read.
    client: Mutex<Option<Client>>,
    resolver: Resolver,
    is_public_only: bool,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
}

impl Endpoint {
    /// The server of `url`, whose path is not used. HTTPS trusts the CAs in `ca_file`, or else the system's.
    ///
    /// # Errors
    /// The URL is not http or https or has a user name, or the CAs cannot be loaded.
    pub fn new(url: &str, ca_file: Option<PathBuf>, host: &Host) -> Result<Endpoint, Fault> {
        let invalid = || Fault::new("use an http or https URL without a user name");
        let url = Uri::try_from(url).map_err(|_| invalid())?;
        let authority = url.authority().filter(|text| !text.as_str().contains('@')).ok_or_else(invalid)?;
        let (tls, default_port) = match url.scheme_str() {
            Some("http") => (None, 80),
            Some("https") => {
                let name = ServerName::try_from(authority.host().trim_matches(['[', ']']).to_owned());
                let options = tls::ClientOptions { ca_file, ..Default::default() };
                (Some((name.map_err(|_| invalid())?, options)), 443)
            }
            _ => return Err(invalid()),
        };
        let endpoint = Endpoint {
            authority: HeaderValue::from_str(authority.as_str()).map_err(|_| invalid())?,
            address: format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(default_port)),
            tls,
            client: Mutex::default(),
            resolver: Resolver::new(host.clock.clone()),
            is_public_only: false,
            clock: host.clock.clone(),
            tasks: host.tasks.clone(),
        };
        endpoint.client().map_err(|error| Fault::because("cannot load the CAs", error))?;
        Ok(endpoint)
    }

    /// Makes a request fail for good if the host has a [private address](is_private_address). The check is on the
    /// addresses that the request would use, so a name cannot change in between.
    #[must_use]
    pub fn public_only(self) -> Endpoint {
        Endpoint { is_public_only: true, ..self }
    }

    /// Sends a request whose URI is a path, and returns the response whatever its status; see
    /// [`Failure::check_status`]. It follows no redirect. The caller sets the time limit.
    ///
    /// A body that is longer than 64 KiB, broken or slow is returned as empty: the status has acknowledged the request.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Failure> {
        let unreachable = |reason: &str| Failure::new(Outcome::Unreachable, reason);
        let (mut head, body) = request.into_parts();
        head.headers.entry(HOST).or_insert_with(|| self.authority.clone());
        head.headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("Seawall"));
        let addresses = self.resolver.resolve(&self.address).await.map_err(|error| unreachable(&error))?;
        if self.is_public_only && addresses.iter().any(|address| is_private_address(address.ip())) {
            return Err(Failure::permanent("the host has a private address"));
        }
        let client = self.client().map_err(|error| unreachable(&chain(&error)))?;
        let (mut payload, mut failure) = (Payload::Kept(body), unreachable("the host has no address"));
        for address in addresses.into_iter().take(ADDRESSES_MAX) {
            match client.send(address, head.clone(), &mut payload, CONNECT_TIMEOUT, Duration::MAX).await {
                Ok(response) => {
                    let (head, body) = response.into_parts();
                    let body = timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
                    let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes());
                    return Ok(Response::from_parts(head, body.unwrap_or_default()));
                }
                Err(error) => {
                    failure = Failure::new(error.outcome, &format!("{address}: {}", chain(&error)));
                    if error.reached {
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
