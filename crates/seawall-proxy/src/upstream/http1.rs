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
use super::{CallContext, Pool, Reusable, Upstream};
use crate::auth;
use crate::body::{Sink, Source, invalid};
use crate::http1::connection::Connection;
use crate::http1::decode::Decoder;
use crate::http1::{encode, parse};
use crate::message::{BodyLength, Request, Response};
use crate::stream::Stream;

pub(super) struct Client {
    connection: Connection,
    endpoint: Arc<Endpoint>,
    /// Complete responses so far, saturating.
    responses: u8,
    /// Whether the last response asked for credentials.
    is_challenged: bool,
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
            responses: 0,
            is_challenged: false,
            has_received: false,
            keep_alive: false,
            sent_at: Mono(0),
        })
    }

    /// On a reused connection, bytes that do not even start like a response are the late surplus of the previous
    /// one. The connection was then unusable before this request, like one that the backend had closed.
    fn on_malformed(&mut self, error: &'static str) -> io::Error {
        if self.responses > 0 && !self.connection.input.data().starts_with(b"HTTP/") {
            self.endpoint.distrust(self.sent_at);
            self.has_received = false;
        }
        invalid(error)
    }

    /// `None` unless the exchange has left the connection fit for another.
    fn into_idle(mut self: Box<Self>, now: Mono) -> Option<Idle> {
        if !self.keep_alive || self.connection.decoder != Decoder::Done {
            return None;
        }
        if !self.connection.input.is_empty() {
            self.endpoint.distrust(now);
            return None;
        }

        self.connection.input.release();
        self.responses = self.responses.saturating_add(1);
        if self.responses == 2 {
            self.endpoint.persistence.on_reused();
        }
        Some(Idle { client: self, since: now })
    }

    fn poll_more(&mut self, cx: &mut Context<'_>, closed: &'static str) -> Poll<io::Result<()>> {
        if ready!(self.connection.poll_fill_response(cx))? == 0 {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, closed)));
        }
        self.has_received = true;
        Poll::Ready(Ok(()))
    }
}

/// Some servers take the body of an upgrade for data of the new protocol, or for the next request if they decline. Such a
/// request is therefore the last on its connection.
fn is_upgrade_with_body(request: &Request) -> bool {
    request.upgrade.is_some() && !matches!(request.body, BodyLength::None | BodyLength::Known(0))
}

impl Upstream for Client {
    fn send_head(&mut self, request: &Request, context: &CallContext) -> io::Result<()> {
        (self.has_received, self.keep_alive, self.connection.has_written) = (false, false, false);
        self.sent_at = context.now;
        self.connection.encoder = request.body.into();
        let out = self.connection.output.tail();
        encode::request(out, request, &self.endpoint.authority);
        if is_upgrade_with_body(request) {
            // On a line of its own, because servers compare the first one with "Upgrade".
            encode::field(out, "Connection", "close");
        }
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
        self.keep_alive =
            head.keep_alive && !head.message.status.is_informational() && !is_upgrade_with_body(request);
        self.is_challenged = auth::is_challenge(&head.message);
        Poll::Ready(Ok(head.message))
    }

    fn poll_buffered(&mut self, cx: &mut Context<'_>, any: bool) -> Poll<io::Result<()>> {
        while let Decoder::Length(length) = self.connection.decoder
            && (self.connection.input.len() as u64) < length
            && !self.connection.input.is_full()
            && !self.connection.could_fill_input()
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
        self.responses > 0 && !self.has_received
    }

    fn reset_on_close(&self) {
        self.connection.stream.reset_on_close();
    }

    fn reads_after_response(&self) -> bool {
        true
    }

    fn recycle(self: Box<Self>, pool: &Pool, now: Mono) {
        if let Some(idle) = self.into_idle(now)
            && idle.client.endpoint.allows_reuse(now, now)
        {
            pool.put(idle.client.endpoint.id, idle);
        }
    }

    fn keep(self: Box<Self>, now: Mono) -> Option<Box<dyn Reusable>> {
        Some(Box::new(self.into_idle(now)?))
    }
}

/// A connection between two requests.
pub(super) struct Idle {
    client: Box<Client>,
    since: Mono,
}

impl Idle {
    /// Whether the connection is young enough, open and silent. Costs no system call unless the event loop has
    /// seen it become readable.
    pub(super) fn is_usable(&mut self, now: Mono) -> bool {
        self.client.endpoint.allows_reuse(self.since, now) && self.check_open(now)
    }

    /// Whether there is evidence that the backend is not about to close it.
    pub(super) fn is_proven(&self) -> bool {
        let Client { responses, endpoint, .. } = &*self.client;
        *responses > 1 || endpoint.is_persistent || endpoint.persistence.is_proven()
    }

    /// Like [`Idle::is_open`], and records what that says about the backend.
    fn check_open(&mut self, now: Mono) -> bool {
        let is_open = self.is_open(now);
        if self.client.responses == 1 {
            let endpoint = &self.client.endpoint;
            let idle = now.since(self.since);
            if is_open {
                endpoint.persistence.on_open(idle, endpoint.keepalive_timeout, now);
            } else {
                endpoint.persistence.on_closed(idle, now);
            }
        }
        is_open
    }

    fn is_open(&mut self, now: Mono) -> bool {
        let Client { connection, endpoint, .. } = &mut *self.client;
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

impl Reusable for Idle {
    fn resume(mut self: Box<Self>, can_resend: bool, now: Mono) -> Option<Box<dyn Upstream>> {
        // The answer to a challenge is valid on no other connection.
        let is_usable = self.check_open(now) && (can_resend || self.is_proven() || self.client.is_challenged);
        is_usable.then(|| self.reuse())
    }
}
