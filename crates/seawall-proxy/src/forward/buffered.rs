//! Reads the rest of a response ahead of a slow client, so that the backend is free for other requests.
//!
//! The client gets every byte as soon as it can take it, so buffering never delays a stream.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::task::coop;

use super::Exchange;
use super::call::Call;
use super::relay::{Relay, end_after};
use crate::body::{Frame, Pump, PumpError};
use crate::encoding;
use crate::handler::{End, Session};
use crate::spool::Spool;
use crate::timer::NEVER;

/// A client is slow once it is this far behind a pace of 100 MB/s. Every client blocks now and then, and a faster
/// one would gain nothing from a detour over the disk.
const LAG_MAX: Duration = Duration::from_millis(100);
const NANOS_PER_BYTE: u64 = 10;

impl<S: Session> Exchange<'_, S> {
    /// Whether to start buffering a response that is blocked. If it is only too early, arms the timer.
    pub(super) fn should_buffer(
        &mut self,
        cx: &mut Context<'_>,
        call: &Call<S::Attempt>,
        relay: &Relay,
    ) -> bool {
        // A task that must yield finds every socket blocked.
        let waits_for_client =
            matches!(relay.download, Pump::WaitingForSink | Pump::Flushing) && coop::has_budget_remaining();
        // gRPC applications rely on flow control from end to end.
        if !waits_for_client
            || call.pump != Pump::Done
            || self.session.buffer_max() == 0
            || self.request.is_grpc()
        {
            return false;
        }
        let due = relay.started + LAG_MAX + Duration::from_nanos(relay.sent().saturating_mul(NANOS_PER_BYTE));
        self.timer.expired(cx, due, self.now) && Spool::is_available(self.worker)
    }

    /// Continues `relay`, whose request has been sent completely.
    pub(super) async fn relay_buffered(&mut self, call: &mut Call<S::Attempt>, relay: &mut Relay) -> End {
        let mut spool = Spool::new(self.worker, self.session.buffer_max());
        if relay.download == Pump::Flushing {
            self.release_backend(call);
        }
        poll_fn(|cx| self.poll_buffered(cx, call, relay, &mut spool)).await
    }

    fn poll_buffered(
        &mut self,
        cx: &mut Context<'_>,
        call: &mut Call<S::Attempt>,
        relay: &mut Relay,
        spool: &mut Spool<'_>,
    ) -> Poll<End> {
        self.now = self.worker.clock.coarse().max(self.now);
        // Sending makes room for receiving, so both repeat until nothing is sent.
        loop {
            if let Poll::Ready(Err(error)) = self.poll_receive(cx, call, spool) {
                return Poll::Ready(end_after(&PumpError::Read(error)));
            }
            let before = relay.moved();
            match self.poll_send(cx, relay, spool) {
                Poll::Ready(Ok(())) => return Poll::Ready(End::Complete),
                Poll::Ready(Err(error)) => return Poll::Ready(end_after(&error)),
                Poll::Pending if relay.moved() == before => break,
                Poll::Pending => self.active_at = self.now,
            }
        }

        if self.downstream.poll_closed(cx).is_ready() {
            return Poll::Ready(End::Abandoned);
        }
        if call.is_connected() && call.is_aborted(cx, NEVER) {
            return Poll::Ready(End::Broken);
        }
        let is_shut_down =
            call.is_connected() && self.session.poll_shutdown(cx, &mut call.attempt).is_ready();
        let idle_at = self.idle_at();
        if is_shut_down || self.timer.expired(cx, idle_at, self.now) {
            return Poll::Ready(End::TimedOut);
        }
        Poll::Pending
    }

    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        call: &mut Call<S::Attempt>,
        spool: &mut Spool<'_>,
    ) -> Poll<io::Result<()>> {
        while let Some(upstream) = &mut call.upstream {
            ready!(spool.poll_room(cx));
            let source = upstream.source();
            let frame = ready!(source.poll_frame(cx))?;
            let is_last = frame.is_last;
            self.session.on_data(frame.data);
            spool.push(frame);
            source.release();
            if is_last {
                self.release_backend(call);
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        relay: &mut Relay,
        spool: &mut Spool<'_>,
    ) -> Poll<Result<(), PumpError>> {
        let sink = self.downstream.sink();
        if let Some(splice) = &mut relay.splice {
            ready!(splice.poll_finish(cx, sink, &self.worker.pipes)).map_err(PumpError::Write)?;
        }

        let mut on_frame = |frame: &Frame<'_>| -> io::Result<()> {
            relay.copied += frame.data.len() as u64;
            Ok(())
        };
        encoding::with_sink(relay.encoding.as_deref_mut(), sink, |sink| {
            relay.download.poll(cx, spool, sink, &mut on_frame)
        })
    }

    fn release_backend(&mut self, call: &mut Call<S::Attempt>) {
        call.release(self.worker, self.downstream, self.now);
        self.session.on_received(&mut call.attempt, self.now);
    }
}
