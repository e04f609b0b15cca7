//! Sends the chosen response to the client while the rest of the request body goes the other way.

use std::future::poll_fn;
use std::task::{Context, Poll};

use http::StatusCode;
use seawall_policy::{Mono, deadline};

use super::call::Call;
use super::{Exchange, grpc_error};
use crate::auth;
use crate::body::{Frame, Pump, PumpError};
use crate::encoding::{self, Encoding};
use crate::handler::{End, Session};
use crate::message::{BodyLength, Response};
use crate::splice::{self, Splice};
use crate::timer::NEVER;

/// The progress of one response body.
pub(super) struct Relay {
    pub(super) download: Pump,
    pub(super) splice: Option<Box<Splice>>,
    pub(super) encoding: Option<Box<Encoding>>,
    pub(super) started: Mono,
    /// Bytes that `download` has moved.
    pub(super) copied: u64,
    /// Whether the request body must be sent to its end even after the response has ended.
    finishes_upload: bool,
    is_stream: bool,
}

impl Relay {
    /// Bytes given to the client, before any encoding.
    pub(super) fn moved(&self) -> u64 {
        self.copied + self.splice.as_ref().map_or(0, |splice| splice.sent)
    }

    /// Bytes given to the client, after any encoding.
    pub(super) fn sent(&self) -> u64 {
        self.encoding.as_ref().map_or_else(|| self.moved(), |encoding| encoding.sent)
    }
}

/// Why a response is no longer relayed directly.
enum Stop {
    Ended(End),
    SlowClient,
}

#[cold]
pub(super) fn end_after(error: &PumpError) -> End {
    match error {
        PumpError::Read(error) => {
            tracing::debug!(%error, "response body failed");
            End::Broken
        }
        PumpError::Write(_) => End::Abandoned,
    }
}

impl<S: Session> Exchange<'_, S> {
    pub(super) async fn relay(&mut self, call: &mut Call<S::Attempt>, mut response: Response) -> End {
        let now = self.now;
        self.upload.discard();
        self.worker.add_default_fields(&mut response.fields, now);
        self.session.on_relay(&call.attempt, &mut response, now);
        let mut encoding = None;
        if let Some(encoder) = self.session.encoder(&mut response)
            && response.body != BodyLength::None
        {
            response.body = BodyLength::Unknown;
            encoding = Some(Encoding::boxed(encoder));
        }

        // An HTTP/1.1 backend may accept a request before it has read the body. After an error status, or
        // over HTTP/2, the end of the response ends the request, unless a login needs both connections to stay open.
        let is_login = auth::continues_login(&response) && !self.request.expects_continue;
        let finishes_upload = (response.status.is_success() || is_login)
            && call.upstream.as_ref().is_some_and(|up| up.reads_after_response());
        if self.downstream.send_head(&response, finishes_upload).is_err() {
            return End::Abandoned;
        }
        if response.status == StatusCode::SWITCHING_PROTOCOLS {
            drop(response);
            return Box::pin(self.tunnel(call)).await;
        }

        let download = if response.body == BodyLength::None { Pump::Flushing } else { Pump::default() };
        let splice = Splice::for_body(response.body).filter(|_| !self.limits.reads_response);
        drop(response);
        let mut relay =
            Relay { download, splice, encoding, started: now, copied: 0, finishes_upload, is_stream: false };
        let stop = poll_fn(|cx| match self.poll_relay(cx, call, &mut relay) {
            Poll::Ready(end) => Poll::Ready(Stop::Ended(end)),
            Poll::Pending if self.should_buffer(cx, call, &relay) => Poll::Ready(Stop::SlowClient),
            Poll::Pending => Poll::Pending,
        })
        .await;
        let end = match stop {
            Stop::Ended(end) => end,
            Stop::SlowClient => Box::pin(self.relay_buffered(call, &mut relay)).await,
        };
        self.session.on_sent(relay.sent());
        end
    }

    fn poll_relay(
        &mut self,
        cx: &mut Context<'_>,
        call: &mut Call<S::Attempt>,
        relay: &mut Relay,
    ) -> Poll<End> {
        if relay.is_stream {
            self.now = self.worker.clock.coarse().max(self.now);
        }
        let now = self.now;
        let Some(upstream) = &mut call.upstream else { return Poll::Ready(End::Broken) };
        let mut on_frame = |frame: Option<&Frame<'_>>| {
            let data: &[u8] = frame.map_or(&[], |frame| frame.data);
            self.session.on_data(data);
            relay.copied += data.len() as u64;
            self.active_at = now;
            Ok(())
        };
        let source = upstream.source();
        let splice = relay.splice.as_deref_mut();
        let pipes = &self.worker.pipes;
        let polled = encoding::with_sink(relay.encoding.as_deref_mut(), self.downstream.sink(), |sink| {
            splice::pump(cx, &mut relay.download, splice, source, sink, pipes, &mut on_frame)
        });
        if let Poll::Ready(Err(error)) = polled {
            return Poll::Ready(end_after(&error));
        }

        let is_sent = relay.download == Pump::Done;
        let unless_sent = |end| Poll::Ready(if is_sent { End::Complete } else { end });
        if call.poll_upload(cx, self.worker, &mut self.upload, self.downstream, now).is_err() {
            return unless_sent(End::Abandoned);
        }
        let is_uploading = call.pump != Pump::Done && call.write_error.is_none();
        if is_sent && !(is_uploading && relay.finishes_upload) {
            return Poll::Ready(End::Complete);
        }
        // Once the response is sent, a client that closes may still have a complete body in the buffer.
        let watches_client = !is_sent && !call.waits_for_client();
        if watches_client && self.downstream.poll_closed(cx).is_ready() {
            return Poll::Ready(End::Abandoned);
        }
        if !std::mem::replace(&mut relay.is_stream, true) {
            self.session.on_stream(Some(&mut call.attempt), now);
        }
        if call.is_aborted(cx, NEVER) {
            return unless_sent(End::Broken);
        }
        if self.session.poll_shutdown(cx, &mut call.attempt).is_ready() {
            return unless_sent(End::TimedOut);
        }

        self.active_at = self.active_at.max(call.active_at());
        let is_grpc = self.request.is_grpc();
        let deadline =
            self.limits.deadline.filter(|_| is_grpc && self.request.fields.contains(deadline::GRPC_HEADER));
        if !self.timer.expired(cx, self.idle_at().min(deadline.unwrap_or(NEVER)), now) {
            return Poll::Pending;
        }
        if is_grpc && !is_sent {
            let trailers = Box::new(grpc_error(StatusCode::GATEWAY_TIMEOUT));
            drop(self.downstream.sink().send(cx, Frame::last(&[], Some(trailers))));
        }
        unless_sent(End::TimedOut)
    }
}
