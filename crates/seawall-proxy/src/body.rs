//! Copies a body from a [`Source`] to a [`Sink`] with backpressure, whatever the protocol on either side.

use std::io;
use std::task::{Context, Poll, ready};

use crate::fields::Fields;
use crate::http1::connection::Connection;

/// A piece of a body.
#[derive(Default)]
pub(crate) struct Frame<'a> {
    pub(crate) data: &'a [u8],
    pub(crate) is_last: bool,
    /// Only on the last frame.
    pub(crate) trailers: Option<Box<Fields>>,
}

impl Frame<'_> {
    pub(crate) fn last(data: &[u8], trailers: Option<Box<Fields>>) -> Frame<'_> {
        Frame { data, is_last: true, trailers }
    }
}

pub(crate) trait Source {
    /// The next frame. A malformed body is [`io::ErrorKind::InvalidData`].
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Frame<'_>>>;

    /// Frees the memory of the last frame.
    fn release(&mut self);

    /// For splicing.
    fn as_http1(&mut self) -> Option<&mut Connection> {
        None
    }
}

pub(crate) trait Sink {
    /// Ready when there is room for one more frame.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Takes a whole frame, and queues what it cannot write now.
    fn send(&mut self, cx: &mut Context<'_>, frame: Frame<'_>) -> io::Result<()>;

    /// Writes what is queued.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// For splicing.
    fn as_http1(&mut self) -> Option<&mut Connection> {
        None
    }
}

#[derive(Debug)]
pub(crate) enum PumpError {
    Read(io::Error),
    Write(io::Error),
}

/// The progress of copying one body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Pump {
    #[default]
    WaitingForSink,
    WaitingForSource,
    /// The sink has the last frame.
    Flushing,
    Done,
}

impl Pump {
    /// Copies until one side blocks. Frames that are available together are written together.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        source: &mut dyn Source,
        sink: &mut dyn Sink,
        on_frame: &mut dyn FnMut(&Frame<'_>) -> io::Result<()>,
    ) -> Poll<Result<(), PumpError>> {
        while matches!(self, Pump::WaitingForSink | Pump::WaitingForSource) {
            *self = Pump::WaitingForSink;
            ready!(sink.poll_ready(cx)).map_err(PumpError::Write)?;
            let Poll::Ready(frame) = source.poll_frame(cx).map_err(PumpError::Read)? else {
                *self = Pump::WaitingForSource;
                ready!(sink.poll_flush(cx)).map_err(PumpError::Write)?;
                return Poll::Pending;
            };
            on_frame(&frame).map_err(PumpError::Read)?;
            if frame.is_last {
                *self = Pump::Flushing;
            }
            sink.send(cx, frame).map_err(PumpError::Write)?;
            source.release();
        }
        if *self == Pump::Flushing {
            ready!(sink.poll_flush(cx)).map_err(PumpError::Write)?;
            *self = Pump::Done;
        }
        Poll::Ready(Ok(()))
    }
}

pub(crate) fn invalid(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
