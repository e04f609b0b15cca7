//! Serves a client's HTTP/1.1 connection, one request at a time.

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use http::{Method, StatusCode, Version};
use seawall_net::problem::Problem;
use seawall_policy::Mono;

use super::connection::{Connection, Encoder};
use super::decode::Decoder;
use super::encode;
use super::parse::{self, Head};
use crate::body::{Frame, Sink, Source};
use crate::forward::{self, Downstream};
use crate::handler::{Client, End, Handler};
use crate::listener::Port;
use crate::message::{self, BodyLength, Request, Response};
use crate::stream::Stream;
use crate::timer::Timer;
use crate::upstream::pinned::Pinned;

/// The start of the HTTP/2 connection preface, up to where it differs from an HTTP/1.1 request.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2";
/// Closing a socket with unread input sends a reset, which can destroy the response before the client reads
/// it. So input is discarded until the client is silent for the first time, or for the second in total.
const LINGER_IDLE: Duration = Duration::from_secs(2);
const LINGER_MAX: Duration = Duration::from_secs(30);
/// This many connections per worker keep the memory for a request's state for this long after a request, which
/// saves busy connections a large allocation each time.
const WARM_MAX: usize = 256;
pub(crate) const WARM_TIME: Duration = Duration::from_secs(1);

/// A client's connection. This and its task are all that an idle connection costs.
pub(crate) struct Server {
    connection: Connection,
    pinned: Pinned,
    timer: Timer,
    is_first: bool,
    idle_since: Mono,
}

/// Why a connection stops serving HTTP/1.1.
enum Stop {
    Close,
    Http2,
}

impl Server {
    pub(crate) fn new(stream: Stream, now: Mono) -> Server {
        let mut connection = Connection::new(stream);
        // What followed a PROXY header goes into the buffer, so that the socket can be used directly.
        if let Stream::Prefixed(prefixed) = connection.stream {
            connection.input.tail().extend_from_slice(&prefixed.0);
            connection.stream = prefixed.1;
        }
        Server {
            connection,
            pinned: Pinned::default(),
            timer: Timer::default(),
            is_first: true,
            idle_since: now,
        }
    }

    /// Serves until the connection should close. Returns true if the client speaks HTTP/2 instead.
    pub(crate) async fn serve<H: Handler>(&mut self, port: &Port<H>, client: &Client) -> bool {
        loop {
            let timeout = if self.is_first { port.head_timeout() } else { port.idle_timeout() };
            if !poll_fn(|cx| self.poll_idle(cx, port, timeout)).await {
                self.notify_close();
                return false;
            }
            // Boxed, so that the state of a request takes no memory while the connection is idle.
            if let ControlFlow::Break(stop) = Box::pin(self.serve_while_busy(port, client)).await {
                return matches!(stop, Stop::Http2);
            }
        }
    }

    /// Serves requests for as long as they follow each other closely.
    async fn serve_while_busy<H: Handler>(&mut self, port: &Port<H>, client: &Client) -> ControlFlow<Stop> {
        let warm = (Rc::strong_count(&port.worker.warm) <= WARM_MAX).then(|| port.worker.warm.clone());
        loop {
            self.serve_request(port, client).await?;
            (self.is_first, self.idle_since) = (false, port.worker.clock.coarse());
            let timeout = WARM_TIME.min(port.idle_timeout());
            if warm.is_none() || !poll_fn(|cx| self.poll_idle(cx, port, timeout)).await {
                return ControlFlow::Continue(());
            }
        }
    }

    /// The stream, with any unconsumed input in front.
    pub(crate) fn into_stream(self) -> Stream {
        self.connection.stream.with_prefix(self.connection.input.data())
    }

    /// Waits for the first byte of a request. Returns false if none comes.
    fn poll_idle<H>(&mut self, cx: &mut Context<'_>, port: &Port<H>, timeout: Duration) -> Poll<bool> {
        loop {
            // Some clients send an empty line after a body, which does not start a request.
            if self.connection.input.data() == b"\r\n" {
                self.connection.input.consume(2);
            }
            if !self.connection.input.is_empty() {
                return Poll::Ready(true);
            }
            self.connection.input.release();
            match self.connection.poll_fill(cx) {
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(_) => return Poll::Ready(false),
                Poll::Pending => break,
            }
        }
        let now = port.worker.clock.coarse();
        if self.timer.expired(cx, port.idle_deadline(self.idle_since, timeout), now) {
            return Poll::Ready(false);
        }
        Poll::Pending
    }

    async fn serve_request<H: Handler>(&mut self, port: &Port<H>, client: &Client) -> ControlFlow<Stop> {
        let (mut deadline, mut checked) = (None, 0);
        let head = match poll_fn(|cx| self.poll_head(cx, port, &mut deadline, &mut checked)).await {
            Ok(ControlFlow::Continue(head)) => head,
            Ok(ControlFlow::Break(stop)) => return ControlFlow::Break(stop),
            Err(problem) => {
                Box::pin(self.refuse(port, problem)).await;
                return ControlFlow::Break(Stop::Close);
            }
        };
        self.connection.input.consume(head.len);
        self.connection.input.release();
        self.connection.decoder = Decoder::new(&head, head.message.body);
        let mut request = head.message;
        request.pinned.extend(self.pinned.endpoint_ids());
        let mut downstream =
            Responder::new(&mut self.connection, &mut self.pinned, port, &request, head.keep_alive);
        let end = forward::serve(port, client, &mut request, &mut downstream, &mut self.timer).await;
        let keep_alive = downstream.keep_alive;
        let is_read = self.connection.decoder == Decoder::Done;
        match end {
            End::Complete if keep_alive && is_read => return ControlFlow::Continue(()),
            End::Complete if is_read && self.connection.input.is_empty() => {
                self.notify_close();
            }
            End::Complete => Box::pin(self.linger(port)).await,
            _ if self.connection.encoder == Encoder::UntilClose => self.connection.stream.reset_on_close(),
            // Send what there is. The framing shows the client that the response is incomplete.
            _ => self.flush_once(),
        }
        ControlFlow::Break(Stop::Close)
    }

    /// Reads a head. `checked` is how much of the input is known to be an incomplete head.
    fn poll_head<H>(
        &mut self,
        cx: &mut Context<'_>,
        port: &Port<H>,
        deadline: &mut Option<Mono>,
        checked: &mut usize,
    ) -> Poll<Result<ControlFlow<Stop, Head<Request>>, Problem>> {
        loop {
            let input = &mut self.connection.input;
            // Empty lines before a request are ignored (RFC 9112 §2.2).
            while input.data().starts_with(b"\r\n") {
                input.consume(2);
                *checked = 0;
            }
            if self.is_first && input.data().starts_with(HTTP2_PREFACE) {
                return Poll::Ready(Ok(ControlFlow::Break(Stop::Http2)));
            }
            // Parse once per line at most, or a head sent byte by byte would take quadratic time.
            if (*checked == 0 || input.is_full() || input.data()[*checked..].contains(&b'\n'))
                && let Some(head) = parse::request(input.data())?
            {
                return Poll::Ready(Ok(ControlFlow::Continue(head)));
            }
            *checked = input.len();
            match self.connection.poll_fill(cx) {
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(_) => return Poll::Ready(Ok(ControlFlow::Break(Stop::Close))),
                Poll::Pending => break,
            }
        }
        let now = port.worker.clock.now();
        if !self.timer.expired(cx, *deadline.get_or_insert(now + port.head_timeout()), now) {
            return Poll::Pending;
        }
        if self.connection.input.is_empty() {
            return Poll::Ready(Ok(ControlFlow::Break(Stop::Close)));
        }
        let message = "the request head did not arrive in time";
        Poll::Ready(Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", message)))
    }

    /// Responds to an invalid head and closes: where the next request would start is unknown.
    async fn refuse<H: Handler>(&mut self, port: &Port<H>, problem: Problem) {
        port.handler.on_invalid(problem.status);
        let is_head = self.connection.input.data().starts_with(b"HEAD ");
        let request =
            Request { method: if is_head { Method::HEAD } else { Method::GET }, ..Request::default() };
        let mut downstream = Responder::new(&mut self.connection, &mut self.pinned, port, &request, false);
        forward::reply(&port.worker, &request, problem.into(), &mut downstream, &mut self.timer).await;
        self.linger(port).await;
    }

    /// Sends TLS's close_notify, if the socket takes it at once.
    fn notify_close(&mut self) {
        if matches!(self.connection.stream, Stream::Tls(_)) {
            self.connection.encoder = Encoder::Closing;
            self.flush_once();
        }
    }

    fn flush_once(&mut self) {
        drop(self.connection.poll_flush(&mut Context::from_waker(Waker::noop())));
    }

    /// Shuts down the sending side and discards input for a while.
    async fn linger<H>(&mut self, port: &Port<H>) {
        let Server { connection, timer, .. } = self;
        let started = port.worker.clock.now();
        let (mut heard, mut is_shut_down) = (started, false);
        connection.encoder = Encoder::Closing;
        poll_fn(|cx| {
            is_shut_down = is_shut_down || connection.poll_flush(cx).is_ready();
            let now = port.worker.clock.now();
            loop {
                connection.input.consume(connection.input.len());
                match connection.poll_fill(cx) {
                    Poll::Ready(Ok(1..)) => heard = now,
                    Poll::Ready(_) => return Poll::Ready(()),
                    Poll::Pending => break,
                }
            }
            let deadline = (heard + LINGER_IDLE).min(started + LINGER_MAX);
            if timer.expired(cx, deadline, now) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// The connection, for the duration of one request.
struct Responder<'a, H> {
    connection: &'a mut Connection,
    pinned: &'a mut Pinned,
    port: &'a Port<H>,
    version: Version,
    is_head: bool,
    keep_alive: bool,
}

impl<'a, H> Responder<'a, H> {
    fn new(
        connection: &'a mut Connection,
        pinned: &'a mut Pinned,
        port: &'a Port<H>,
        request: &Request,
        keep_alive: bool,
    ) -> Self {
        Responder {
            connection,
            pinned,
            port,
            version: request.version,
            is_head: request.method == Method::HEAD,
            keep_alive,
        }
    }
}

impl<H> Downstream for Responder<'_, H> {
    fn source(&mut self) -> &mut dyn Source {
        self.connection
    }

    fn sink(&mut self) -> &mut dyn Sink {
        self.connection
    }

    fn pinned(&mut self) -> Option<&mut Pinned> {
        Some(self.pinned)
    }

    fn send_interim(&mut self, response: &Response) -> io::Result<()> {
        // HTTP/1.0 has no interim responses (RFC 9110 §15.2).
        if self.version == Version::HTTP_11 {
            let out = self.connection.output.tail();
            encode::response(out, response, BodyLength::None);
            out.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    fn send_head(&mut self, response: &Response, reads_body: bool) -> io::Result<()> {
        let connection = &mut *self.connection;
        let is_bodiless = self.is_head || message::is_bodiless(response.status);
        let (body, encoder) = match response.body {
            BodyLength::None if !is_bodiless => (BodyLength::Known(0), Encoder::Length(0)),
            BodyLength::Unknown if self.version == Version::HTTP_10 => {
                (BodyLength::None, Encoder::UntilClose)
            }
            body => (body, body.into()),
        };
        connection.encoder = encoder;
        self.keep_alive &= encoder != Encoder::UntilClose
            && (reads_body || connection.decoder == Decoder::Done)
            && !self.port.is_draining();
        let is_upgrade = response.status == StatusCode::SWITCHING_PROTOCOLS;
        self.keep_alive &= !is_upgrade;
        let out = connection.output.tail();
        encode::response(out, response, body);
        match self.keep_alive {
            _ if is_upgrade => encode::field(out, "Connection", "Upgrade"),
            false => encode::field(out, "Connection", "close"),
            true if self.version == Version::HTTP_10 => encode::field(out, "Connection", "keep-alive"),
            true => {}
        }
        out.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// As in nginx, a client that shuts down its sending side counts as gone: TCP does not tell the two apart.
    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.connection.input.is_full() {
            if !matches!(ready!(self.connection.poll_fill(cx)), Ok(1..)) {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    fn is_reset(&mut self, _: &mut Context<'_>) -> bool {
        self.connection.stream.is_reset()
    }

    fn discard_body(&mut self, cx: &mut Context<'_>) {
        if self.connection.decoder != Decoder::Done {
            while let Poll::Ready(Ok(Frame { is_last: false, .. })) = self.connection.poll_frame(cx) {}
        }
    }
}
