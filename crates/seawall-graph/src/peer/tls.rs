//! Async I/O on an upgraded TLS connection, which the HTTP server hands over as a socket and a session.

use std::io::{self, ErrorKind, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use seawall_net::transport::TlsSession;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

pub(super) struct TlsSocket {
    pub(super) tcp: TcpStream,
    pub(super) session: TlsSession,
}

struct NonBlocking<'a>(&'a TcpStream);

impl Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TlsSocket {
    /// Repeats `operation` whenever the socket is ready, until it does not block.
    fn poll_io<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll_ready: fn(&TcpStream, &mut Context<'_>) -> Poll<io::Result<()>>,
        mut operation: impl FnMut(&mut TlsSession, &mut NonBlocking<'_>) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            match operation(&mut self.session, &mut NonBlocking(&self.tcp)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => ready!(poll_ready(&self.tcp, cx))?,
                result => return Poll::Ready(result),
            }
        }
    }
}

impl AsyncRead for TlsSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_io(cx, TcpStream::poll_read_ready, |session, socket| {
            session.read(socket, buffer.initialize_unfilled()).map(|len| buffer.advance(len))
        })
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_io(cx, TcpStream::poll_write_ready, |session, socket| session.write(socket, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_io(cx, TcpStream::poll_write_ready, |session, socket| session.flush(socket))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}
