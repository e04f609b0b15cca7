//! Passes a response body through the handler's content coding, such as gzip.

use std::io;
use std::task::{Context, Poll};

use crate::body::{Frame, Sink};
use crate::buffer::Buffer;
use crate::turns;

/// Input that counts as one I/O operation, so that a task yields after compressing about 256 KiB.
const BYTES_PER_OPERATION: usize = 2 * 1024;

/// Encodes one body. If the response fails, it is dropped without [`Flush::Finish`].
pub trait Encoder {
    /// Consumes all of `input`, which may be empty, and appends to `output`.
    ///
    /// # Errors
    /// Any error cuts the response off.
    fn encode(&mut self, input: &[u8], flush: Flush, output: &mut Vec<u8>) -> io::Result<()>;
}

/// How much an [`Encoder`] may hold back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flush {
    /// Any amount, because more input follows.
    None,
    /// Nothing, because the backend has paused.
    Sync,
    /// Nothing, and the body ends.
    Finish,
}

/// The progress of encoding one body.
pub(crate) struct Encoding {
    /// `None` once finished, so that a slow client does not hold a compressor's memory.
    encoder: Option<Box<dyn Encoder>>,
    needs_flush: bool,
    /// Encoded bytes that the sink has taken.
    pub(crate) sent: u64,
}

impl Encoding {
    #[cold]
    pub(crate) fn boxed(encoder: Box<dyn Encoder>) -> Box<Encoding> {
        Box::new(Encoding { encoder: Some(encoder), needs_flush: false, sent: 0 })
    }
}

/// Calls `write` with `sink`, behind `encoding` if there is one.
#[inline]
pub(crate) fn with_sink<T>(
    encoding: Option<&mut Encoding>,
    sink: &mut dyn Sink,
    write: impl FnOnce(&mut dyn Sink) -> T,
) -> T {
    let mut encoded;
    let sink: &mut dyn Sink = match encoding {
        Some(encoding) => {
            encoded = EncodedSink { encoding, sink };
            &mut encoded
        }
        None => sink,
    };
    write(sink)
}

struct EncodedSink<'a> {
    encoding: &'a mut Encoding,
    sink: &'a mut dyn Sink,
}

impl EncodedSink<'_> {
    fn encode(&mut self, cx: &mut Context<'_>, frame: Frame<'_>, flush: Flush) -> io::Result<()> {
        let Frame { data, is_last, trailers } = frame;
        let encoder = self.encoding.encoder.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut output = Buffer::default();
        encoder.encode(data, flush, output.tail())?;
        self.encoding.needs_flush = flush == Flush::None;
        if is_last {
            self.encoding.encoder = None;
        }

        let len = output.len();
        self.sink.send(cx, Frame { data: output.consume(len), is_last, trailers })?;
        self.encoding.sent += len as u64;
        output.release();
        turns::spend_budget(cx, data.len() / BYTES_PER_OPERATION);
        Ok(())
    }
}

impl Sink for EncodedSink<'_> {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sink.poll_ready(cx)
    }

    fn send(&mut self, cx: &mut Context<'_>, frame: Frame<'_>) -> io::Result<()> {
        let flush = if frame.is_last { Flush::Finish } else { Flush::None };
        self.encode(cx, frame, flush)
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.encoding.needs_flush {
            self.encode(cx, Frame::default(), Flush::Sync)?;
        }
        self.sink.poll_flush(cx)
    }
}
