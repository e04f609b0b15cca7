//! After a 101: relays bytes between the client and the backend until both have closed.

use std::future::poll_fn;
use std::mem::take;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use super::Exchange;
use super::call::Call;
use crate::duplex::Duplex;
use crate::handler::{End, Session};
use crate::l4::FlowEnd;
use crate::timer::NEVER;
use crate::upstream::abort::AbortWatch;

/// A tunnel on which the backend has sent something this recently survives an abort. A backend that is draining or
/// full accepts no health checks, but still serves the connections that it has.
const ALIVE_WINDOW: Duration = Duration::from_millis(2500);

impl<S: Session> Exchange<'_, S> {
    pub(super) async fn tunnel(&mut self, call: &mut Call<S::Attempt>) -> End {
        let Exchange { worker, downstream, timer, session, limits, now, .. } = self;
        session.on_stream(Some(&mut call.attempt), *now);
        let backend = call.upstream.as_mut().and_then(|upstream| upstream.source().as_http1());
        let (Some(client), Some(backend)) = (downstream.source().as_http1(), backend) else {
            return End::Broken;
        };
        // The 101 itself is still queued, and either side may have sent data right after its head.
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
            match duplex.take_written() {
                [0, 0] => {}
                [_, 0] => active_at = *now,
                _ => (active_at, received_at) = (*now, *now),
            }
            if ended.is_ready() {
                return ended;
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
        // A reset is an ordinary way for a tunnel to end.
        if end == FlowEnd::TimedOut { End::TimedOut } else { End::Complete }
    }
}
