//! What the handler knows about a client.

use std::net::SocketAddr;
use std::sync::Arc;

/// A client's connection.
#[derive(Debug, Clone)]
pub struct Client {
    pub peer: SocketAddr,
    /// The peer's IP address as text, formatted once per connection.
    pub peer_ip: Box<str>,
    /// The address that the client connected to.
    pub local: SocketAddr,
    /// The name of the listener.
    pub listener: Arc<str>,
    pub is_tls: bool,
    /// The subject of the client's verified certificate.
    pub subject: Option<Box<str>>,
    /// That certificate as percent-encoded PEM.
    pub certificate: Option<Box<str>>,
}

impl Client {
    /// A plain connection. IPv4-mapped addresses become IPv4.
    #[must_use]
    pub fn new(peer: SocketAddr, local: SocketAddr, listener: Arc<str>) -> Client {
        let [peer, local] = [peer, local].map(|addr| SocketAddr::new(addr.ip().to_canonical(), addr.port()));
        Client {
            peer,
            peer_ip: peer.ip().to_string().into(),
            local,
            listener,
            is_tls: false,
            subject: None,
            certificate: None,
        }
    }
}
