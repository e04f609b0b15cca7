//! Serves a client's HTTP/2 connection, with one task per stream.
//!
//! ## Floods
//!
//! `h2` limits CONTINUATION frames by the header list size, and counts streams that are reset before they are
//! accepted. A stream that is reset just after it was accepted escapes both that count and the concurrency
//! limit, and has cost a backend a request (CVE-2023-44487), so those are counted in [`Resets`].

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::server::{Connection, SendResponse};
use h2::{Reason, RecvStream};
use http::StatusCode;
use seawall_policy::Mono;

use super::body::{Reader, Writer, into_io};
use super::escape::EscapePaths;
use super::resets::{Resets, Verdict};
use super::{STREAM_WINDOW, convert};
use crate::auth;
use crate::body::{Sink, Source};
use crate::forward::{self, Downstream};
use crate::handler::{Client, End, Handler};
use crate::http1::server::WARM_TIME;
use crate::listener::Port;
use crate::message::{BodyLength, HEAD_BYTES_MAX, Request, Response};
use crate::stream::Stream;
use crate::timer::Timer;
use crate::upstream::pinned::Pinned;

/// Concurrent streams per connection, as in nginx.
const STREAMS_MAX: u32 = 128;
/// Unread request bytes per connection.
const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
/// Memory for unread DATA frames beyond their data, at up to 256 bytes each. A gRPC client may fill a stream's
/// window with 8-byte messages; `h2`'s default closes the connection after 2,000 of them.
const SMALL_FRAMES_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Unsent response bytes per stream, beyond one frame.
const SEND_BUFFER_MAX: usize = 64 * 1024;
/// A stream that is cancelled within this time, and before its response, counts as an early reset.
const EARLY: Duration = Duration::from_secs(1);
/// How long the rest of a request is discarded after its response, before the stream is reset. Some versions of
/// curl drop a response that the reset follows at once.
const LINGER: Duration = Duration::from_secs(1);

/// What a connection's streams share.
struct Shared<H> {
    port: Rc<Port<H>>,
    client: Client,
    active: Cell<u32>,
    idle_since: Cell<Mono>,
    early_resets: Resets,
    /// Tasks that have finished a stream and wait briefly for another, which saves a task, its memory and its
    /// timer per request.
    parked: RefCell<Vec<Rc<Parked<H>>>>,
}

struct Job<H>(http::Request<RecvStream>, SendResponse<Bytes>, Active<H>);

struct Parked<H> {
    job: Cell<Option<Job<H>>>,
    waker: Waker,
}

pub(crate) async fn serve<H: Handler>(stream: Stream, port: Rc<Port<H>>, client: Client) {
    let handshake = h2::server::Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .data_frame_budget(SMALL_FRAMES_BYTES_MAX)
        .max_send_buffer_size(SEND_BUFFER_MAX)
        .handshake(EscapePaths::new(stream));
    let Ok(Ok(mut connection)) = tokio::time::timeout(port.head_timeout(), handshake).await else { return };
    let idle_since = Cell::new(port.worker.clock.now());
    let shared = Rc::new(Shared {
        port,
        client,
        active: Cell::new(0),
        idle_since,
        early_resets: Resets::default(),
        parked: RefCell::default(),
    });
    let (mut timer, mut is_closing) = (Timer::default(), false);
    poll_fn(|cx| {
        loop {
            if poll_accept(cx, &mut connection, &shared).is_ready() {
                return Poll::Ready(());
            }
            let now = shared.port.worker.clock.coarse();
            let since = if shared.active.get() == 0 { shared.idle_since.get() } else { now };
            let is_idle = timer.expired(cx, since + shared.port.idle_timeout(), now);
            match is_closing {
                // The client has neither closed nor read its last responses.
                true if is_idle => return Poll::Ready(()),
                false if is_idle || shared.port.is_draining() => {
                    connection.graceful_shutdown();
                    shared.idle_since.set(now);
                    is_closing = true;
                }
                _ => return Poll::Pending,
            }
        }
    })
    .await;
}

/// Drives the connection and gives each new stream a task. Ready when the connection has ended.
fn poll_accept<H: Handler>(
    cx: &mut Context<'_>,
    connection: &mut Connection<EscapePaths<Stream>, Bytes>,
    shared: &Rc<Shared<H>>,
) -> Poll<()> {
    while let Some(Ok((request, respond))) = std::task::ready!(connection.poll_accept(cx)) {
        let verdict = shared.early_resets.verdict(shared.port.worker.clock.coarse());
        // The tasks of reset streams end only after this one yields, so `active` can exceed the stream limit.
        if verdict == Verdict::Close || shared.active.get() > 4 * STREAMS_MAX {
            tracing::debug!(peer = %shared.client.peer, "closing an HTTP/2 connection that resets its streams");
            connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
            continue;
        }
        if verdict == Verdict::Drain {
            connection.graceful_shutdown();
        }

        shared.active.set(shared.active.get() + 1);
        let job = Job(request, respond, Active(shared.clone()));
        match shared.parked.borrow_mut().pop() {
            Some(parked) => {
                parked.job.set(Some(job));
                parked.waker.wake_by_ref();
            }
            None => {
                shared.port.worker.tasks.local("proxy-http2", Box::pin(serve_streams(shared.clone(), job)))
            }
        }
    }
    Poll::Ready(())
}

/// Counts a stream as active.
struct Active<H>(Rc<Shared<H>>);

impl<H> Drop for Active<H> {
    fn drop(&mut self) {
        self.0.active.set(self.0.active.get() - 1);
        self.0.idle_since.set(self.0.port.worker.clock.coarse());
    }
}

/// Serves one stream after another, until none follows within [`WARM_TIME`].
async fn serve_streams<H: Handler>(shared: Rc<Shared<H>>, first: Job<H>) {
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let own = Rc::new(Parked { job: Cell::new(Some(first)), waker });
    let (clock, mut timer) = (&shared.port.worker.clock, Timer::default());
    while let Some(job) = own.job.take() {
        serve_stream(job, &mut timer).await;
        shared.parked.borrow_mut().push(own.clone());
        let until = clock.coarse() + WARM_TIME;
        let is_taken = || Rc::strong_count(&own) == 1;
        poll_fn(|cx| {
            if is_taken() || timer.expired(cx, until, clock.coarse()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
    shared.parked.borrow_mut().retain(|parked| !Rc::ptr_eq(parked, &own));
}

async fn serve_stream<H: Handler>(Job(request, mut respond, active): Job<H>, timer: &mut Timer) {
    let Shared { port, client, early_resets, .. } = &*active.0;
    let started = port.worker.clock.coarse();
    let (head, body) = request.into_parts();
    if convert::is_malformed(&head) {
        port.handler.on_invalid(StatusCode::BAD_REQUEST);
        early_resets.on_reset(started);
        return respond.send_reset(Reason::PROTOCOL_ERROR);
    }
    let decoded = convert::decode_request(&head, body.is_end_stream());
    let method = head.method;
    drop((head.headers, head.uri));
    let mut responder = Responder { respond, reader: Reader::for_request(body), writer: Writer::default() };
    let end = match decoded {
        _ if poll_fn(|cx| Poll::Ready(responder.poll_closed(cx))).await.is_ready() => End::Abandoned,
        Ok(mut request) => forward::serve(port, client, &mut request, &mut responder, timer).await,
        Err(problem) => {
            port.handler.on_invalid(problem.status);
            let request = Request { method, ..Request::default() };
            Box::pin(forward::reply(&port.worker, &request, problem.into(), &mut responder, timer)).await
        }
    };
    match end {
        End::Complete => {
            early_resets.on_complete();
            let mut until = None;
            poll_fn(|cx| {
                if responder.reader.poll_discard(cx).is_ready() {
                    return Poll::Ready(());
                }
                let now = port.worker.clock.coarse();
                if timer.expired(cx, *until.get_or_insert(now + LINGER), now) {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            })
            .await;
        }
        End::Abandoned if responder.writer.stream.is_none() => {
            let now = port.worker.clock.coarse();
            if now.since(started) < EARLY {
                early_resets.on_reset(now);
            }
        }
        End::Broken | End::TimedOut if !responder.writer.has_ended => {
            responder.respond.send_reset(Reason::INTERNAL_ERROR);
        }
        _ => {}
    }
}

struct Responder {
    respond: SendResponse<Bytes>,
    reader: Reader,
    writer: Writer,
}

impl Downstream for Responder {
    fn source(&mut self) -> &mut dyn Source {
        &mut self.reader
    }

    fn sink(&mut self) -> &mut dyn Sink {
        &mut self.writer
    }

    /// Streams run side by side, and may be those of different users behind another proxy.
    fn pinned(&mut self) -> Option<&mut Pinned> {
        None
    }

    fn send_interim(&mut self, response: &Response) -> io::Result<()> {
        self.respond.send_informational(convert::encode_response(response)?).map_err(into_io)
    }

    fn send_head(&mut self, response: &Response, _: bool) -> io::Result<()> {
        // As IIS does. The client then repeats the request over HTTP/1.1.
        if auth::continues_login(response) {
            self.respond.send_reset(Reason::HTTP_1_1_REQUIRED);
            return Err(into_io(Reason::HTTP_1_1_REQUIRED.into()));
        }

        let is_end = response.body == BodyLength::None;
        let stream =
            self.respond.send_response(convert::encode_response(response)?, is_end).map_err(into_io)?;
        self.writer = Writer::new(stream);
        self.writer.has_ended = is_end;
        Ok(())
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.writer.stream {
            Some(stream) => stream.poll_reset(cx).map(drop),
            None => self.respond.poll_reset(cx).map(drop),
        }
    }

    fn is_reset(&mut self, cx: &mut Context<'_>) -> bool {
        self.poll_closed(cx).is_ready()
    }

    /// `serve_stream` does that after the response.
    fn discard_body(&mut self, _: &mut Context<'_>) {}
}
