//! The byte streams that connections run on.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use seawall_net::transport;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

/// A connection to a client or a backend.
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream<Stream>>),
    /// Bytes that were read to detect a protocol, followed by the rest of the stream.
    Prefixed(Box<(Bytes, Stream)>),
}

impl Stream {
    /// Puts `bytes` back in front of the stream.
    pub(crate) fn with_prefix(self, bytes: &[u8]) -> Stream {
        if bytes.is_empty() {
            self
        } else {
            Stream::Prefixed(Box::new((Bytes::copy_from_slice(bytes), self)))
        }
    }

    /// Closes with a TCP reset, so that the peer cannot mistake the close for the end of a message.
    pub(crate) fn reset_on_close(&self) {
        match self {
            Stream::Tcp(tcp) => drop(socket2::SockRef::from(tcp).set_linger(Some(Duration::ZERO))),
            Stream::Unix(_) => {}
            Stream::Tls(tls) => tls.get_ref().0.reset_on_close(),
            Stream::Prefixed(prefixed) => prefixed.1.reset_on_close(),
        }
    }

    /// Whether the peer has reset the connection. Costs a system call.
    pub(crate) fn is_reset(&self) -> bool {
        match self {
            // A new connection is read before the event loop reports on it, and a TLS read may consume the error.
            Stream::Tcp(tcp) => {
                transport::is_reset(tcp)
                    || matches!(tcp.take_error(), Ok(Some(error)) if error.kind() == io::ErrorKind::ConnectionReset)
            }
            Stream::Unix(_) => false,
            Stream::Tls(tls) => tls.get_ref().0.is_reset(),
            Stream::Prefixed(prefixed) => prefixed.1.is_reset(),
        }
    }
}

macro_rules! delegate {
    ($self:ident.$method:ident($($argument:expr),*)) => {
        match $self.get_mut() {
            Stream::Tcp(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Unix(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Tls(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Prefixed(prefixed) => Pin::new(&mut prefixed.1).$method($($argument),*),
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Stream::Prefixed(prefixed) = &mut *self
            && !prefixed.0.is_empty()
        {
            buf.put_slice(&prefixed.0.split_to(prefixed.0.len().min(buf.remaining())));
            return Poll::Ready(Ok(()));
        }
        delegate!(self.poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        // A socket nearly always has room, so write first. Tokio takes over when it has not.
        if let Stream::Tcp(socket) = &*self {
            match send(socket, buf, SendFlags::NOSIGNAL) {
                Err(Errno::AGAIN | Errno::INTR) => {}
                result => return Poll::Ready(Ok(result?)),
            }
        }
        delegate!(self.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(cx))
    }
}
