//! Where and how a client connects: one server or several equivalent ones, TLS, a host name and a token.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustls::ClientConfig;
use seawall_net::tls::{ClientOptions, client_config};
use seawall_net::transport::Connector;
pub use seawall_net::transport::Stream as Socket;

/// The certificate authorities that a client trusts.
#[derive(Debug, Clone)]
pub struct Trust(Arc<ClientConfig>);

impl Trust {
    /// Trusts only the certificates in this PEM file.
    pub fn from_file(ca_file: &Path) -> io::Result<Trust> {
        let options = ClientOptions { ca_file: Some(ca_file.to_owned()), ..ClientOptions::default() };
        client_config(&options).map(Trust).map_err(io::Error::other)
    }
}

/// One or more servers that offer the same service. Clones share what they learn about which servers respond.
#[derive(Clone)]
pub struct Endpoint {
    servers: Vec<Server>,
    host: Option<String>,
    token: Option<String>,
    pub(crate) retries: bool,
    pub(crate) attempt_timeout: Option<Duration>,
    selection: Arc<Selection>,
    /// The only server to use, if something else decides that.
    followed: Option<Arc<AtomicUsize>>,
}

#[derive(Clone)]
struct Server {
    addr: SocketAddr,
    connector: Connector,
}

struct Selection {
    turn: AtomicUsize,
    /// The servers' indexes, each with whether it has ever responded. A response moves one to the front.
    preference: Mutex<VecDeque<(usize, bool)>>,
}

impl From<SocketAddr> for Endpoint {
    fn from(addr: SocketAddr) -> Endpoint {
        Endpoint::new(addr, Connector::default())
    }
}

impl Endpoint {
    /// One server, reached through `connector`.
    #[must_use]
    pub fn new(addr: SocketAddr, connector: Connector) -> Endpoint {
        Endpoint::with_servers(vec![Server { addr, connector }])
    }

    fn with_servers(servers: Vec<Server>) -> Endpoint {
        let preference = Mutex::new((0..servers.len()).map(|server| (server, false)).collect());
        let selection = Arc::new(Selection { turn: AtomicUsize::new(0), preference });
        Endpoint {
            servers,
            host: None,
            token: None,
            retries: true,
            attempt_timeout: None,
            selection,
            followed: None,
        }
    }

    /// A TLS server whose certificate is valid for `name`, which is also the `Host` of its requests.
    ///
    /// # Panics
    /// If `name` is neither a DNS name nor an IP address.
    #[must_use]
    pub fn tls(addr: SocketAddr, name: &str, trust: &Trust) -> Endpoint {
        let server_name = name.to_owned().try_into().expect("a valid server name");
        Endpoint::new(addr, Connector::tls(trust.0.clone(), server_name)).with_host(name)
    }

    /// The servers of all `endpoints`, with the first one's host name and token.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn any_of(endpoints: impl IntoIterator<Item = Endpoint>) -> Endpoint {
        let endpoints: Vec<Endpoint> = endpoints.into_iter().collect();
        let (host, token) = (endpoints[0].host.clone(), endpoints[0].token.clone());
        let servers = endpoints.into_iter().flat_map(|endpoint| endpoint.servers).collect();
        Endpoint { host, token, ..Endpoint::with_servers(servers) }
    }

    /// Replaces the `Host` header of every request.
    #[must_use]
    pub fn with_host(self, host: &str) -> Endpoint {
        Endpoint { host: Some(host.to_owned()), ..self }
    }

    /// Sends `token` with RESP's `AUTH`, and as the bearer token of HTTP requests without an `Authorization`.
    #[must_use]
    pub fn with_token(self, token: &str) -> Endpoint {
        Endpoint { token: Some(token.to_owned()), ..self }
    }

    /// Disables the [`Client`](crate::Client)'s retry on another server.
    #[must_use]
    pub fn without_retry(self) -> Endpoint {
        Endpoint { retries: false, ..self }
    }

    /// Gives each attempt of the [`Client`](crate::Client) this long, instead of the request's timeout. A slow first
    /// attempt is then not abandoned early.
    #[must_use]
    pub fn with_attempt_timeout(self, timeout: Duration) -> Endpoint {
        Endpoint { attempt_timeout: Some(timeout), ..self }
    }

    /// Sends each request and new connection to the server whose index `current` has then, and retries on no other.
    pub fn following(self, current: Arc<AtomicUsize>) -> Endpoint {
        Endpoint { followed: Some(current), ..self.without_retry() }
    }

    fn followed(&self) -> Option<usize> {
        self.followed.as_ref().map(|current| current.load(Ordering::Relaxed))
    }

    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    pub fn count(&self) -> usize {
        self.servers.len()
    }

    pub fn addr(&self, server: usize) -> SocketAddr {
        self.servers[server].addr
    }

    /// The next server in turn, whether or not it responds, as with round-robin DNS.
    pub fn next(&self) -> usize {
        let in_turn = || self.selection.turn.fetch_add(1, Ordering::Relaxed) % self.servers.len();
        self.followed().unwrap_or_else(in_turn)
    }

    /// The server other than `failed` that responded last, or `failed` if it is the only one.
    pub fn alternative_to(&self, failed: usize) -> usize {
        let other = || self.preference().iter().map(|(server, _)| *server).find(|server| *server != failed);
        self.followed().or_else(other).unwrap_or(failed)
    }

    pub fn report(&self, server: usize, has_responded: bool) {
        let mut preference = self.preference();
        // A server whose backend is slow must not fall behind one that is down.
        if !has_responded && preference.contains(&(server, true)) {
            return;
        }
        preference.retain(|(other, _)| *other != server);
        if has_responded {
            preference.push_front((server, true))
        } else {
            preference.push_back((server, false))
        }
    }

    fn preference(&self) -> MutexGuard<'_, VecDeque<(usize, bool)>> {
        self.selection.preference.lock()
    }

    /// Connects within `timeout`, including the TLS handshake.
    pub async fn connect(&self, server: usize, timeout: Duration) -> io::Result<Socket> {
        let Server { addr, connector } = &self.servers[server];
        tokio::time::timeout(timeout, connector.connect(*addr)).await?
    }
}

/// Omits the token.
impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.servers.iter().map(|server| server.addr)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_goes_to_the_server_that_responded_last_even_if_it_has_timed_out_since() {
        let endpoint =
            Endpoint::any_of([1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)).into()));
        let (down, slow, failed) = (0, 1, 2);
        for (server, has_responded) in [(down, true), (down, false), (slow, true), (slow, false)] {
            endpoint.report(server, has_responded);
        }
        assert_eq!(endpoint.alternative_to(failed), slow);
    }
}
