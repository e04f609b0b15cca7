//! Relays bytes between two streams, for TCP listeners and upgraded HTTP connections.
//!
//! A small message is copied: one `recv` and one `send`, since a short read proves that the socket is empty.
//! A short `splice` proves nothing, so it costs further calls, and pays off only for bulk data. A direction
//! therefore splices only for as long as its reads are large.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

use crate::buffer::Buffer;
use crate::l4::FlowEnd;
use crate::pipe::{Pipe, Pipes};
use crate::stream::Stream;

/// After a read of this size, the next ones are spliced.
const BULK_BYTES_MIN: usize = 16 * 1024;
/// Small reads after which copying resumes. One is not enough: large messages have small heads and tails.
const BULK_READS: u8 = 4;

/// Both directions.
pub(crate) struct Duplex {
    upload: Direction,
    download: Direction,
}

impl Duplex {
    /// The buffers hold what to write first.
    pub(crate) fn new(upload: Buffer, download: Buffer) -> Duplex {
        let [upload, download] =
            [upload, download].map(|buffer| Direction { buffer, ..Direction::default() });
        Duplex { upload, download }
    }

    /// Bytes written to the backend and to the client since the last call.
    pub(crate) fn take_written(&mut self) -> [usize; 2] {
        [&mut self.upload.written, &mut self.download.written].map(std::mem::take)
    }

    /// Makes both streams close with a reset, if an orderly close would pass a truncated stream off as complete.
    pub(crate) fn abort_if_truncated(&self, end: FlowEnd, client: &Stream, backend: &Stream) {
        let holds_data = self.upload.holds_data() || self.download.holds_data();
        if holds_data || matches!(end, FlowEnd::ClientReset | FlowEnd::BackendReset) {
            client.reset_on_close();
            backend.reset_on_close();
        }
    }

    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut Stream,
        backend: &mut Stream,
        pipes: &Pipes,
    ) -> Poll<FlowEnd> {
        self.relay(cx, client, backend, pipes);
        self.poll_end(cx, client, backend)
    }

    /// The first half of [`Duplex::poll`]: moves data. Returns whether a direction has stopped.
    pub(crate) fn relay(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut Stream,
        backend: &mut Stream,
        pipes: &Pipes,
    ) -> bool {
        self.upload.advance(cx, client, backend, pipes);
        self.download.advance(cx, backend, client, pipes);
        self.upload.stop.is_some() || self.download.stop.is_some()
    }

    /// The second half: passes closes on.
    pub(crate) fn poll_end(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut Stream,
        backend: &mut Stream,
    ) -> Poll<FlowEnd> {
        let Duplex { upload, download } = self;
        match (upload.stop, download.stop) {
            (None, None) => Poll::Pending,
            (Some(Stop::ReadFailed), _) | (Some(_), Some(Stop::WriteFailed)) => {
                Poll::Ready(FlowEnd::ClientReset)
            }
            (_, Some(Stop::ReadFailed)) | (Some(Stop::WriteFailed), Some(_)) => {
                Poll::Ready(FlowEnd::BackendReset)
            }
            // What a side sent before its reset, often an error message, is delivered first. But not to a
            // receiver that has stopped reading, which may itself be waiting to write.
            (Some(Stop::WriteFailed), None) if download.holds_data() => Poll::Ready(FlowEnd::BackendReset),
            (None, Some(Stop::WriteFailed)) if upload.holds_data() => Poll::Ready(FlowEnd::ClientReset),
            (Some(Stop::WriteFailed), None) | (None, Some(Stop::WriteFailed)) => Poll::Pending,
            _ => match (upload.shut_down(cx, backend), download.shut_down(cx, client)) {
                (true, true) => Poll::Ready(FlowEnd::Closed),
                _ => Poll::Pending,
            },
        }
    }
}

/// Why a direction has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// The sender closed its side, and all of its data is written.
    Finished,
    ReadFailed,
    WriteFailed,
}

/// Holds at most one read, in `buffer` or in `pipe`, so a slow receiver slows the sender.
#[derive(Default)]
struct Direction {
    buffer: Buffer,
    pipe: Option<Pipe>,
    /// Reads left to splice.
    bulk_reads: u8,
    needs_flush: bool,
    is_shut_down: bool,
    stop: Option<Stop>,
    /// Bytes written since the caller last reset this.
    written: usize,
}

impl Direction {
    fn holds_data(&self) -> bool {
        !self.buffer.is_empty() || self.pipe.is_some() || self.needs_flush
    }

    /// Moves data until a socket would block or the direction stops.
    fn advance(&mut self, cx: &mut Context<'_>, from: &mut Stream, to: &mut Stream, pipes: &Pipes) {
        while self.stop.is_none() {
            match self.poll_write(cx, to, pipes) {
                Poll::Pending => return,
                Poll::Ready(Err(_)) => return self.stop = Some(Stop::WriteFailed),
                Poll::Ready(Ok(())) => {}
            }
            match self.poll_read(cx, from, to, pipes) {
                Poll::Pending => return,
                Poll::Ready(Ok(0)) => self.stop = Some(Stop::Finished),
                Poll::Ready(Ok(BULK_BYTES_MIN..)) => self.bulk_reads = BULK_READS,
                Poll::Ready(Ok(_)) => self.bulk_reads = self.bulk_reads.saturating_sub(1),
                // Many TLS servers close without `close_notify`.
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    self.stop = Some(Stop::Finished);
                }
                Poll::Ready(Err(_)) => self.stop = Some(Stop::ReadFailed),
            }
        }
    }

    /// Passes the sender's close on. Returns whether that is done.
    fn shut_down(&mut self, cx: &mut Context<'_>, to: &mut Stream) -> bool {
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
        if self.bulk_reads > 0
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
