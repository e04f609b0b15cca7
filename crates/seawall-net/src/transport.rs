//! TCP connections with or without TLS, and how outbound ones are opened.

mod session;

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

use crate::tls::{NodeTls, explain};
pub use session::TlsSession;

/// A connection to a peer fails once the peer's kernel has acknowledged nothing for this long. It equals the
/// lease TTL, and spans four retransmissions.
pub const PEER_SILENCE_MAX: Duration = Duration::from_secs(3);
/// The smallest that the kernel allows.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// An established connection. With TLS, written data is sent only once it is flushed.
#[derive(Debug)]
pub enum Stream {
    /// Unencrypted.
    Plain(TcpStream),
    /// Encrypted. Boxed because a session takes over a kilobyte.
    Tls(Box<TlsStream<TcpStream>>),
}

/// Opens outbound connections. The default uses neither TLS nor keep-alive. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Connector {
    tls: Option<Trust>,
    detects_silence: bool,
    /// Whether requests carry the trace context. Servers outside the cluster do not get it.
    pub(crate) sends_trace_context: bool,
}

#[derive(Debug, Clone)]
enum Trust {
    Peer(Arc<NodeTls>),
    Name(Arc<ClientConfig>, ServerName<'static>),
}

impl Connector {
    /// Connects to other Seawall processes: by mutual TLS if `tls` is set, and with [`detect_silence`].
    #[must_use]
    pub fn peers(tls: Option<Arc<NodeTls>>) -> Connector {
        Connector { tls: tls.map(Trust::Peer), detects_silence: true, ..Connector::default() }
    }

    /// Connects by TLS to servers whose certificate is valid for `name`.
    #[must_use]
    pub fn tls(config: Arc<ClientConfig>, name: ServerName<'static>) -> Connector {
        Connector { tls: Some(Trust::Name(config, name)), ..Connector::default() }
    }

    pub(crate) fn with_trace_context(self, sends_trace_context: bool) -> Connector {
        Connector { sends_trace_context, ..self }
    }

    /// Connects and completes the handshake. The caller sets the time limit.
    ///
    /// # Errors
    /// The connection or the handshake failed; the message names the cause.
    pub async fn connect(&self, addr: SocketAddr) -> io::Result<Stream> {
        let tcp = TcpStream::connect(addr).await?;
        // A request is one write, so Nagle's algorithm would only delay it.
        tcp.set_nodelay(true)?;
        if self.detects_silence {
            detect_silence(&tcp)?;
        }
        let (config, name) = match &self.tls {
            None => return Ok(Stream::Plain(tcp)),
            Some(Trust::Peer(node)) => (node.client_for(addr), node.peer_name().clone()),
            Some(Trust::Name(config, name)) => (config.clone(), name.clone()),
        };
        // Boxed, so that the futures of callers without TLS stay small.
        let stream = Box::pin(TlsConnector::from(config).connect(name, tcp)).await.map_err(explain)?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

/// Makes the kernel fail the connection after [`PEER_SILENCE_MAX`] without an acknowledgement, whether it is idle or
/// sending. A stopped process still acknowledges, so requests need their own timeout too.
///
/// # Errors
/// The kernel refused an option.
pub fn detect_silence(socket: &impl std::os::fd::AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL),
    )?;
    socket.set_tcp_user_timeout(Some(PEER_SILENCE_MAX))
}

/// Whether the event loop has seen the peer reset the connection. Costs no system call.
#[must_use]
pub fn is_reset(tcp: &TcpStream) -> bool {
    let ready = pin!(tcp.ready(Interest::WRITABLE)).poll(&mut Context::from_waker(Waker::noop()));
    matches!(ready, Poll::Ready(Ok(ready)) if ready.is_write_closed())
}

impl Stream {
    /// See [`is_reset`].
    pub(crate) fn is_reset(&self) -> bool {
        match self {
            Stream::Plain(tcp) => is_reset(tcp),
            Stream::Tls(tls) => is_reset(tls.get_ref().0),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            // In TLS 1.3 a client learns only here that its certificate was refused.
            Stream::Tls(tls) => Pin::new(tls).poll_read(cx, buf).map_err(explain),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(tcp) => Pin::new(tcp).poll_write(cx, buf),
            Stream::Tls(tls) => Pin::new(tls).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(tcp) => Pin::new(tcp).poll_write_vectored(cx, bufs),
            Stream::Tls(tls) => Pin::new(tls).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(tcp) => Pin::new(tcp).poll_flush(cx),
            Stream::Tls(tls) => Pin::new(tls).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(tcp) => Pin::new(tcp).poll_shutdown(cx),
            Stream::Tls(tls) => Pin::new(tls).poll_shutdown(cx),
        }
    }
}
