//! Bodies of a forwarded request, which report their progress and their end.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use bytes::Bytes;
use http::StatusCode;
use http_body::SizeHint;
use seawall_policy::Clock;
use tokio::time::{Sleep, sleep};

use crate::admission::AdmissionPermit;
use crate::exchange::{Exchange, Finish};
use crate::server::body::PollFrame;

/// The state of a request body that is streamed to a backend.
#[derive(Debug, Default)]
pub(super) struct Progress(AtomicU8);

impl Progress {
    const ENDED: u8 = 1;
    const WAITS_FOR_CLIENT: u8 = 2;
    const BROKEN: u8 = 3;

    pub(super) fn is_broken(&self) -> bool {
        self.0.load(Ordering::Acquire) == Progress::BROKEN
    }

    pub(super) fn waits_for_client(&self) -> bool {
        self.0.load(Ordering::Acquire) == Progress::WAITS_FOR_CLIENT
    }
}

pub(super) struct ProgressBody {
    body: Body,
    progress: Arc<Progress>,
}

impl ProgressBody {
    pub(super) fn body(body: Body, progress: Arc<Progress>) -> Body {
        Body::new(ProgressBody { body, progress })
    }
}

impl http_body::Body for ProgressBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame<axum::Error> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        let state = match &polled {
            Poll::Pending => Progress::WAITS_FOR_CLIENT,
            Poll::Ready(None) => Progress::ENDED,
            Poll::Ready(Some(Err(_))) => Progress::BROKEN,
            Poll::Ready(Some(Ok(_))) if self.body.is_end_stream() => Progress::ENDED,
            Poll::Ready(Some(Ok(_))) => 0,
        };
        self.progress.0.store(state, Ordering::Release);
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The state and permit of a request being forwarded. Calls [`Exchange::on_end`] exactly once.
pub(super) struct ForwardGuard<E: Exchange> {
    exchange: Arc<E>,
    clock: Arc<dyn Clock>,
    held: Option<E::Held>,
    _permit: AdmissionPermit,
}

impl<E: Exchange> ForwardGuard<E> {
    pub(super) fn new(
        exchange: Arc<E>,
        clock: Arc<dyn Clock>,
        held: E::Held,
        permit: AdmissionPermit,
    ) -> Self {
        ForwardGuard { exchange, clock, held: Some(held), _permit: permit }
    }

    /// The exchange's state; `None` after [`ForwardGuard::end`].
    pub(super) fn get(&mut self) -> Option<&mut E::Held> {
        self.held.as_mut()
    }

    pub(super) fn end(&mut self, finish: Finish) {
        if let Some(held) = self.held.take() {
            self.exchange.on_end(held, finish, self.clock.now());
        }
    }
}

impl<E: Exchange> Drop for ForwardGuard<E> {
    fn drop(&mut self) {
        self.end(Finish::Abandoned);
    }
}

/// A response body is aborted if the backend sends nothing for this long.
const STALL_MAX: Duration = Duration::from_secs(30);

/// A backend's response body, streamed to the client.
pub(super) struct ProxyBody<B, E: Exchange> {
    body: B,
    status: StatusCode,
    held: ForwardGuard<E>,
    /// Started whenever the body is pending, and cleared by each frame.
    stall: Option<Pin<Box<Sleep>>>,
}

impl<B, E: Exchange> ProxyBody<B, E>
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BoxError>,
{
    pub(super) fn body(body: B, status: StatusCode, held: ForwardGuard<E>) -> Body {
        let mut proxied = ProxyBody { body, status, held, stall: None };
        if proxied.body.is_end_stream() {
            proxied.held.end(Finish::Done(status));
        }
        Body::new(proxied)
    }

    fn poll_stall(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_MAX))).as_mut().poll(cx)
    }
}

impl<B, E: Exchange> http_body::Body for ProxyBody<B, E>
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BoxError>,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame<BoxError> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            std::task::ready!(self.poll_stall(cx));
            self.held.end(Finish::Broken);
            return Poll::Ready(Some(Err("the backend stalled in the middle of its response".into())));
        };
        self.stall = None;
        match &frame {
            Some(Err(_)) => self.held.end(Finish::Broken),
            Some(Ok(_)) if !self.body.is_end_stream() => {}
            Some(Ok(_)) | None => {
                let status = self.status;
                self.held.end(Finish::Done(status));
            }
        }
        Poll::Ready(frame.map(|f| f.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B: Unpin, E: Exchange> Unpin for ProxyBody<B, E> {}
