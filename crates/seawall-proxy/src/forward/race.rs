//! Runs attempts until one has a response for the client: one after another for retries, side by side for
//! hedges.

use std::task::{Context, Poll};
use std::time::Duration;

use seawall_policy::{Mono, deadline};

use super::Exchange;
use super::call::{Call, Event};
use super::upload::body_error;
use crate::handler::{Error, Failure, FailureKind, Session};
use crate::message::{BodyLength, INTERIM_MAX, Response};
use crate::timer::NEVER;

/// A request whose body is still arriving after this time is a stream.
const UPLOAD_STREAM_AFTER: Duration = Duration::from_secs(1);

/// The attempt that won and its response, `None` if the client has gone, or why there is no response.
pub(super) type Winner<A> = Result<Option<(Call<A>, Response)>, Error>;

struct Race {
    /// The time for the first poll, which saves reading the clock.
    started: Option<Mono>,
    interim: u32,
    stream_at: Mono,
}

impl<'a, S: Session> Exchange<'a, S> {
    /// Returns the function to poll until there is a [`Winner`].
    pub(super) fn race(
        &mut self,
        calls: &mut Vec<Call<S::Attempt>>,
        now: Mono,
    ) -> impl FnMut(&mut Context<'_>) -> Poll<Winner<S::Attempt>> {
        let mut race = Race { started: Some(now), interim: 0, stream_at: now + UPLOAD_STREAM_AFTER };
        move |cx| {
            let now = race.started.take().unwrap_or_else(|| self.worker.clock.now());
            self.now = now;
            let mut index = 0;
            loop {
                if let Some(call) = calls.get_mut(index) {
                    match self.poll_call(cx, call, now) {
                        Poll::Pending => index += 1,
                        Poll::Ready(event) => {
                            if let Some(winner) = self.on_event(event, calls, index, &mut race, now) {
                                return Poll::Ready(winner);
                            }
                        }
                    }
                } else if !self.start_hedge(calls, now) {
                    return self.poll_waiting(cx, calls, &mut race, now);
                }
            }
        }
    }

    fn poll_call(&mut self, cx: &mut Context<'_>, call: &mut Call<S::Attempt>, now: Mono) -> Poll<Event> {
        if let Some(until) = call.queued_until() {
            return self.poll_queued(cx, &mut call.attempt, until, now);
        }

        let polled =
            call.poll(cx, self.worker, self.request, &self.limits, &mut self.upload, self.downstream, now);
        self.active_at = self.active_at.max(call.active_at());
        let is_aborted = polled.is_pending() && call.is_aborted(cx, now);
        let timeout =
            |kind, detail| Poll::Ready(Event::Failed(Failure::new(kind, call.is_connected(), detail)));
        match polled {
            Poll::Pending if is_aborted => timeout(FailureKind::Broken, "the backend has stopped responding"),
            Poll::Pending if now >= call.timeout_at() => timeout(FailureKind::Timeout, "try_timeout passed"),
            Poll::Pending if now >= self.idle_at() && !call.waits_for_client() => {
                timeout(FailureKind::Silent, "idle_timeout passed")
            }
            polled => polled,
        }
    }

    #[cold]
    fn poll_queued(
        &mut self,
        cx: &mut Context<'_>,
        attempt: &mut S::Attempt,
        until: Mono,
        now: Mono,
    ) -> Poll<Event> {
        // Neither side is silent while the request waits in the proxy.
        self.active_at = now;
        match self.session.poll_slot(cx, attempt, now) {
            Poll::Ready(()) => Poll::Ready(Event::Dequeued),
            Poll::Pending if self.timer.expired(cx, until, now) => Poll::Ready(Event::QueueTimeout),
            Poll::Pending => Poll::Pending,
        }
    }

    #[cold]
    fn dequeue(&mut self, calls: &mut Vec<Call<S::Attempt>>, index: usize, now: Mono) {
        let attempt = calls.remove(index).attempt;
        self.update_grpc_timeout(now);
        calls.insert(index, self.open_call(attempt, now));
    }

    pub(super) fn idle_at(&self) -> Mono {
        self.active_at + self.limits.idle_timeout
    }

    /// Acts on an event of `calls[index]`. Unless the race is over, the call at `index` must be polled next.
    fn on_event(
        &mut self,
        event: Event,
        calls: &mut Vec<Call<S::Attempt>>,
        index: usize,
        race: &mut Race,
        now: Mono,
    ) -> Option<Winner<S::Attempt>> {
        let has_rival = calls.len() > 1;
        let replayable = self.upload.is_replayable() && !has_rival;
        let call = &mut calls[index];
        let failure = match event {
            Event::Dequeued => {
                self.dequeue(calls, index, now);
                return None;
            }
            Event::QueueTimeout => {
                calls.remove(index);
                return (!has_rival).then_some(Err(Error::QueueTimeout));
            }
            Event::Interim(_) if race.interim == INTERIM_MAX => {
                Failure::new(FailureKind::Broken, true, "too many interim responses")
            }
            Event::Interim(response) => {
                (race.interim, self.active_at) = (race.interim + 1, now);
                return self.downstream.send_interim(&response).is_err().then_some(Ok(None));
            }
            Event::Final(response) if has_rival && matches!(response.status.as_u16(), 502..=504) => {
                Failure::new(FailureKind::Status, true, response.status)
            }
            Event::Final(response) if has_rival && self.session.prefers_rival(&call.attempt, &response) => {
                self.active_at = now;
                calls.remove(index);
                return None;
            }
            Event::Final(response) => {
                self.active_at = now;
                match (self.session.on_response(&mut call.attempt, &response, replayable, now), response.body)
                {
                    (Some(retry), _) => *call = self.restart(retry, now),
                    (None, _) if self.session.has_substitute() => {
                        let failure = Failure::new(FailureKind::Status, true, response.status);
                        return Some(Err(Error::Upstream(failure)));
                    }
                    (None, BodyLength::Known(1..)) if self.holds_response() => {
                        call.hold(response, now);
                    }
                    (None, _) => return Some(Ok(Some((calls.swap_remove(index), response)))),
                }
                return None;
            }
            Event::Held(response) => {
                self.active_at = now;
                return Some(Ok(Some((calls.swap_remove(index), response))));
            }
            Event::Failed(failure) => failure,
            Event::ClientReset => return Some(Ok(None)),
            Event::BadBody(error) => return Some(body_error(&error).map_or(Ok(None), Err)),
        };
        call.withdraw(self.request);
        match self.session.on_failure(&mut call.attempt, &failure, replayable, now) {
            Some(retry) => *call = self.restart(retry, now),
            None if has_rival => drop(calls.remove(index)),
            // The response has started in time, and holding it back has not led to a retry.
            None => match call.take_held().filter(|_| failure.kind == FailureKind::Timeout) {
                Some(response) => return self.on_event(Event::Held(response), calls, index, race, now),
                None => return Some(Err(Error::Upstream(failure))),
            },
        }
        None
    }

    fn holds_response(&self) -> bool {
        self.limits.hold_response && self.upload.is_complete && self.upload.is_replayable()
    }

    /// Starts a retry or a hedge.
    fn restart(&mut self, attempt: S::Attempt, now: Mono) -> Call<S::Attempt> {
        self.update_grpc_timeout(now);
        self.start_call(attempt, now)
    }

    /// Tells a gRPC backend how much of the client's timeout is left.
    fn update_grpc_timeout(&mut self, now: Mono) {
        if let Some(at) = self.limits.deadline.filter(|_| self.request.fields.contains(deadline::GRPC_HEADER))
        {
            self.request.fields.set(deadline::GRPC_HEADER, grpc_timeout(at.since(now)));
        }
    }

    /// Starts a hedge if one is due. Two attempts cannot share a body that is still arriving.
    fn start_hedge(&mut self, calls: &mut Vec<Call<S::Attempt>>, now: Mono) -> bool {
        if self.session.hedge_at().is_none_or(|at| now < at) {
            return false;
        }
        let is_complete = self.upload.is_complete || self.request.body == BodyLength::None;
        let hedge = self.session.hedge(is_complete && self.upload.is_replayable(), now);
        hedge.map(|attempt| calls.push(self.restart(attempt, now))).is_some()
    }

    /// With all attempts blocked: watches the client and arms the timer.
    fn poll_waiting(
        &mut self,
        cx: &mut Context<'_>,
        calls: &[Call<S::Attempt>],
        race: &mut Race,
        now: Mono,
    ) -> Poll<Winner<S::Attempt>> {
        let waits_for_client = calls.iter().any(Call::waits_for_client);
        let is_gone = (race.interim > 0
            && matches!(self.downstream.sink().poll_flush(cx), Poll::Ready(Err(_))))
            || (!waits_for_client && self.downstream.poll_closed(cx).is_ready());
        let deadline = self.limits.deadline.unwrap_or(NEVER);
        if is_gone {
            return Poll::Ready(Ok(None));
        }
        if now >= deadline.min(self.idle_at()) {
            return Poll::Ready(Err(if waits_for_client { Error::BodyTimeout } else { Error::Deadline }));
        }
        if waits_for_client && now >= race.stream_at {
            race.stream_at = NEVER;
            self.session.on_stream(None, now);
        }
        let stream_at = if waits_for_client { race.stream_at } else { NEVER };
        let own = [deadline, self.idle_at(), stream_at, self.session.hedge_at().unwrap_or(NEVER)];
        let wake_at = calls
            .iter()
            .map(|call| call.timeout_at().min(call.release_at()).min(call.abort.subscribe_at))
            .chain(own)
            .min();
        if self.timer.expired(cx, wake_at.unwrap_or(NEVER), now) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

/// A `grpc-timeout` value, which has at most eight digits.
fn grpc_timeout(time: Duration) -> String {
    const COUNT_MAX: u128 = 99_999_999;
    match time.as_millis() {
        millis @ 0..=COUNT_MAX => format!("{millis}m"),
        millis => format!("{}S", COUNT_MAX.min(millis / 1000)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_has_at_most_eight_digits() {
        for (seconds, value) in [(86_400, "86400000m"), (172_800, "172800S"), (u64::MAX, "99999999S")] {
            assert_eq!(grpc_timeout(Duration::from_secs(seconds)), value);
        }
    }
}
