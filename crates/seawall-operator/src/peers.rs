//! Calls a cluster's processes as one of its hosts would: with the configuration's certificate and token.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, Response};
use seawall_cluster::discovery::Registries;
use seawall_cluster::registry::{self, RegistryApi};
use seawall_net::access::Tokens;
use seawall_net::client::Client;
use seawall_net::host::{Host, chain};
use seawall_net::resolve::{Resolver, with_port};
use seawall_policy::Clock;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::collect::Instance;

/// Enough for the health entries of several thousand instances.
const BODY_MAX: usize = 16 * 1024 * 1024;
/// Of an error response's text.
const MESSAGE_CHARS_MAX: usize = 200;
/// Of each of the operator's calls. Short, because a silent host must be shown as down within 5 s.
pub const TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long the resolver waits for one lookup.
const LOOKUP_WAIT_SECONDS: u64 = 2;

/// Calls by address. The caller chooses the token.
#[derive(Clone)]
pub struct PeerClient {
    client: Client,
    resolver: Resolver,
    /// Of each name lookup and each request.
    timeout: Duration,
}

impl PeerClient {
    pub fn new(client: Client, clock: Arc<dyn Clock>, timeout: Duration) -> PeerClient {
        PeerClient { client, resolver: Resolver::new(clock), timeout }
    }

    /// The same connections, for a request that the peer may hold for up to `wait`.
    pub(crate) fn waiting(&self, wait: Duration) -> PeerClient {
        PeerClient { timeout: self.timeout + wait, ..self.clone() }
    }

    /// The addresses of `host`, IPv4 first. Never empty.
    pub async fn resolve(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        let address = with_port(host, 0);
        let mut found = self.resolver.resolve(&address).await;
        // Further calls wait for the same lookup, or repeat its error.
        for _ in 1..self.timeout.as_secs() / LOOKUP_WAIT_SECONDS {
            found = self.resolver.resolve(&address).await;
        }
        let found = found.map_err(|error| error.replacen(&address, host, 1))?;
        Ok(found.iter().map(SocketAddr::ip).collect())
    }

    /// Returns the response, whatever its status.
    pub async fn call(
        &self,
        addr: SocketAddr,
        (method, path): (Method, &str),
        token: Option<&HeaderValue>,
        body: Bytes,
    ) -> Result<Response<Bytes>, String> {
        let mut request = Request::builder().method(method).uri(path).header(HOST, addr.to_string());
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        let request = request.body(body).map_err(|error| error.to_string())?;
        let response = self.client.call(addr, request, self.timeout, BODY_MAX).await;
        response.map_err(|error| format!("{addr}: {}", chain(&error)))
    }
}

/// The operator's calls to instances and to the registry, each limited to [`TIMEOUT`]. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    pub(crate) client: PeerClient,
    registries: Registries,
    tokens: Arc<Tokens>,
}

impl Peers {
    pub fn new(host: &Host, registries: Registries) -> Peers {
        let client = PeerClient::new(Client::for_peers(host), host.clock.clone(), TIMEOUT);
        Peers { client, registries, tokens: host.node().tokens.clone() }
    }

    /// The `Authorization` value that this process presents now.
    pub(crate) fn token(&self) -> Option<HeaderValue> {
        let mut value =
            HeaderValue::try_from(format!("Bearer {}", self.tokens.credential()?).into_bytes()).ok()?;
        value.set_sensitive(true);
        Some(value)
    }

    /// Returns the response, whatever its status; see [`success`]. Only a trusted instance gets the token.
    pub async fn call(
        &self,
        instance: &Instance,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Bytes>, String> {
        let addr = instance.addr.ok_or_else(|| format!("cannot resolve {}", instance.host))?;
        let token = self.token().filter(|_| instance.is_trusted);
        self.client.call(addr, (method, path), token.as_ref(), body).await
    }

    /// The JSON of a successful `GET`.
    pub async fn get_json(&self, instance: &Instance, path: &str) -> Result<Value, String> {
        json(self.call(instance, Method::GET, path, Bytes::new()).await?)
    }

    /// Calls whichever registry responds, and returns the response whatever its status. After an error, a write may
    /// or may not have been applied.
    pub async fn registry(&self, method: Method, path: &str, body: Bytes) -> Result<Response<Bytes>, String> {
        self.registries.forward(method, path, body, TIMEOUT).await
    }

    /// The JSON of a successful `GET` from the registry. With `?stale`, it works without a leader.
    pub async fn registry_json(&self, path: &str) -> Result<Value, String> {
        json(self.registry(Method::GET, path, Bytes::new()).await?)
    }
}

impl RegistryApi for Peers {
    type Error = String;

    async fn execute(&self, request: registry::Request) -> Result<Response<Bytes>, String> {
        self.registry(request.method, &request.path, request.body).await
    }

    fn decode<T: DeserializeOwned>(response: Response<Bytes>) -> Result<T, String> {
        serde_json::from_slice(&success(response)?).map_err(|_| "the response is not JSON".to_owned())
    }
}

/// The body of a successful response, or else the peer's own error text, which is not escaped. The registry's errors
/// are plain text, except for those of authorisation.
pub fn success(response: Response<Bytes>) -> Result<Bytes, String> {
    if response.status().is_success() {
        return Ok(response.into_body());
    }
    let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let body = String::from_utf8_lossy(response.body());
    let text: String =
        problem["error"]["message"].as_str().unwrap_or(&body).chars().take(MESSAGE_CHARS_MAX).collect();
    Err(format!("{} ({})", text.trim(), response.status().as_u16()))
}

/// The JSON of a successful response.
pub fn json(response: Response<Bytes>) -> Result<Value, String> {
    Peers::decode(response)
}
