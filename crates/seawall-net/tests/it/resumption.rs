//! Which connections between peers need a full TLS handshake.

use std::sync::Arc;
use std::time::Duration;

use rustls::HandshakeKind;
use seawall_net::tls::NodeTls;
use seawall_net::transport::Connector;
use seawall_testkit::clock::TestClock;
use seawall_testkit::node::files;
use seawall_testkit::tls::Authority;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::HANG;

struct Peer {
    tls: Arc<NodeTls>,
    clock: Arc<TestClock>,
    listener: TcpListener,
}

impl Peer {
    async fn start(ca: &Authority) -> Peer {
        let clock = TestClock::new();
        let tls = NodeTls::load(files(ca), clock.clone()).unwrap();
        Peer { tls, clock, listener: TcpListener::bind("127.0.0.1:0").await.unwrap() }
    }

    fn connector(&self) -> Connector {
        Connector::peers(Some(self.tls.clone()))
    }

    /// Connects to each server in turn, three times over, and counts the full handshakes.
    async fn full_handshakes(&self, servers: &[&Peer]) -> usize {
        let mut count = 0;
        for server in servers.repeat(3) {
            let kind = timeout(HANG, self.handshake(server)).await.unwrap();
            count += usize::from(kind != HandshakeKind::Resumed);
        }
        count
    }

    async fn handshake(&self, server: &Peer) -> HandshakeKind {
        let accept = async {
            let (tcp, _) = server.listener.accept().await.unwrap();
            let mut stream = TlsAcceptor::from(server.tls.server()).accept(tcp).await.unwrap();
            stream.write_all(b"x").await.unwrap();
            stream.flush().await.unwrap();
            stream
        };
        let connect = async {
            let mut stream = self.connector().connect(server.listener.local_addr().unwrap()).await.unwrap();
            // The tickets arrive before the first byte.
            stream.read_u8().await.unwrap()
        };
        let (accepted, _) = tokio::join!(accept, connect);

        let (_, session) = accepted.get_ref();
        assert!(server.tls.is_peer(session));
        session.handshake_kind().unwrap()
    }
}

#[tokio::test]
async fn each_peer_takes_one_full_handshake_until_a_reload_or_the_age_limit() {
    let ca = Authority::new();
    let client = Peer::start(&ca).await;
    let first = Peer::start(&ca).await;
    let second = Peer::start(&ca).await;
    let servers = [&first, &second];
    assert_eq!(client.full_handshakes(&servers).await, 2);
    assert_eq!(client.full_handshakes(&servers).await, 0);

    first.tls.reload().unwrap();
    assert_eq!(client.full_handshakes(&servers).await, 1);

    client.tls.reload().unwrap();
    assert_eq!(client.full_handshakes(&servers).await, 2);

    client.clock.advance_monotonic(Duration::from_secs(10 * 60));
    assert_eq!(client.full_handshakes(&servers).await, 2);
}

#[tokio::test]
async fn connection_after_a_failed_handshake_still_resumes() {
    let ca = Authority::new();
    let client = Peer::start(&ca).await;
    let server = Peer::start(&ca).await;
    assert_eq!(client.full_handshakes(&[&server]).await, 1);

    let connector = client.connector();
    let close = async { drop(server.listener.accept().await.unwrap()) };
    let connect = timeout(HANG, connector.connect(server.listener.local_addr().unwrap()));
    let ((), connected) = tokio::join!(close, connect);
    assert!(connected.unwrap().is_err());

    assert_eq!(client.full_handshakes(&[&server]).await, 0);
}
