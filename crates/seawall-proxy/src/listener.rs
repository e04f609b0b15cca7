//! Accepts connections on one socket of one worker, reads the PROXY header, terminates TLS, and picks the
//! protocol.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::Acceptor;
use seawall_net::tls;
use seawall_policy::Mono;
use slab::Slab;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::LazyConfigAcceptor;

use crate::buffer::Buffer;
use crate::handler::{Client, Handler};
use crate::http1::server::Server;
use crate::l4::{self, Rejection};
use crate::stream::Stream;
use crate::turns::HANDSHAKES_PER_TURN;
use crate::worker::Worker;
use crate::{http2, proxy_protocol};

/// The pause when no connection can be accepted: at the limit, or out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// How long an idle connection stays open while draining. A request that is already on its way would fail if
/// it closed at once; within this time it is served, with `Connection: close`.
const DRAIN_IDLE: Duration = Duration::from_secs(1);

/// What a listener does with its clients' bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Http,
    /// Relays them unchanged. The only mode of a UDP socket.
    Relay,
    /// The same, once the TLS ClientHello has named the server.
    TlsPassthrough,
}

/// A listener's settings. A change applies to new connections, and the timeouts to open ones too.
#[derive(Debug, Clone)]
pub struct Frontend {
    /// Passed to the handler as [`Client::listener`].
    pub name: Arc<str>,
    pub mode: Mode,
    /// Whether each connection must start with a PROXY header.
    pub proxy_protocol: bool,
    pub tls: Option<Arc<ServerConfig>>,
    /// Used instead of `tls` for ACME's TLS-ALPN validation, which has no client certificate.
    pub acme: Option<Arc<ServerConfig>>,
    /// Limit for a PROXY header, for a TLS handshake, and for a request head from its first byte.
    pub head_timeout: Duration,
    /// How long a connection stays open between requests.
    pub idle_timeout: Duration,
}

/// One listening socket, and what its connections share.
pub(crate) struct Port<H> {
    pub(crate) worker: Rc<Worker>,
    pub(crate) handler: Rc<H>,
    addr: SocketAddr,
    frontend: RefCell<Arc<Frontend>>,
    draining_since: Cell<Option<Mono>>,
    /// Each connection's task, to wake when draining starts.
    wakers: RefCell<Slab<Waker>>,
}

impl<H> Port<H> {
    pub(crate) fn frontend(&self) -> Arc<Frontend> {
        self.frontend.borrow().clone()
    }

    pub(crate) fn head_timeout(&self) -> Duration {
        self.frontend.borrow().head_timeout
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        self.frontend.borrow().idle_timeout
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining_since.get().is_some()
    }

    /// When a connection that has been idle `since` closes.
    pub(crate) fn idle_deadline(&self, since: Mono, timeout: Duration) -> Mono {
        match self.draining_since.get() {
            Some(draining) => draining.max(since) + DRAIN_IDLE.min(timeout),
            None => since + timeout,
        }
    }
}

impl<H: Handler> Port<H> {
    /// Finds out who the client is. What arrived after a PROXY header stays in `input`.
    pub(crate) async fn identify(
        &self,
        frontend: &Frontend,
        stream: &mut TcpStream,
        peer: SocketAddr,
        input: &mut Buffer,
    ) -> Option<Client> {
        let local = if self.addr.ip().is_unspecified() { stream.local_addr().ok()? } else { self.addr };
        let direct = Client::new(peer, local, frontend.name.clone());
        if !frontend.proxy_protocol {
            return Some(direct);
        }
        if !self.handler.trusts(direct.peer.ip()) {
            self.reject(&direct, Rejection::UntrustedProxy, &"the peer is not a trusted proxy");
            return None;
        }
        let reading = proxy_protocol::read(stream, input);
        Some(match Box::pin(self.read_or_reject(&direct, Rejection::BadProxyHeader, reading)).await? {
            Some(addresses) => Client::new(addresses.source, addresses.destination, direct.listener),
            None => direct,
        })
    }

    /// Runs `reading` for at most the head timeout, and reports `rejection` unless it succeeds.
    pub(crate) async fn read_or_reject<T>(
        &self,
        client: &Client,
        rejection: Rejection,
        reading: impl Future<Output = io::Result<T>>,
    ) -> Option<T> {
        let read = tokio::time::timeout(self.head_timeout(), reading).await;
        let read = read.unwrap_or_else(|elapsed| Err(elapsed.into()));
        read.inspect_err(|error| self.reject(client, rejection, error)).ok()
    }

    fn reject(&self, client: &Client, rejection: Rejection, error: &dyn std::fmt::Display) {
        tracing::debug!(peer = %client.peer, ?rejection, %error, "connection rejected");
        self.handler.on_rejected(client, rejection);
    }
}

/// Accepts until `settings` becomes `None`, then closes the socket and lets its connections drain.
pub(crate) async fn run<H: Handler>(
    worker: Rc<Worker>,
    handler: Rc<H>,
    socket: std::net::TcpListener,
    mut settings: watch::Receiver<Option<Arc<Frontend>>>,
) -> io::Result<()> {
    let Some(frontend) = settings.borrow_and_update().clone() else { return Ok(()) };
    let (addr, socket) = (socket.local_addr()?, TcpListener::from_std(socket)?);
    let (frontend, draining_since, wakers) = (RefCell::new(frontend), Cell::new(None), RefCell::default());
    let port = Rc::new(Port { worker, handler, addr, frontend, draining_since, wakers });
    loop {
        tokio::select! {
            never = accept(&port, &socket) => match never {},
            changed = settings.changed() => match changed.ok().and_then(|()| settings.borrow_and_update().clone()) {
                Some(frontend) => *port.frontend.borrow_mut() = frontend,
                None => break,
            },
        }
    }
    // Closing would reset the connections that the kernel has already accepted.
    let socket = socket.into_std()?;
    while port.worker.has_room()
        && let Ok((stream, peer)) = socket.accept()
    {
        stream.set_nonblocking(true)?;
        spawn(&port, TcpStream::from_std(stream)?, peer);
    }
    drop(socket);
    port.draining_since.set(Some(port.worker.clock.now()));
    port.wakers.borrow().iter().for_each(|(_, waker)| waker.wake_by_ref());
    Ok(())
}

async fn accept<H: Handler>(port: &Rc<Port<H>>, socket: &TcpListener) -> std::convert::Infallible {
    let (mut is_failing, mut in_turn) = (false, 0);
    loop {
        // Connections beyond what the worker can handshake wait in the kernel's queue.
        in_turn += usize::from(port.frontend.borrow().tls.is_some());
        if in_turn > HANDSHAKES_PER_TURN {
            in_turn = 1;
            tokio::task::yield_now().await;
        }
        // At the limit, new connections wait in the kernel's queue.
        let accepted = if port.worker.has_room() {
            socket.accept().await
        } else {
            Err(io::Error::other(format!(
                "{} connections are open; raise balancer.connections_max, or the limit on open files if that key is 0",
                port.worker.connections.open.load(Ordering::Relaxed)
            )))
        };
        match accepted {
            Ok((stream, peer)) => spawn(port, stream, peer),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) && port.worker.may_warn() {
                    tracing::warn!(listener = %port.addr, %error, "cannot accept connections");
                }
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        }
        is_failing = false;
    }
}

/// Counts a connection, and keeps its task registered for the start of draining.
struct Registration<H> {
    port: Rc<Port<H>>,
    key: usize,
}

impl<H> Drop for Registration<H> {
    fn drop(&mut self) {
        self.port.wakers.borrow_mut().remove(self.key);
        let clients = &self.port.worker.clients;
        clients.set(clients.get() - 1);
        self.port.worker.connections.open.fetch_sub(1, Ordering::Relaxed);
    }
}

fn spawn<H: Handler>(port: &Rc<Port<H>>, stream: TcpStream, peer: SocketAddr) {
    port.worker.connections.open.fetch_add(1, Ordering::Relaxed);
    let clients = &port.worker.clients;
    if clients.replace(clients.get() + 1) == 0 {
        port.worker.first_client.notify_waiters();
    }
    let key = port.wakers.borrow_mut().insert(Waker::noop().clone());
    let registration = Registration { port: port.clone(), key };
    port.worker.tasks.local("proxy", serve(registration, stream, peer));
}

async fn serve<H: Handler>(registration: Registration<H>, stream: TcpStream, peer: SocketAddr) {
    let port = &registration.port;
    if port.frontend.borrow().mode != Mode::Http {
        return Box::pin(l4::tcp::serve(port, stream, peer)).await;
    }
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    port.wakers.borrow_mut()[registration.key] = waker;
    // Boxed, like everything else that an idle HTTP/1.1 connection does not need.
    let Some((stream, client, mut is_http2)) = Box::pin(handshake(port, stream, peer)).await else { return };
    let mut server = Server::new(stream, port.worker.clock.coarse());
    is_http2 = is_http2 || server.serve(port, &client).await;
    if is_http2 {
        Box::pin(http2::server::serve(server.into_stream(), port.clone(), client)).await;
    }
}

/// Does what comes before HTTP. Returns the stream, the client, and whether it has negotiated HTTP/2.
async fn handshake<H: Handler>(
    port: &Port<H>,
    mut stream: TcpStream,
    peer: SocketAddr,
) -> Option<(Stream, Client, bool)> {
    let (frontend, mut input) = (port.frontend(), Buffer::default());
    let mut client = port.identify(&frontend, &mut stream, peer, &mut input).await?;
    let stream = Stream::Tcp(stream).with_prefix(input.consume(input.len()));
    input.release();
    let Some(config) = &frontend.tls else { return Some((stream, client, false)) };
    let accepting = Box::pin(async {
        let stream = crate::plain_http::refuse(stream).await?;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let is_acme = start.client_hello().alpn().is_some_and(|offered| offered.eq([tls::ACME_ALPN]));
        // The key exchange and the signature follow. Many hellos may arrive together, long after they were accepted.
        port.worker.handshakes.wait().await;
        start.into_stream(frontend.acme.as_ref().filter(|_| is_acme).unwrap_or(config).clone()).await
    });
    let stream = match tokio::time::timeout(frontend.head_timeout, accepting).await.ok()? {
        Ok(stream) => stream,
        Err(error) => {
            log_handshake_failure(&port.worker, peer, error);
            return None;
        }
    };
    let session = stream.get_ref().1;
    let is_http2 = match session.alpn_protocol() {
        Some(tls::ACME_ALPN) => return None,
        protocol => protocol == Some(b"h2"),
    };
    client.is_tls = true;
    if let Some(leaf) = session.peer_certificates().and_then(|chain| chain.first()) {
        client.subject = tls::subject(leaf).map(Into::into);
        client.certificate = Some(tls::escaped_pem(leaf).into());
    }
    Some((Stream::Tls(Box::new(stream.into())), client, is_http2))
}

/// Only a refused certificate gets a warning. Scanners cause the other failures all the time.
fn log_handshake_failure(worker: &Worker, peer: SocketAddr, error: io::Error) {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    if matches!(cause, Some(rustls::Error::InvalidCertificate(_))) && worker.may_warn() {
        let error = tls::explain(error);
        tracing::warn!(%peer, %error, "client certificate refused");
    } else {
        tracing::debug!(%peer, %error, "TLS handshake failed");
    }
}
