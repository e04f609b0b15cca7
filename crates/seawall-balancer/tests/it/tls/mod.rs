//! TLS on both sides of the balancer, with curl, openssl and nginx as its peers.

mod backends;
mod certificates;
mod clients;
mod handshakes;
pub(crate) mod tools;
mod traffic;

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use rustls::{ClientConnection, StreamOwned};
use seawall_net::tls::{ClientOptions, client_config};
use seawall_testkit::tls::{Authority, Issued};
use seawall_testkit::wait::HANG;

/// An `https` listener with the further keys in `listener`, in front of `backend`.
fn site(backend: SocketAddr, certificates: &[&Issued], listener: &str) -> String {
    let certificates: Vec<_> =
        certificates.iter().map(|issued| format!("{{ {} }}", tools::pair(issued))).collect();
    format!(
        "certificate = [{}]
         route = [{{ host = '*', backends = ['{backend}'] }}]
         [[listener]]
         name = 'secure'
         listen = '127.0.0.1:0'
         protocol = 'https'
         {listener}",
        certificates.join(", ")
    )
}

/// A connection to `a.test` that the test keeps open.
fn connect(addr: SocketAddr, ca: &Authority) -> StreamOwned<ClientConnection, TcpStream> {
    let options = ClientOptions { ca_file: Some(ca.ca_file().to_owned()), ..ClientOptions::default() };
    let config: Arc<_> = client_config(&options).unwrap();
    let stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(HANG)).unwrap();
    StreamOwned::new(ClientConnection::new(config, "a.test".try_into().unwrap()).unwrap(), stream)
}
