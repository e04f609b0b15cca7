//! Accepts a port's connections, and takes each from its TLS handshake to its end.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::connected::Connected;
use super::handoff::Socket;
use super::handshake::{self, Remote};
use super::held::HeldConnection;
use super::upgrade::PendingUpgrade;
use super::{Port, serve_http, simple};
use crate::exchange::Exchange;
use crate::listeners::Bound;
use crate::transport::Stream;

/// `TCP_USER_TIMEOUT`: disconnects a client that accepts no data for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// The holder then refuses the request, so that it is not applied long after its client has given up.
const HELD_MAX: Duration = Duration::from_secs(10);
/// Well within a probe's usual timeout of 1 s. If the next server starts meanwhile, the instance never counts as down.
const PROBE_HELD_MAX: Duration = Duration::from_millis(400);
const PROBES: [&[u8]; 2] = [b"GET /-/ready ", b"GET /-/healthy "];
/// Enough to recognise a probe.
const FIRST_READ_BYTES: usize = 16;
/// A probe sends its request at once.
const FIRST_READ_MAX: Duration = Duration::from_millis(500);

/// Where a connection comes from.
enum Arrival {
    New(TcpStream, SocketAddr),
    Held(HeldConnection),
}

pub(super) async fn accept<E: Exchange>(port: &Arc<Port<E>>, bound: &Bound) -> Infallible {
    loop {
        // Acquire the permit before accepting, so that a full server leaves new connections in the kernel's
        // queue.
        let permit = port.connections.acquire().await;
        let arrival = tokio::select! {
            biased;
            held = HeldConnection::take(bound.addr) => Arrival::Held(held),
            (stream, peer) = next_client(&bound.listener) => Arrival::New(stream, peer),
        };
        let connected = Connected::new(&port.connections, permit);
        port.tasks.connection("http", connection(port.clone(), arrival, connected));
    }
}

/// See [`Server::hold`](super::Server::hold).
pub(super) async fn hold<E: Exchange>(port: &Arc<Port<E>>, bound: &Bound) -> Infallible {
    // Closes a probe's connection, on which another request might follow.
    port.is_draining.store(true, Ordering::Release);
    loop {
        let permit = port.connections.acquire().await;
        let (stream, peer) = next_client(&bound.listener).await;
        let connected = Connected::new(&port.connections, permit);
        port.tasks.connection("http", hold_connection(port.clone(), bound.addr, stream, peer, connected));
    }
}

async fn next_client(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(client) => return client,
            Err(e) => {
                // Usually out of file descriptors. Retrying immediately would spin.
                tracing::warn!(error = %e, "cannot accept a connection; backing off");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Sets the socket's options and completes the TLS handshake. `None` if that fails, or the client has reset the connection.
async fn establish<E>(port: &Port<E>, stream: TcpStream, peer: SocketAddr) -> Option<(Socket, Remote)> {
    // The first read does not wait for the event loop, which would report a reset in the listen queue.
    if !matches!(stream.take_error(), Ok(None)) {
        return None;
    }

    drop(stream.set_nodelay(true));
    // Nothing else disconnects a peer that stops reading, whose response would hold buffers and a permit.
    drop(socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(SEND_TIMEOUT)));
    let (stream, is_peer) = match &port.node.tls {
        None => (Stream::Plain(stream), false),
        Some(tls) => {
            // Boxed, so that the task of a connection without TLS stays small.
            let accepting = Box::pin(handshake::accept(stream, tls, &port.handshakes));
            let accepted = timeout(port.server.limits.head_timeout, accepting).await;
            let accepted = accepted.unwrap_or_else(|elapsed| Err(elapsed.into()));
            accepted.inspect_err(|error| tracing::debug!(%peer, %error, "TLS handshake failed")).ok()?
        }
    };
    Some((Socket { stream, unread: Bytes::new() }, Remote { addr: peer, is_peer }))
}

async fn hold_connection<E: Exchange>(
    port: Arc<Port<E>>,
    addr: SocketAddr,
    stream: TcpStream,
    peer: SocketAddr,
    _connected: Connected,
) {
    let Some((mut socket, remote)) = establish(&port, stream, peer).await else { return };
    let mut input = BytesMut::with_capacity(FIRST_READ_BYTES);
    if let Ok(Ok(0) | Err(_)) = timeout(FIRST_READ_MAX, socket.stream.read_buf(&mut input)).await {
        return;
    }
    socket.unread = input.freeze();

    let is_probe = PROBES.iter().any(|probe| socket.unread.starts_with(probe));
    let time = if is_probe { PROBE_HELD_MAX } else { HELD_MAX };
    let held = HeldConnection { socket, remote };
    if let Some(expired) = held.offer(addr, time).await {
        drop(serve_http(&port, expired.socket, None, remote, &Mutex::new(None)).await);
    }
}

async fn connection<E: Exchange>(port: Arc<Port<E>>, arrival: Arrival, connected: Connected) {
    let established = match arrival {
        Arrival::New(stream, peer) => establish(&port, stream, peer).await,
        Arrival::Held(held) => {
            held.adopt().inspect_err(|error| tracing::debug!(%error, "cannot take over a connection")).ok()
        }
    };
    let Some((socket, remote)) = established else { return };
    let peer = remote.addr;
    let upgrade = Mutex::new(None);
    let served = match port.server.exchange.is_mostly_inline() {
        true => simple::serve(&port, socket, remote, &upgrade).await,
        false => serve_http(&port, socket, None, remote, &upgrade).await.map(drop).map_err(Into::into),
    };
    if let Err(e) = served {
        tracing::debug!(%peer, error = %e, "connection ended early");
    }
    // An upgraded connection may outlive the port and must not keep it alive.
    drop(port);
    let upgrade: Option<PendingUpgrade> = upgrade.into_inner().unwrap_or_else(PoisonError::into_inner);
    if let Some(upgrade) = upgrade {
        upgrade.finish(peer, connected).await;
    }
}
