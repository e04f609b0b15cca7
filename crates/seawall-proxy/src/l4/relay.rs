//! Moves one direction of a TCP connection.
//!
//! A small message is copied: one `recv` and one `send`, since a short read proves that the socket is empty.
//! A short `splice` proves nothing, so it costs further calls, and pays off only for bulk data. A direction
//! therefore splices only for as long as its reads are large.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

use crate::buffer::Buffer;
use crate::pipe::{Pipe, Pipes};
use crate::stream::Stream;

/// After a read of this size, the next one is spliced.
const BULK_BYTES_MIN: usize = 16 * 1024;

/// Why a direction has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// The sender closed its side, and all of its data is written.
    Finished,
    ReadFailed,
    WriteFailed,
}

/// Holds at most one read, in `buffer` or in `pipe`, so a slow receiver slows the sender.
#[derive(Default)]
pub(super) struct Direction {
    buffer: Buffer,
    pipe: Option<Pipe>,
    is_bulk: bool,
    needs_flush: bool,
    is_shut_down: bool,
    pub(super) stop: Option<Stop>,
    /// Bytes written since the caller last reset this.
    pub(super) written: usize,
}

impl Direction {
    /// A direction that writes `buffer` first.
    pub(super) fn new(buffer: Buffer) -> Direction {
        Direction { buffer, ..Direction::default() }
    }

    pub(super) fn holds_data(&self) -> bool {
        !self.buffer.is_empty() || self.pipe.is_some() || self.needs_flush
    }

    /// Moves data until a socket would block or the direction stops.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut Stream,
        to: &mut Stream,
        pipes: &Pipes,
    ) {
        while self.stop.is_none() {
            match self.poll_write(cx, to, pipes) {
                Poll::Pending => return,
                Poll::Ready(Err(_)) => return self.stop = Some(Stop::WriteFailed),
                Poll::Ready(Ok(())) => {}
            }
            match self.poll_read(cx, from, to, pipes) {
                Poll::Pending => return,
                Poll::Ready(Ok(0)) => self.stop = Some(Stop::Finished),
                Poll::Ready(Ok(len)) => self.is_bulk = len >= BULK_BYTES_MIN,
                // Many TLS servers close without `close_notify`.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    self.stop = Some(Stop::Finished);
                }
                Poll::Ready(Err(_)) => self.stop = Some(Stop::ReadFailed),
            }
        }
    }

    /// Passes the sender's close on. Returns whether that is done.
    pub(super) fn shut_down(&mut self, cx: &mut Context<'_>, to: &mut Stream) -> bool {
        if self.stop == Some(Stop::Finished) && !self.is_shut_down {
            // If this fails, the receiver has gone, which the other direction finds out.
            self.is_shut_down = Pin::new(to).poll_shutdown(cx).is_ready();
        }
        self.is_shut_down
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut Stream,
        to: &Stream,
        pipes: &Pipes,
    ) -> Poll<io::Result<usize>> {
        if self.is_bulk
            && let (Stream::Tcp(socket), Stream::Tcp(_)) = (&*from, to)
        {
            ready!(socket.poll_read_ready(cx))?;
            if let Some(mut pipe) = pipes.take() {
                match pipe.fill(socket, usize::MAX) {
                    Ok(len @ 1..) => {
                        self.pipe = Some(pipe);
                        return Poll::Ready(Ok(len));
                    }
                    Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                        return Poll::Ready(Err(error));
                    }
                    // `splice` also stops at TCP urgent data, so only a read can tell that nothing is left.
                    _ => pipes.put(pipe),
                }
            }
        }
        self.buffer.poll_read(cx, from)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, to: &mut Stream, pipes: &Pipes) -> Poll<io::Result<()>> {
        while let (Some(pipe), Stream::Tcp(socket)) = (&mut self.pipe, &*to) {
            self.written += ready!(pipe.poll_drain(cx, socket))?;
            if let Some(pipe) = self.pipe.take_if(|pipe| pipe.is_empty()) {
                pipes.put(pipe);
            }
        }
        while !self.buffer.is_empty() {
            let len = ready!(Pin::new(&mut *to).poll_write(cx, self.buffer.data()))?;
            if len == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffer.consume(len);
            self.buffer.release();
            self.written += len;
            self.needs_flush = matches!(to, Stream::Tls(_));
        }
        if self.needs_flush {
            ready!(Pin::new(to).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }
}
