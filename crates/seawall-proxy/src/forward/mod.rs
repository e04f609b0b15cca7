//! Handles one request, whatever its protocol: asks the handler, runs attempts until there is a response
//! (`race`), and sends that response to the client (`relay`), or relays an upgraded connection (`tunnel`).
//! `buffered` takes over from `relay` for a slow client, and `local` sends the handler's own responses.

mod buffered;
mod call;
mod local;
mod race;
mod relay;
#[cfg(test)]
mod tests;
mod tunnel;
mod upload;

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::StatusCode;
use seawall_policy::Mono;

use self::call::Call;
pub(crate) use self::local::reply;
use self::upload::Upload;
use crate::body::{Sink, Source};
use crate::fields::Fields;
use crate::handler::{Client, Decision, End, Error, Handler, Limits, Session, Target};
use crate::listener::Port;
use crate::message::{Reply, Request, Response};
use crate::timer::Timer;
use crate::upstream::pinned::Pinned;
use crate::worker::Worker;

/// A client that leaves sooner has not given up on its write; it only wants no response, like a beacon.
const CLIENT_TIMEOUT_MIN: Duration = Duration::from_millis(200);

/// The client's side of one request.
pub(crate) trait Downstream {
    /// The request body.
    fn source(&mut self) -> &mut dyn Source;

    /// The response body.
    fn sink(&mut self) -> &mut dyn Sink;

    /// The connection's logins, if it can keep any.
    fn pinned(&mut self) -> Option<&mut Pinned>;

    fn send_interim(&mut self, response: &Response) -> io::Result<()>;

    /// `reads_body` says whether the rest of the request body will be read.
    fn send_head(&mut self, response: &Response, reads_body: bool) -> io::Result<()>;

    /// Ready when the client has gone.
    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Whether the client has reset its connection or stream. May cost a system call.
    fn is_reset(&mut self, cx: &mut Context<'_>) -> bool;

    /// Drops as much of the request body as has arrived, which may allow the connection to stay open.
    fn discard_body(&mut self, cx: &mut Context<'_>);
}

/// A request that is being forwarded.
struct Exchange<'a, S> {
    worker: &'a Worker,
    request: &'a mut Request,
    downstream: &'a mut dyn Downstream,
    timer: &'a mut Timer,
    session: S,
    limits: Limits,
    upload: Upload,
    /// When either side last made progress.
    active_at: Mono,
    /// When the task last woke.
    now: Mono,
}

impl<S: Session> Exchange<'_, S> {
    fn start_call(&mut self, attempt: S::Attempt, now: Mono) -> Call<S::Attempt> {
        match self.session.queued_until(&attempt) {
            Some(until) => Call::queued(attempt, until),
            None => self.open_call(attempt, now),
        }
    }

    fn open_call(&mut self, attempt: S::Attempt, now: Mono) -> Call<S::Attempt> {
        let can_resend = self.limits.idempotent && upload::stays_replayable(self.request);
        Call::start(attempt, self.worker, self.request, self.downstream, can_resend, now)
    }
}

/// Handles a request to its end.
pub(crate) async fn serve<H: Handler>(
    port: &Port<H>,
    client: &Client,
    request: &mut Request,
    downstream: &mut dyn Downstream,
    timer: &mut Timer,
) -> End {
    let worker = &*port.worker;
    let mut delayed = false;
    let mut buffered = None;
    let mut state = None;
    let local = loop {
        let now = worker.clock.now();
        let (session, first) = match decide(&*port.handler, &mut state, request, client, delayed, now) {
            Decision::Forward(session, first) => (session, first),
            Decision::Reply(reply) => break reply,
            Decision::Serve(content) => {
                return Box::pin(local::serve(worker, request, *content, downstream, timer)).await;
            }
            Decision::Await(future) => {
                let Some(output) = unless_closed(future, downstream).await else { return End::Abandoned };
                state = Some(output);
                continue;
            }
            Decision::Buffer { max, idle_timeout } => {
                match Box::pin(Upload::read(worker, request, downstream, timer, max, idle_timeout)).await {
                    Ok(upload) => buffered = Some(Box::new(upload)),
                    Err(None) => return End::Abandoned,
                    Err(Some(problem)) => {
                        port.handler.on_invalid(problem.status);
                        break problem.into();
                    }
                }
                continue;
            }
            Decision::Delay(delay) => {
                Box::pin(tokio::time::sleep(delay)).await;
                delayed = true;
                continue;
            }
        };
        let (limits, mut upload) =
            (session.limits(), buffered.map_or_else(Upload::default, |upload| *upload));
        upload.allowance = limits.body_max;
        let mut exchange =
            Exchange { worker, request, downstream, timer, session, limits, upload, active_at: now, now };
        let mut calls = vec![exchange.start_call(first, now)];
        match poll_fn(exchange.race(&mut calls, now)).await {
            Ok(Some((mut call, response))) => {
                withdraw_all(calls, exchange.request);
                let end = exchange.relay(&mut call, response).await;
                call.release(worker, exchange.downstream, exchange.now);
                exchange.session.on_end(Some(call.attempt), end, exchange.now);
                return end;
            }
            Ok(None) => {
                let now = worker.clock.now();
                calls.retain(|call| {
                    call.attempt.as_ref().number.is_retry() || now >= call.active_at() + CLIENT_TIMEOUT_MIN
                });
                withdraw_all(calls, exchange.request);
                exchange.session.on_end(None, End::Abandoned, now);
                return End::Abandoned;
            }
            Err(error) => {
                withdraw_all(calls, exchange.request);
                break give_up(exchange.session, &error, worker);
            }
        }
    };
    Box::pin(reply(worker, request, local, downstream, timer)).await
}

#[inline]
fn decide<H: Handler>(
    handler: &H,
    state: &mut Option<Box<<H::Session as Session>::State>>,
    request: &mut Request,
    client: &Client,
    delayed: bool,
    now: Mono,
) -> Decision<H::Session> {
    let Some(kept) = state.as_deref_mut() else { return handler.on_request(request, client, delayed, now) };
    let decision = handler.on_resume(kept, request, client, delayed, now);
    // The state may hold permits or files, and a response can last for hours.
    if matches!(decision, Decision::Forward(..) | Decision::Reply(_) | Decision::Serve(_)) {
        *state = None;
    }
    decision
}

#[inline]
fn withdraw_all<A: AsRef<Target>>(calls: Vec<Call<A>>, request: &Request) {
    for call in &calls {
        call.withdraw(request);
    }
}

#[cold]
fn give_up(session: impl Session, error: &Error, worker: &Worker) -> Reply {
    session.give_up(error, worker.clock.now())
}

/// Runs `future` to its end, unless the client disconnects first.
fn unless_closed<T>(
    mut future: Pin<Box<dyn Future<Output = T>>>,
    downstream: &mut dyn Downstream,
) -> impl Future<Output = Option<T>> {
    poll_fn(move |cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => downstream.poll_closed(cx).map(|()| None),
    })
}

/// The gRPC status that stands for one of the proxy's own errors.
fn grpc_error(status: StatusCode) -> Fields {
    let code = match status.as_u16() {
        400 | 414 | 431 => "13", // INTERNAL
        401 => "16",             // UNAUTHENTICATED
        403 => "7",              // PERMISSION_DENIED
        404 | 405 => "12",       // UNIMPLEMENTED
        408 | 504 => "4",        // DEADLINE_EXCEEDED
        429 => "8",              // RESOURCE_EXHAUSTED
        _ => "14",               // UNAVAILABLE
    };
    let mut fields = Fields::default();
    fields.push("grpc-status", code);
    fields.push("grpc-message", format!("proxy error: {status}"));
    fields
}
