//! One attempt's I/O: getting a backend connection, sending the request, and reading the response head.

use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use seawall_policy::Mono;

use super::Downstream;
use super::upload::Upload;
use crate::auth;
use crate::body::{Frame, Pump, PumpError};
use crate::buffer::CAPACITY;
use crate::handler::{Failure, FailureKind, Limits, Target};
use crate::message::{BodyLength, Request, Response};
use crate::splice::{self, Splice};
use crate::timer::NEVER;
use crate::upstream::abort::AbortWatch;
use crate::upstream::{CallContext, Connecting, Sharing, Upstream};
use crate::worker::Worker;

/// How often an attempt moves to another connection. A new HTTP/1.1 connection is never stale, but a busy
/// HTTP/2 backend that limits the requests per connection can refuse the same request several times.
const RECONNECTS_MAX: u8 = 8;
/// How long the start of a response is held back while the backend is sending, and in any case if the whole does
/// not fit in the buffer.
const HOLD_MAX: Duration = Duration::from_millis(200);

enum Link {
    /// Waiting for a backend slot, at most until this time.
    Queued(Mono),
    Connecting(Connecting),
    /// Connected, with nothing sent.
    Ready,
    Sent,
}

/// What an attempt has produced.
pub(super) enum Event {
    /// A queued attempt has its slot.
    Dequeued,
    QueueTimeout,
    Interim(Response),
    Final(Response),
    /// The response that [`Call::hold`] held back may go to the client.
    Held(Response),
    Failed(Failure),
    /// The request body is at fault, not the backend.
    BadBody(io::Error),
    /// The client gave up on its write before this attempt sent it.
    ClientReset,
}

pub(super) struct Call<A> {
    pub(super) attempt: A,
    link: Link,
    sharing: Sharing,
    pub(super) upstream: Option<Box<dyn Upstream>>,
    pub(super) pump: Pump,
    splice: Option<Box<Splice>>,
    /// The backend has stopped reading. Its response may still come.
    pub(super) write_error: Option<io::Error>,
    /// A response that waits for the start of its body, and since when.
    held: Option<(Response, Mono)>,
    /// The start of the attempt, or the last progress of the request body.
    active_at: Mono,
    reconnects: u8,
    pub(super) abort: AbortWatch,
}

impl<A: AsRef<Target>> Call<A> {
    /// `can_resend` says whether the request may be sent again after it has reached the backend.
    pub(super) fn start(
        attempt: A,
        worker: &Worker,
        request: &Request,
        downstream: &mut dyn Downstream,
        can_resend: bool,
        now: Mono,
    ) -> Call<A> {
        let target = attempt.as_ref();
        let mut upstream = None;
        if !request.pinned.is_empty() {
            let pinned = downstream.pinned().and_then(|pinned| pinned.take(&target.endpoint));
            upstream = pinned.and_then(|connection| connection.resume(can_resend, now));
        }
        let is_private = upstream.is_some() || auth::has_login(&request.fields);
        if !is_private && target.delay.is_zero() {
            upstream = worker.pool.checkout(&target.endpoint, can_resend, now);
        }

        let sharing = if is_private { Sharing::Private } else { Sharing::Shared };
        let link = match upstream {
            Some(_) => Link::Ready,
            None => Link::Connecting(worker.pool.connect(target, target.delay, sharing)),
        };
        let active_at = now + target.delay;
        let abort = AbortWatch::new(target.endpoint.abort.as_ref(), now);
        Call::new(attempt, link, sharing, upstream, active_at, abort)
    }

    /// An attempt that does no I/O. [`Call::start`] replaces it once it has a slot.
    #[cold]
    pub(super) fn queued(attempt: A, until: Mono) -> Call<A> {
        Call::new(attempt, Link::Queued(until), Sharing::Shared, None, until, AbortWatch::new(None, until))
    }

    #[inline]
    fn new(
        attempt: A,
        link: Link,
        sharing: Sharing,
        upstream: Option<Box<dyn Upstream>>,
        active_at: Mono,
        abort: AbortWatch,
    ) -> Call<A> {
        Call {
            attempt,
            link,
            sharing,
            upstream,
            pump: Pump::default(),
            splice: None,
            write_error: None,
            held: None,
            active_at,
            reconnects: 0,
            abort,
        }
    }

    pub(super) fn queued_until(&self) -> Option<Mono> {
        match self.link {
            Link::Queued(until) => Some(until),
            _ => None,
        }
    }

    /// Whether the attempt is waiting for the client, not for the backend.
    pub(super) fn waits_for_client(&self) -> bool {
        self.pump == Pump::WaitingForSource && self.write_error.is_none()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.upstream.is_some()
    }

    /// See [`AbortWatch::poll`].
    pub(super) fn is_aborted(&mut self, cx: &mut Context<'_>, now: Mono) -> bool {
        self.abort.poll(cx, self.attempt.as_ref().endpoint.abort.as_ref(), now)
    }

    /// When the try timeout passes.
    pub(super) fn timeout_at(&self) -> Mono {
        let timeout = self.attempt.as_ref().try_timeout.filter(|_| !self.waits_for_client());
        timeout.map_or(NEVER, |timeout| self.active_at + timeout)
    }

    pub(super) fn take_held(&mut self) -> Option<Response> {
        self.held.take().map(|(response, _)| response)
    }

    /// When a held response is released in any case.
    pub(super) fn release_at(&self) -> Mono {
        match &self.held {
            Some((Response { body: BodyLength::Known(length), .. }, since)) if *length > CAPACITY as u64 => {
                *since + HOLD_MAX
            }
            _ => NEVER,
        }
    }

    /// Holds `response` back until its body, or a buffer's worth, has arrived.
    pub(super) fn hold(&mut self, response: Response, now: Mono) {
        self.held = Some((response, now));
    }

    /// Advances the attempt.
    #[expect(
        clippy::too_many_arguments,
        reason = "disjoint borrows of the exchange, which also runs other calls"
    )]
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        worker: &Worker,
        request: &Request,
        limits: &Limits,
        upload: &mut Upload,
        downstream: &mut dyn Downstream,
        now: Mono,
    ) -> Poll<Event> {
        if let Link::Connecting(connecting) = &mut self.link {
            match ready!(connecting.as_mut().poll(cx)) {
                Ok(upstream) => (self.upstream, self.link) = (Some(upstream), Link::Ready),
                Err(failure) => return Poll::Ready(Event::Failed(failure)),
            }
        }
        if matches!(self.link, Link::Ready) {
            // Linux still delivers what arrived before a reset. A proxy that was frozen would forward a write that
            // its client has since sent elsewhere, after the client's later ones.
            if !request.method.is_safe() && downstream.is_reset(cx) {
                return Poll::Ready(Event::ClientReset);
            }

            self.link = Link::Sent;
            let Target { number, traceparent, .. } = *self.attempt.as_ref();
            let context = CallContext { number, traceparent, deadline: limits.deadline, now };
            self.write_error = self.send_start(cx, request, &context, upload).err();
        }
        if let Err(error) = self.poll_upload(cx, worker, upload, downstream, now) {
            return Poll::Ready(Event::BadBody(error));
        }
        let release_at = self.release_at();
        let Some(upstream) = &mut self.upstream else { return Poll::Pending };
        let error = match self.held.take() {
            Some((response, since)) => match upstream.poll_buffered(cx, now >= since + HOLD_MAX) {
                Poll::Pending if now < release_at => {
                    self.held = Some((response, since));
                    return Poll::Pending;
                }
                Poll::Ready(Err(error)) => error,
                _ => return Poll::Ready(Event::Held(response)),
            },
            None => match upstream.poll_head(cx, request) {
                Poll::Ready(Ok(head)) if is_interim(&head) => return Poll::Ready(Event::Interim(head)),
                Poll::Ready(Ok(head)) => return Poll::Ready(Event::Final(head)),
                Poll::Ready(Err(error)) => error,
                Poll::Pending => return Poll::Pending,
            },
        };
        let reached = upstream.was_reached(&error);
        // The backend closed an idle connection just as it was reused, which is not a failure.
        let is_stale = upstream.may_be_stale(&error) && self.reconnects < RECONNECTS_MAX;
        if is_stale && upload.is_replayable() && (limits.idempotent || !reached) {
            self.link =
                Link::Connecting(worker.pool.connect(self.attempt.as_ref(), Duration::ZERO, self.sharing));
            (self.upstream, self.pump, self.write_error) = (None, Pump::default(), None);
            self.reconnects += 1;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(Event::Failed(Failure::new(FailureKind::Broken, reached, error)))
    }

    /// Sends the head, and as much of the body as earlier attempts have consumed.
    fn send_start(
        &mut self,
        cx: &mut Context<'_>,
        request: &Request,
        context: &CallContext,
        upload: &mut Upload,
    ) -> io::Result<()> {
        let Some(upstream) = &mut self.upstream else { return Ok(()) };
        upload.is_complete |= request.body == BodyLength::None;
        upstream.send_head(request, context)?;
        self.splice = Splice::for_body(request.body);
        if upload.is_complete {
            self.pump = Pump::Flushing;
        }
        if request.body == BodyLength::None || (upload.data.is_empty() && !upload.is_complete) {
            return Ok(());
        }
        let frame =
            Frame { data: &upload.data, is_last: upload.is_complete, trailers: upload.trailers.clone() };
        upstream.sink().send(cx, frame)
    }

    /// Copies what is available of the request body.
    ///
    /// # Errors
    /// The client's body is malformed or incomplete.
    pub(super) fn poll_upload(
        &mut self,
        cx: &mut Context<'_>,
        worker: &Worker,
        upload: &mut Upload,
        downstream: &mut dyn Downstream,
        now: Mono,
    ) -> io::Result<()> {
        let Some(upstream) = &mut self.upstream else { return Ok(()) };
        if self.pump == Pump::Done || self.write_error.is_some() {
            return Ok(());
        }
        let mut on_frame = |frame: Option<&Frame<'_>>| {
            self.active_at = now;
            match frame {
                Some(frame) => return upload.record(frame),
                None => upload.discard(),
            }
            Ok(())
        };
        let (source, sink, splice) = (downstream.source(), upstream.sink(), self.splice.as_deref_mut());
        match splice::pump(cx, &mut self.pump, splice, source, sink, &worker.pipes, &mut on_frame) {
            Poll::Ready(Err(PumpError::Read(error))) => return Err(error),
            Poll::Ready(Err(PumpError::Write(error))) => self.write_error = Some(error),
            Poll::Ready(Ok(())) | Poll::Pending => {}
        }
        Ok(())
    }

    pub(super) fn active_at(&self) -> Mono {
        self.active_at
    }

    /// Call it before giving up on an attempt that has no response. After an orderly close the kernel keeps sending for
    /// minutes, so a write would reach a silent backend when it returns, and undo what the client has written since.
    #[cold]
    pub(super) fn withdraw(&self, request: &Request) {
        if let Some(upstream) = &self.upstream
            && self.held.is_none()
            && !request.method.is_safe()
        {
            upstream.reset_on_close();
        }
    }

    /// Returns the backend connection to the pool or pins it, if the exchange left it clean.
    pub(super) fn release(&mut self, worker: &Worker, downstream: &mut dyn Downstream, now: Mono) {
        let Some(upstream) = self.upstream.take().filter(|_| self.pump == Pump::Done) else { return };
        if self.sharing == Sharing::Shared {
            upstream.recycle(&worker.pool, now);
        } else if let Some(pinned) = downstream.pinned()
            && let Some(connection) = upstream.keep(now)
        {
            pinned.put(&self.attempt.as_ref().endpoint, connection);
        }
    }
}

fn is_interim(response: &Response) -> bool {
    response.status.is_informational() && response.status != http::StatusCode::SWITCHING_PROTOCOLS
}
