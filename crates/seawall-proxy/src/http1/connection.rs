//! An HTTP/1.1 connection's buffers and body framing, the same towards clients and backends.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::net::{SendFlags, send};
use tokio::io::AsyncWrite;

use super::decode::Decoder;
use super::encode;
use crate::body::{Frame, Sink, Source, invalid};
use crate::buffer::Buffer;
use crate::message::BodyLength;
use crate::stream::Stream;

/// Smaller frames are copied, so that several go out in one write. Larger ones are written from where they
/// are.
const COPY_MAX: usize = 8 * 1024;

/// How the outgoing body is framed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoder {
    /// This many bytes remain.
    Length(u64),
    Chunked,
    /// The body ends by shutting down the sending side.
    UntilClose,
    /// That shutdown is due once the output is written.
    Closing,
}

impl From<BodyLength> for Encoder {
    fn from(body: BodyLength) -> Encoder {
        match body {
            BodyLength::None => Encoder::Length(0),
            BodyLength::Known(length) => Encoder::Length(length),
            BodyLength::Unknown => Encoder::Chunked,
        }
    }
}

pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) input: Buffer,
    pub(crate) output: Buffer,
    pub(crate) decoder: Decoder,
    pub(crate) encoder: Encoder,
    /// Set by every successful write.
    pub(crate) has_written: bool,
}

impl Connection {
    pub(crate) fn new(stream: Stream) -> Connection {
        Connection {
            stream,
            input: Buffer::default(),
            output: Buffer::default(),
            decoder: Decoder::Done,
            encoder: Encoder::Length(0),
            has_written: false,
        }
    }

    /// Reads once into `input`, which must not be full. Returns 0 at the end of the stream.
    pub(crate) fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        match ready!(self.input.poll_read(cx, &mut self.stream)) {
            // Many TLS peers close without close_notify. Framing still detects a truncated message.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
            result => Poll::Ready(result),
        }
    }

    /// Writes the queued output, and lets the kernel put it into one packet with the data that must follow.
    pub(crate) fn poll_flush_before_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Stream::Tcp(socket) = &self.stream
            && !self.output.is_empty()
            && let Ok(written) = send(socket, self.output.data(), SendFlags::NOSIGNAL | SendFlags::MORE)
        {
            self.output.consume(written);
            self.has_written = true;
        }
        self.poll_flush(cx)
    }

    /// Writes the queued output, `data` and `suffix` in one call, and queues what the socket does not take.
    fn write_through(&mut self, cx: &mut Context<'_>, data: &[u8], suffix: &[u8]) -> io::Result<()> {
        let mut written = 0;
        if data.len() > COPY_MAX {
            let slices = [self.output.data(), data, suffix].map(IoSlice::new);
            if let Poll::Ready(len) = Pin::new(&mut self.stream).poll_write_vectored(cx, &slices)? {
                self.has_written = true;
                written = len - self.output.consume(len.min(self.output.len())).len();
            }
        }
        for part in [data, suffix] {
            if let Some(rest) = part.get(written..).filter(|rest| !rest.is_empty()) {
                self.output.tail().extend_from_slice(rest);
            }
            written = written.saturating_sub(part.len());
        }
        Ok(())
    }
}

impl Source for Connection {
    fn as_http1(&mut self) -> Option<&mut Connection> {
        Some(self)
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Frame<'_>>> {
        loop {
            let decoded = self.decoder.decode(self.input.data()).map_err(invalid)?;
            let is_last = self.decoder == Decoder::Done;
            if is_last || !decoded.data.is_empty() {
                let data = &self.input.consume(decoded.len)[decoded.data];
                return Poll::Ready(Ok(Frame { data, is_last, trailers: decoded.trailers }));
            }
            self.input.consume(decoded.len);
            if ready!(self.poll_fill(cx))? == 0 {
                if self.decoder != Decoder::UntilClose {
                    let message = "the connection closed before the end of the body";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, message)));
                }
                self.decoder = Decoder::Done;
            }
        }
    }

    fn release(&mut self) {
        self.input.release();
    }
}

impl Sink for Connection {
    fn as_http1(&mut self) -> Option<&mut Connection> {
        Some(self)
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.output.len() <= 2 * COPY_MAX { Poll::Ready(Ok(())) } else { self.poll_flush(cx) }
    }

    fn send(&mut self, cx: &mut Context<'_>, frame: Frame<'_>) -> io::Result<()> {
        match &mut self.encoder {
            Encoder::Length(remaining) => {
                // The source checks this too. A mismatch here would corrupt the next message.
                let left = remaining.checked_sub(frame.data.len() as u64);
                *remaining = left
                    .filter(|left| *left == 0 || !frame.is_last)
                    .ok_or_else(|| invalid("the body does not match its Content-Length"))?;
                self.write_through(cx, frame.data, b"")
            }
            Encoder::Chunked => {
                if !frame.data.is_empty() {
                    encode::chunk_size(self.output.tail(), frame.data.len())?;
                    self.write_through(cx, frame.data, b"\r\n")?;
                }
                if frame.is_last {
                    encode::last_chunk(self.output.tail(), frame.trailers.as_deref());
                }
                Ok(())
            }
            Encoder::UntilClose | Encoder::Closing => {
                if frame.is_last {
                    self.encoder = Encoder::Closing;
                }
                self.write_through(cx, frame.data, b"")
            }
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, self.output.data()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.output.consume(written),
            };
            self.has_written = true;
        }
        self.output.release();
        match self.encoder {
            Encoder::Closing => Pin::new(&mut self.stream).poll_shutdown(cx),
            _ if matches!(self.stream, Stream::Tcp(_)) => Poll::Ready(Ok(())),
            _ => Pin::new(&mut self.stream).poll_flush(cx),
        }
    }
}
