//! Body wrappers that hold permits and enforce timeouts.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use tokio::time::{Sleep, sleep};

use crate::admission::Admitted;

pub(super) type PollFrame<E> = Poll<Option<Result<Frame<Bytes>, E>>>;

/// A body that holds a value until it is fully consumed or the client disconnects.
struct GuardedBody<B, T> {
    body: B,
    _guard: T,
}

impl<B: http_body::Body<Data = Bytes> + Unpin, T: Unpin> http_body::Body for GuardedBody<B, T> {
    type Data = Bytes;
    type Error = B::Error;
    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame<B::Error> {
        Pin::new(&mut self.body).poll_frame(cx)
    }
    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Wraps a router's response body to hold the admission permit until its last frame is taken for sending.
pub(super) fn with_permit(body: Body, admitted: Admitted) -> Body {
    Body::new(GuardedBody { body, _guard: admitted })
}

/// Wraps a request body that must arrive completely within `timeout`.
pub(super) fn with_timeout(body: Body, timeout: Duration) -> Body {
    if body.is_end_stream() {
        return Body::empty();
    }
    Body::new(TimeoutBody { body, timer: Box::pin(sleep(timeout)) })
}

struct TimeoutBody {
    body: Body,
    timer: Pin<Box<Sleep>>,
}

impl http_body::Body for TimeoutBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame<BoxError> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            return Poll::Ready(frame.map(|f| f.map_err(Into::into)));
        }
        std::task::ready!(self.timer.as_mut().poll(cx));
        Poll::Ready(Some(Err("the request body did not arrive in time".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
