//! Calls a cluster's processes as one of its hosts would: with the configuration's certificate and token.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Method, Request, Response};
use seawall_net::client::Client;
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_net::tasks::Tasks;
use seawall_net::tls::NodeTls;
use seawall_net::transport::Connector;
use serde_json::Value;

use super::terminal::escape;
use crate::config::Config;
use crate::exit::Failure;

/// Enough for the health entries of several thousand instances.
const BODY_MAX: usize = 16 * 1024 * 1024;
/// Of an error response's text.
const MESSAGE_CHARS_MAX: usize = 200;

pub(super) struct PeerClient {
    client: Client,
    /// Of each name lookup and each request.
    timeout: Duration,
}

impl PeerClient {
    /// Runs `command` on a single-threaded runtime.
    pub(super) fn run<T>(
        config: &Config,
        timeout: Duration,
        command: impl AsyncFnOnce(&PeerClient) -> T,
    ) -> Result<T, Failure> {
        let clock = Arc::new(SystemClock::new());
        let tls = config.tls.files().map(|files| NodeTls::load(files, clock.clone())).transpose();
        let tls = tls.map_err(|error| Failure::Failed(format!("tls: {error}")))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| Failure::Failed(format!("cannot start a runtime: {e}")))?;
        let client =
            Client::with_connector(clock, Tasks::new(runtime.handle().clone()), Connector::peers(tls));
        let result = runtime.block_on(command(&PeerClient { client, timeout }));
        // A name lookup that timed out still blocks its thread.
        runtime.shutdown_background();
        Ok(result)
    }

    /// The addresses of `host`, IPv4 first. Never empty.
    pub(super) async fn resolve(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        let found = tokio::time::timeout(self.timeout, tokio::net::lookup_host((host, 0))).await;
        let found = found.map_err(|_| format!("timed out resolving {host}"))?;
        let found = found.map_err(|error| format!("cannot resolve {host}: {error}"))?;
        let mut ips: Vec<IpAddr> = found.map(|addr| addr.ip()).collect();
        ips.sort_by_key(IpAddr::is_ipv6);
        if ips.is_empty() { Err(format!("{host} has no address")) } else { Ok(ips) }
    }

    /// Returns the response, whatever its status.
    pub(super) async fn call(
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
        let request = request.body(body).map_err(|error| error.to_string())?;
        let response = self.client.call(addr, request, self.timeout, BODY_MAX).await;
        response.map_err(|error| format!("{addr}: {}", chain(&error)))
    }
}

/// The body of a successful response. The registry's errors are plain text, except for those of authorisation.
pub(super) fn success(response: Response<Bytes>) -> Result<Bytes, String> {
    if response.status().is_success() {
        return Ok(response.into_body());
    }
    let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let body = String::from_utf8_lossy(response.body());
    let text: String =
        problem["error"]["message"].as_str().unwrap_or(&body).chars().take(MESSAGE_CHARS_MAX).collect();
    Err(format!("{} ({})", escape(text.trim()), response.status().as_u16()))
}

/// `HOST:PORT`, with an IPv6 address in brackets.
pub(super) fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The hosts and ports of `discovery.registry`.
pub(super) fn registries(config: &Config) -> Vec<(String, u16)> {
    let split = |address: String| {
        let (host, port) = address.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    };
    config.discovery.registry.iter().map(ToString::to_string).filter_map(split).collect()
}
