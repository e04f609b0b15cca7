//! Moves the bulk of a large body between two plain HTTP/1.1 connections without copying it to user space.
//!
//! Only a body with a `Content-Length` qualifies, since nothing in it needs parsing. No more than that length is
//! taken from the socket, so the message boundary is where the [`Pump`] would find it.

use std::io;
use std::task::{Context, Poll, ready};

use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::body::{Frame, Pump, PumpError, Sink, Source};
use crate::http1::connection::{Connection, Encoder};
use crate::http1::decode::Decoder;
use crate::message::BodyLength;
use crate::pipe::{Pipe, Pipes};
use crate::stream::Stream;

/// A body up to this size is copied: it takes one read, and can be kept for a retry.
const COPIED_MAX: u64 = 64 * 1024;

/// Like [`Pump::poll`], with `splice` moving what it can. For such data `on_frame` gets `None`.
pub(crate) fn pump(
    cx: &mut Context<'_>,
    pump: &mut Pump,
    splice: Option<&mut Splice>,
    source: &mut dyn Source,
    sink: &mut dyn Sink,
    pipes: &Pipes,
    on_frame: &mut dyn FnMut(Option<&Frame<'_>>) -> io::Result<()>,
) -> Poll<Result<(), PumpError>> {
    if let Some(splice) = splice {
        let polled = splice.poll(cx, pump, source, sink, pipes);
        if std::mem::take(&mut splice.has_moved) {
            on_frame(None).map_err(PumpError::Read)?;
        }
        ready!(polled)?;
    }
    pump.poll(cx, source, sink, &mut |frame| on_frame(Some(frame)))
}

/// Holds a pipe while the receiver has not taken all of its data.
#[derive(Default)]
pub(crate) struct Splice {
    pipe: Option<Pipe>,
    /// Set whenever data moves.
    has_moved: bool,
    /// Bytes that the sink has taken.
    pub(crate) sent: u64,
}

impl Splice {
    /// `None` unless the body is worth it.
    pub(crate) fn for_body(body: BodyLength) -> Option<Box<Splice>> {
        matches!(body, BodyLength::Known(length) if length > COPIED_MAX).then(Box::default)
    }

    /// Moves what it can, and records in `pump` which side it waits for. Ready when `pump` must take over: at the
    /// end of the body or of the stream, or if these connections cannot splice.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        pump: &mut Pump,
        source: &mut dyn Source,
        sink: &mut dyn Sink,
        pipes: &Pipes,
    ) -> Poll<Result<(), PumpError>> {
        let is_plain = |connection: &&mut Connection| matches!(connection.stream, Stream::Tcp(_));
        let (Some(from), Some(to)) = (source.as_http1().filter(is_plain), sink.as_http1().filter(is_plain))
        else {
            return Poll::Ready(Ok(()));
        };
        while matches!(pump, Pump::WaitingForSink | Pump::WaitingForSource) {
            *pump = Pump::WaitingForSink;
            if !from.input.is_empty() && self.pipe.is_none() && from.decoder != Decoder::Done {
                ready!(to.poll_ready(cx)).map_err(PumpError::Write)?;
                let mut frame = ready!(from.poll_frame(cx)).map_err(PumpError::Read)?;
                frame.is_last = false;
                // Before sending, which may fail: the frame is gone from the source either way.
                self.has_moved = true;
                self.sent += frame.data.len() as u64;
                to.send(cx, frame).map_err(PumpError::Write)?;
                from.release();
            }
            ready!(to.poll_flush(cx)).map_err(PumpError::Write)?;
            let (Stream::Tcp(reader), Stream::Tcp(writer)) = (&from.stream, &to.stream) else { break };
            ready!(self.poll_drain(cx, writer, pipes)).map_err(PumpError::Write)?;
            let (Decoder::Length(unread), Encoder::Length(unsent)) = (from.decoder, to.encoder) else {
                break;
            };
            // Watching for the client's disconnect may have read ahead while the pipe was full.
            if !from.input.is_empty() {
                continue;
            }
            *pump = Pump::WaitingForSource;
            ready!(reader.poll_read_ready(cx)).map_err(PumpError::Read)?;
            let Some(mut pipe) = pipes.take() else { break };
            let max = usize::try_from(unread.min(unsent)).unwrap_or(usize::MAX);
            match reader.try_io(Interest::READABLE, || pipe.fill(reader, max)) {
                Ok(len @ 1..) => {
                    let left = unread - len as u64;
                    from.decoder = if left == 0 { Decoder::Done } else { Decoder::Length(left) };
                    from.was_spliced = true;
                    (to.encoder, to.has_written) = (Encoder::Length(unsent - len as u64), true);
                    (self.pipe, self.has_moved) = (Some(pipe), true);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => pipes.put(pipe),
                Err(error) => return Poll::Ready(Err(PumpError::Read(error))),
                Ok(0) => break,
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Writes what the pipe holds, so that the rest of the body can be copied.
    pub(crate) fn poll_finish(
        &mut self,
        cx: &mut Context<'_>,
        sink: &mut dyn Sink,
        pipes: &Pipes,
    ) -> Poll<io::Result<()>> {
        match sink.as_http1() {
            Some(Connection { stream: Stream::Tcp(socket), .. }) => self.poll_drain(cx, socket, pipes),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>, to: &TcpStream, pipes: &Pipes) -> Poll<io::Result<()>> {
        while let Some(pipe) = &mut self.pipe {
            self.sent += ready!(pipe.poll_drain(cx, to))? as u64;
            self.has_moved = true;
            if let Some(pipe) = self.pipe.take_if(|pipe| pipe.is_empty()) {
                pipes.put(pipe);
            }
        }
        Poll::Ready(Ok(()))
    }
}
