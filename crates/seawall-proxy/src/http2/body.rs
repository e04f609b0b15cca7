//! HTTP/2 streams as body sources and sinks. Flow control is the backpressure.

use std::io;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use h2::{RecvStream, SendStream};

use super::convert;
use crate::body::{Frame, Sink, Source};
use crate::buffer::CAPACITY;
use crate::fields::{self, Managed};

/// Bytes that are queued without waiting for the peer's window, which spares small bodies a wake-up.
const QUEUED_MAX: usize = 16 * 1024;

pub(crate) fn into_io(error: h2::Error) -> io::Error {
    io::Error::other(error)
}

#[derive(Default)]
pub(crate) struct Reader {
    stream: Option<RecvStream>,
    /// The data of the last frame.
    current: Bytes,
    /// Data read ahead by [`Reader::poll_buffered`].
    ahead: BytesMut,
    is_response: bool,
}

impl Reader {
    pub(crate) fn for_response(stream: RecvStream) -> Reader {
        Reader { stream: Some(stream), is_response: true, ..Reader::default() }
    }

    pub(crate) fn for_request(stream: RecvStream) -> Reader {
        Reader { stream: Some(stream), ..Reader::default() }
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        let Some(stream) = &mut self.stream else { return Poll::Ready(Ok(None)) };
        let data = ready!(stream.poll_data(cx)).transpose().map_err(into_io)?;
        if let Some(data) = &data {
            stream.flow_control().release_capacity(data.len()).map_err(into_io)?;
        }
        Poll::Ready(Ok(data))
    }

    /// Drops data until the stream has ended.
    pub(crate) fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.stream.as_ref().is_some_and(|stream| !stream.is_end_stream())
            && matches!(ready!(self.poll_data(cx)), Ok(Some(_)))
        {}
        Poll::Ready(())
    }

    /// Reads ahead until the body has arrived or fills a buffer, or with `any` until more of it has arrived.
    pub(crate) fn poll_buffered(&mut self, cx: &mut Context<'_>, any: bool) -> Poll<io::Result<()>> {
        while self.ahead.len() < CAPACITY
            && let Some(data) = ready!(self.poll_data(cx))?
        {
            self.ahead.extend_from_slice(&data);
            if any {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Source for Reader {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Frame<'_>>> {
        let data = match self.ahead.is_empty() {
            true => ready!(self.poll_data(cx))?,
            false => Some(std::mem::take(&mut self.ahead).freeze()),
        };
        let Some(stream) = &mut self.stream else { return Poll::Ready(Ok(Frame::last(&[], None))) };
        Poll::Ready(Ok(match data {
            Some(data) => {
                self.current = data;
                Frame { data: &self.current, is_last: stream.is_end_stream(), trailers: None }
            }
            None => {
                let trailers = ready!(stream.poll_trailers(cx)).map_err(into_io)?;
                // A response's trailers are gRPC's metadata, which may have any name.
                let is_allowed = |name: &[u8]| {
                    if self.is_response {
                        Managed::of(name).is_none()
                    } else {
                        fields::is_allowed_trailer(name)
                    }
                };
                let trailers = trailers.map(|map| Box::new(convert::to_fields(&map, is_allowed)));
                Frame::last(&[], trailers)
            }
        }))
    }

    fn release(&mut self) {
        self.current = Bytes::new();
    }
}

#[derive(Default)]
pub(crate) struct Writer {
    /// `None` until the head is sent.
    pub(crate) stream: Option<SendStream<Bytes>>,
    /// Bytes queued since the stream last had spare window.
    queued: usize,
    pub(crate) has_ended: bool,
}

impl Writer {
    pub(crate) fn new(stream: SendStream<Bytes>) -> Writer {
        Writer { stream: Some(stream), queued: 0, has_ended: false }
    }
}

impl Sink for Writer {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(stream) = self.stream.as_mut().filter(|_| self.queued > QUEUED_MAX) else {
            return Poll::Ready(Ok(()));
        };
        // One byte of capacity means that the window covers everything queued.
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            ready!(stream.poll_capacity(cx)).ok_or(io::ErrorKind::BrokenPipe)?.map_err(into_io)?;
        }
        stream.reserve_capacity(0);
        self.queued = 0;
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, _: &mut Context<'_>, frame: Frame<'_>) -> io::Result<()> {
        let stream = self.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        let ends_with_data = frame.is_last && frame.trailers.is_none();
        if ends_with_data || !frame.data.is_empty() {
            // Each queued frame costs memory beyond its data, so tiny ones must not queue by the thousand.
            self.queued += frame.data.len().max(256);
            stream.send_data(Bytes::copy_from_slice(frame.data), ends_with_data).map_err(into_io)?;
        }
        if let Some(trailers) = frame.trailers {
            stream.send_trailers(convert::to_map(&trailers)?).map_err(into_io)?;
        }
        self.has_ended = frame.is_last;
        Ok(())
    }

    /// The connection's own task writes.
    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
