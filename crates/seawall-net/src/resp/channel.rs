//! A connection's byte stream: the socket itself, or a TLS session on it.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{Poll, ready};

use rustls::{ServerConfig, ServerConnection};

use super::stream::Stream;
use crate::transport::TlsSession;

/// The content type of the record that starts every handshake (RFC 8446, 5.1).
const HANDSHAKE_RECORD: u8 = 22;
const TLS_REQUIRED: &[u8] = b"-ERR this port speaks TLS; use redis-cli --tls or a rediss:// URL\r\n";
/// Input discarded from a client without TLS, because closing with unread input would reset the connection.
const DISCARD_MAX: usize = 64 * 1024;

/// Has the methods of [`Stream`], with the same meaning.
pub(super) struct Channel {
    stream: Stream,
    tls: Option<TlsSession>,
}

impl Channel {
    pub(super) fn plain(stream: Stream) -> Channel {
        Channel { stream, tls: None }
    }

    /// Completes the TLS handshake. The caller sets the time limit.
    pub(super) async fn accept(stream: Stream, config: Arc<ServerConfig>) -> io::Result<Channel> {
        let mut first = [0];
        if poll_fn(|_| stream.read(&mut first)).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if first != [HANDSHAKE_RECORD] {
            refuse_plain_client(&stream).await?;
            return Err(io::Error::other("the client does not speak TLS"));
        }
        let mut connection = Box::new(ServerConnection::new(config).map_err(io::Error::other)?);
        connection.read_tls(&mut &first[..])?;
        let mut tls = TlsSession::new(connection);
        poll_fn(|_| to_poll(tls.handshake(&mut Socket(&stream)))).await?;
        Ok(Channel { stream, tls: Some(tls) })
    }

    /// Also sends what the TLS session still holds, because a connection that waits calls nothing else.
    #[inline]
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let Some(tls) = &mut self.tls else { return self.stream.read(buffer) };
        let socket = &mut Socket(&self.stream);
        if let Poll::Ready(Err(error)) = to_poll(tls.flush(socket)) {
            return Poll::Ready(Err(error));
        }
        to_poll(tls.read(socket, buffer))
    }

    #[inline]
    pub(super) fn write(&mut self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.tls {
            None => self.stream.write(bytes),
            Some(tls) => to_poll(tls.write(&mut Socket(&self.stream), bytes)),
        }
    }

    pub(super) fn flush(&mut self) -> Poll<io::Result<()>> {
        if let Some(tls) = &mut self.tls {
            ready!(to_poll(tls.flush(&mut Socket(&self.stream))))?;
        }
        self.stream.flush()
    }

    #[inline]
    pub(super) fn is_reset(&self) -> bool {
        self.stream.is_reset()
    }

    pub(super) fn has_no_input(&self) -> bool {
        !self.tls.as_ref().is_some_and(TlsSession::has_input) && self.stream.has_no_input()
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.close(&mut Socket(&self.stream));
        }
    }
}

async fn refuse_plain_client(stream: &Stream) -> io::Result<()> {
    // The send buffer of a new socket takes the whole message.
    poll_fn(|_| stream.write(TLS_REQUIRED)).await?;
    poll_fn(|_| stream.flush()).await?;
    stream.shutdown_write()?;
    let mut discarded = 0;
    while discarded < DISCARD_MAX {
        match poll_fn(|_| stream.read(&mut [0; 4096])).await? {
            0 => break,
            bytes => discarded += bytes,
        }
    }
    Ok(())
}

/// A [`Stream`] as rustls expects it.
struct Socket<'a>(&'a Stream);

impl io::Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        from_poll(self.0.read(buffer))
    }
}

impl io::Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        from_poll(self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        from_poll(self.0.flush())
    }
}

fn from_poll<T>(polled: Poll<io::Result<T>>) -> io::Result<T> {
    match polled {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

fn to_poll<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
