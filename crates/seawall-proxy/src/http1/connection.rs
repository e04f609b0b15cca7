//! An HTTP/1.1 connection's buffers and body framing, the same towards clients and backends.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::io::ioctl_fionread;
use rustix::net::{SendFlags, send};
use tokio::io::AsyncWrite;

use super::decode::Decoder;
use super::encode;
use crate::body::{Frame, Sink, Source, invalid};
use crate::buffer::{Buffer, CAPACITY};
use crate::message::BodyLength;
use crate::stream::Stream;

/// Smaller frames are copied, so that several go out in one write. Larger ones are written from where they
/// are.
const COPY_MAX: usize = 8 * 1024;
/// Holds most heads.
const SHORT_READ_BYTES: u64 = 4 * 1024;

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
    /// Whether the last incoming body was moved by `splice`.
    pub(crate) was_spliced: bool,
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
            was_spliced: false,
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

    /// Like [`Connection::poll_fill`], but the first read after a spliced body is short. The next body is probably
    /// large too, and whatever is read with its head must be copied.
    pub(crate) fn poll_fill_response(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if !self.was_spliced {
            return self.poll_fill(cx);
        }

        let result = ready!(self.input.poll_read_up_to(cx, &mut self.stream, SHORT_READ_BYTES));
        self.was_spliced = false;
        Poll::Ready(result)
    }

    /// Whether enough of a large body has arrived to fill `input`, counting what is still in the socket.
    pub(crate) fn could_fill_input(&self) -> bool {
        let (Stream::Tcp(socket), Decoder::Length(length)) = (&self.stream, self.decoder) else {
            return false;
        };
        length > CAPACITY as u64
            && ioctl_fionread(socket).is_ok_and(|queued| queued + self.input.len() as u64 >= CAPACITY as u64)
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

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const QUEUED: usize = 10_000;

    /// A connection with [`QUEUED`] bytes in its socket.
    async fn connection() -> Connection {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (socket, _) = listener.accept().await.unwrap();

        let mut bytes = vec![0; QUEUED];
        sender.write_all(&bytes).await.unwrap();
        while socket.peek(&mut bytes).await.unwrap() < QUEUED {}
        Connection::new(Stream::Tcp(socket))
    }

    #[tokio::test]
    async fn only_the_first_read_after_a_spliced_body_is_short() {
        for (was_spliced, reads) in [(false, [QUEUED, 0]), (true, [4096, QUEUED - 4096])] {
            let mut connection = connection().await;
            connection.was_spliced = was_spliced;
            for expected in reads {
                assert_eq!(poll_fn(|cx| connection.poll_fill_response(cx)).await.unwrap(), expected);
            }
        }
    }

    #[tokio::test]
    async fn bytes_in_the_socket_count_as_arrived() {
        let mut connection = connection().await;
        connection.decoder = Decoder::Length(1 << 20);
        connection.input.tail().resize(CAPACITY - QUEUED - 1, 0);
        assert!(!connection.could_fill_input());

        connection.input.tail().push(0);
        assert!(connection.could_fill_input());
    }
}
