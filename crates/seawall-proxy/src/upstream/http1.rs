//! An HTTP/1.1 connection to a backend.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use seawall_policy::Mono;
use tokio::io::Interest;
use tokio::task::coop::unconstrained;

use super::endpoint::Endpoint;
use super::{CallContext, Pool, Upstream};
use crate::body::{Sink, Source, invalid};
use crate::http1::connection::Connection;
use crate::http1::decode::Decoder;
use crate::http1::{encode, parse};
use crate::message::{Request, Response};
use crate::stream::Stream;

pub(super) struct Client {
    connection: Connection,
    endpoint: Arc<Endpoint>,
    is_reused: bool,
    /// Whether any byte of the current response has arrived.
    has_received: bool,
    /// Whether the final response allows another request.
    keep_alive: bool,
    /// When the current request was sent.
    sent_at: Mono,
}

impl Client {
    pub(super) fn boxed(stream: Stream, endpoint: Arc<Endpoint>) -> Box<dyn Upstream> {
        let connection = Connection::new(stream);
        Box::new(Client {
            connection,
            endpoint,
            is_reused: false,
            has_received: false,
            keep_alive: false,
            sent_at: Mono(0),
        })
    }

    /// On a reused connection, bytes that do not even start like a response are the late surplus of the previous
    /// one. The connection was then unusable before this request, like one that the backend had closed.
    fn on_malformed(&mut self, error: &'static str) -> io::Error {
        if self.is_reused && !self.connection.input.data().starts_with(b"HTTP/") {
            self.endpoint.distrust(self.sent_at);
            self.has_received = false;
        }
        invalid(error)
    }

    fn poll_more(&mut self, cx: &mut Context<'_>, closed: &'static str) -> Poll<io::Result<()>> {
        if ready!(self.connection.poll_fill(cx))? == 0 {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, closed)));
        }
        self.has_received = true;
        Poll::Ready(Ok(()))
    }
}

impl Upstream for Client {
    fn send_head(&mut self, request: &Request, context: &CallContext) -> io::Result<()> {
        (self.has_received, self.keep_alive, self.connection.has_written) = (false, false, false);
        self.sent_at = context.now;
        self.connection.encoder = request.body.into();
        let out = self.connection.output.tail();
        encode::request(out, request, &self.endpoint.authority);
        context.for_each_field(|name, value| encode::field(out, name, value));
        out.extend_from_slice(b"\r\n");
        Ok(())
    }

    fn sink(&mut self) -> &mut dyn Sink {
        &mut self.connection
    }

    fn poll_head(&mut self, cx: &mut Context<'_>, request: &Request) -> Poll<io::Result<Response>> {
        let head = loop {
            if !self.connection.input.is_empty()
                && let Some(head) = parse::response(self.connection.input.data(), request)
                    .map_err(|error| self.on_malformed(error))?
            {
                break head;
            }
            ready!(self.poll_more(cx, "the backend closed the connection before its response"))?;
        };
        self.connection.input.consume(head.len);
        self.connection.decoder = Decoder::new(&head, head.message.body);
        self.keep_alive = head.keep_alive && !head.message.status.is_informational();
        Poll::Ready(Ok(head.message))
    }

    fn poll_buffered(&mut self, cx: &mut Context<'_>, any: bool) -> Poll<io::Result<()>> {
        while let Decoder::Length(length) = self.connection.decoder
            && (self.connection.input.len() as u64) < length
            && !self.connection.input.is_full()
        {
            ready!(self.poll_more(cx, "the response is shorter than its Content-Length"))?;
            if any {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn source(&mut self) -> &mut dyn Source {
        &mut self.connection
    }

    fn was_reached(&self, _: &io::Error) -> bool {
        self.connection.has_written
    }

    fn may_be_stale(&self, _: &io::Error) -> bool {
        self.is_reused && !self.has_received
    }

    fn reads_after_response(&self) -> bool {
        true
    }

    fn recycle(mut self: Box<Self>, pool: &Pool, now: Mono) {
        if !self.keep_alive || self.connection.decoder != Decoder::Done {
            return;
        }
        if !self.connection.input.is_empty() {
            return self.endpoint.distrust(now);
        }
        if self.endpoint.allows_reuse(now, now) {
            self.connection.input.release();
            self.is_reused = true;
            pool.put(self.endpoint.id, Idle { client: self, since: now });
        }
    }
}

/// A pooled connection.
pub(super) struct Idle {
    client: Box<Client>,
    since: Mono,
}

impl Idle {
    /// Whether the connection is young enough, open and silent. Costs no system call unless the event loop has
    /// seen it become readable.
    pub(super) fn is_usable(&mut self, now: Mono) -> bool {
        let Client { connection, endpoint, .. } = &mut *self.client;
        if !endpoint.allows_reuse(self.since, now) {
            return false;
        }
        if let Stream::Tcp(socket) = &connection.stream
            && socket.try_io(Interest::READABLE, || Ok(())).is_err()
        {
            return true;
        }
        // Unconstrained, because a task out of scheduling budget is told "pending" without a look.
        let read = pin!(unconstrained(poll_fn(|cx| connection.poll_fill(cx))));
        let read = read.poll(&mut Context::from_waker(Waker::noop()));
        if matches!(read, Poll::Ready(Ok(1..))) {
            endpoint.distrust(now);
        }
        read.is_pending()
    }

    pub(super) fn reuse(self) -> Box<dyn Upstream> {
        self.client
    }
}
