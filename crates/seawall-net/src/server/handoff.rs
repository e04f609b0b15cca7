//! Lends a connection to hyper, and takes it back between two requests.
//!
//! Only hyper knows where a request's body ends, and a second opinion could differ. So the connection returns only
//! after a request that has no body. With `half_close`, hyper's next read is then for another head, and comes after it
//! has buffered the whole response. That read stays pending, and the flush that follows ends hyper's work with an
//! error. Whatever hyper has read of the next head is still in its buffer.
//!
//! Without `half_close`, hyper also reads during a request, to notice a disconnect. Those reads pass until it drops the
//! response's body, which it does once it has buffered all of it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http_body_util::BodyExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::transport::Stream;

/// A connection, and the input that was read from it but not processed.
pub(super) struct Socket {
    pub(super) stream: Stream,
    pub(super) unread: Bytes,
}

/// Says when the connection returns. Requests are numbered from 1, because hyper may begin a pipelined request before it
/// drops the previous response's body.
#[derive(Default)]
pub(super) struct ReturnPoint {
    current: AtomicU64,
    last: AtomicU64,
}

impl ReturnPoint {
    /// Returns the request's number, and cancels a return after an earlier request.
    pub(super) fn begin_request(&self) -> u64 {
        self.current.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Takes the connection back at hyper's next read, unless a later request has begun.
    pub(super) fn set(&self, request: u64) {
        self.last.store(request, Ordering::Release);
    }

    /// Like [`ReturnPoint::set`], once `body` is dropped.
    pub(super) fn set_after(self: Arc<Self>, request: u64, body: Body) -> Body {
        let guard = SetOnDrop { point: self, request };
        // Unlike `map_frame`, this keeps the body's length.
        Body::new(body.map_err(move |error| {
            let _held = &guard;
            error
        }))
    }

    fn is_reached(&self) -> bool {
        let last = self.last.load(Ordering::Acquire);
        last > 0 && last == self.current.load(Ordering::Acquire)
    }
}

struct SetOnDrop {
    point: Arc<ReturnPoint>,
    request: u64,
}

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.point.set(self.request);
    }
}

pub(super) struct HandoffStream {
    socket: Socket,
    return_point: Arc<ReturnPoint>,
    state: State,
}

#[derive(PartialEq, Eq)]
enum State {
    Lent,
    Flushing,
    Returned,
}

impl HandoffStream {
    pub(super) fn new(socket: Socket, return_point: Arc<ReturnPoint>) -> HandoffStream {
        HandoffStream { socket, return_point, state: State::Lent }
    }

    pub(super) fn is_returned(&self) -> bool {
        self.state == State::Returned
    }

    /// `buffered` is hyper's unprocessed input. It is copied, because even an empty slice would keep hyper's whole
    /// read buffer alive.
    pub(super) fn into_socket(self, buffered: &[u8]) -> Socket {
        Socket { unread: [buffered, &self.socket.unread].concat().into(), ..self.socket }
    }
}

impl AsyncRead for HandoffStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.return_point.is_reached() {
            if self.state == State::Lent {
                self.state = State::Flushing;
                cx.waker().wake_by_ref();
            }
            return Poll::Pending;
        }
        let Socket { stream, unread } = &mut self.socket;
        if unread.is_empty() {
            ready!(Pin::new(&mut *stream).poll_read(cx, buf))?;
        } else {
            buf.put_slice(&unread.split_to(unread.len().min(buf.remaining())));
        }

        // Linux still delivers what arrived before a reset. A process that was frozen would apply a write that the
        // balancer has since sent elsewhere, after the client's later ones.
        if stream.is_reset() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HandoffStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.stream.is_write_vectored()
    }

    /// hyper calls this only once its own buffer is empty.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.socket.stream).poll_flush(cx))?;
        if self.state == State::Lent {
            return Poll::Ready(Ok(()));
        }
        self.state = State::Returned;
        Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket.stream).poll_shutdown(cx)
    }
}
