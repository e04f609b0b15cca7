//! After a 101: relays bytes between the client and the backend until both have closed.

use std::future::poll_fn;
use std::mem::take;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::Exchange;
use super::call::Call;
use crate::body::Pump;
use crate::duplex::Duplex;
use crate::handler::{End, Session};
use crate::l4::FlowEnd;
use crate::timer::NEVER;
use crate::upstream::abort::AbortWatch;

/// A tunnel on which the backend has sent something this recently survives an abort. A backend that is draining or
/// full accepts no health checks, but still serves the connections that it has.
const ALIVE_WINDOW: Duration = Duration::from_millis(2500);

impl<S: Session> Exchange<'_, S> {
    /// The new protocol starts after the request body, which the backend need not read before its 101.
    fn poll_request_sent(
        &mut self,
        cx: &mut Context<'_>,
        call: &mut Call<S::Attempt>,
    ) -> Poll<Result<(), End>> {
        self.now = self.worker.clock.coarse().max(self.now);
        if call.poll_upload(cx, self.worker, &mut self.upload, self.downstream, self.now).is_err() {
            return Poll::Ready(Err(End::Abandoned));
        }
        if call.pump == Pump::Done {
            return Poll::Ready(Ok(()));
        }
        if call.write_error.is_some() {
            return Poll::Ready(Err(End::Broken));
        }
        if matches!(self.downstream.sink().poll_flush(cx), Poll::Ready(Err(_))) {
            return Poll::Ready(Err(End::Abandoned));
        }

        self.active_at = self.active_at.max(call.active_at());
        let idle_at = self.idle_at();
        if self.timer.expired(cx, idle_at, self.now) {
            Poll::Ready(Err(End::TimedOut))
        } else {
            Poll::Pending
        }
    }

    pub(super) async fn tunnel(&mut self, call: &mut Call<S::Attempt>) -> End {
        self.session.on_stream(Some(&mut call.attempt), self.now);
        if let Err(end) = poll_fn(|cx| self.poll_request_sent(cx, call)).await {
            return end;
        }

        let Exchange { worker, downstream, timer, session, limits, now, .. } = self;
        let backend = call.upstream.as_mut().and_then(|upstream| upstream.source().as_http1());
        let (Some(client), Some(backend)) = (downstream.source().as_http1(), backend) else {
            return End::Broken;
        };
        // The 101 itself may still be queued, and either side may have sent data right after its head.
        let head_len = client.output.len() as u64;
        let mut sent = 0_u64;
        client.output.tail().extend_from_slice(take(&mut backend.input).data());
        let mut duplex = Duplex::new(take(&mut client.input), take(&mut client.output));
        let (mut active_at, mut received_at) = (*now, *now);
        // Thousands of clients may leave at once.
        let (mut turn, mut has_turn) = (pin!(worker.closes.wait()), false);
        let end = poll_fn(|cx| {
            let (client, backend) = (&mut client.stream, &mut backend.stream);
            let has_stopped = duplex.relay(cx, client, backend, &worker.pipes);
            has_turn = has_turn || has_stopped && turn.as_mut().poll(cx).is_ready();
            let ended = if has_turn { duplex.poll_end(cx, client, backend) } else { Poll::Pending };
            *now = worker.clock.coarse().max(*now);
            let written = duplex.take_written();
            sent += written[1] as u64;
            match written {
                [0, 0] => {}
                [_, 0] => active_at = *now,
                _ => (active_at, received_at) = (*now, *now),
            }
            if ended.is_ready() {
                return ended;
            }
            if session.poll_shutdown(cx, &mut call.attempt).is_ready() {
                return Poll::Ready(FlowEnd::TimedOut);
            }
            let abort = call.attempt.as_ref().endpoint.abort.as_ref();
            while call.abort.poll(cx, abort, NEVER) {
                if now.since(received_at) >= ALIVE_WINDOW {
                    return Poll::Ready(FlowEnd::TimedOut);
                }
                call.abort = AbortWatch::new(abort, *now);
            }
            let is_idle = timer.expired(cx, active_at + limits.idle_timeout, *now);
            if is_idle { Poll::Ready(FlowEnd::TimedOut) } else { Poll::Pending }
        })
        .await;
        duplex.abort_if_truncated(end, &client.stream, &backend.stream);
        session.on_sent(sent.saturating_sub(head_len));
        // A reset is an ordinary way for a tunnel to end.
        if end == FlowEnd::TimedOut { End::TimedOut } else { End::Complete }
    }
}
