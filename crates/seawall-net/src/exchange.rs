//! The [`Exchange`] trait: how a system handles HTTP requests without touching a socket.
//!
//! The server reads a request head and calls the system, which decides immediately from in-memory state. A
//! system is therefore a set of pure decisions that tests call directly, and the HTTP engine can be replaced
//! without changing them. These callbacks must not block: a request that needs to wait returns
//! [`Next::General`].

use std::cell::Cell;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use seawall_policy::priority::Priority;
use seawall_policy::retry::Attempt;
use seawall_policy::{Mono, Outcome};
use tokio::net::TcpStream;

use crate::access::{ClientAddr, Denial, Grant, Requirement};
use crate::problem::Problem;
use crate::server::Connected;

/// A system's request-handling callbacks for one port.
pub trait Exchange: Send + Sync + 'static {
    /// Per-request state while forwarding: permits, backends already tried, the start time. Passed to
    /// [`Exchange::on_end`] exactly once, even if the client disconnects.
    type Held: Send + 'static;

    /// The request's priority. Called before admission, so it should cost a table lookup at most. A client
    /// can lower it with `x-seawall-priority`. The default is `P0`, which is never shed.
    fn priority(&self, _head: &Head<'_>) -> Priority {
        Priority::P0
    }

    /// The system whose scopes apply on this port. By default only scopes on `all` do.
    fn system(&self) -> &'static str {
        "all"
    }

    /// What a route requires of its caller. Called before admission, so it should cost a table lookup at most.
    fn requirement(&self, _method: &Method, _path: &str) -> Requirement {
        Requirement::ByMethod
    }

    /// The route template for a sampled request's span, such as `/{code}`. Needed only for paths that the router does not
    /// match by pattern: those of a fast path or a fallback.
    fn route_template(&self, _path: &str) -> Option<String> {
        None
    }

    /// Whether the request carries a key that the system issues itself. It then passes a [`Requirement::Level`] or
    /// [`Requirement::Operator`] unchecked, and the system's router must verify the key and its level. Return true only
    /// for paths on which it does: this is also asked for `/metrics`.
    fn verifies_key(&self, _path: &str, _headers: &HeaderMap) -> bool {
        false
    }

    /// Builds the response for a request that was not authorised. JSON by default.
    fn denied(&self, _path: &str, _headers: &HeaderMap, denial: Denial) -> Response {
        denial.problem.into_response()
    }

    /// Whether other machines may make this write through a proxy when the server has no tokens at all and anonymous
    /// reads are open.
    fn is_public_without_tokens(&self, _method: &http::Method, _path: &str) -> bool {
        false
    }

    /// Whether a request without a token reaches this [`Requirement::Part`] route even though the
    /// [anonymous token](crate::access::Token::anonymous) has no rules.
    fn admits_anonymous(&self, _method: &Method, _path: &str) -> bool {
        false
    }

    /// Whether a POST to `path` only logs in or out. An [isolated](crate::node::Node::is_isolated) process refuses all
    /// other writes.
    fn is_login(&self, _path: &str) -> bool {
        false
    }

    /// Builds the response for a request that admission control rejected. JSON by default.
    fn refused(&self, _head: &Head<'_>, problem: Problem) -> Response {
        problem.into_response()
    }

    /// Whether most requests are GETs that get a response from memory. The server then has a cheaper path for them, and
    /// other requests cost a little more.
    fn is_mostly_inline(&self) -> bool {
        false
    }

    /// Called when a request head has arrived and the request was admitted.
    fn on_head(&self, head: &Head<'_>, now: Mono, out: &mut InlineResponse) -> Next<Self::Held>;

    /// Like [`Exchange::on_head`], which it calls by default, for a system that needs the client's address.
    #[inline]
    fn on_request(
        &self,
        head: &Head<'_>,
        _client: ClientAddr,
        now: Mono,
        out: &mut InlineResponse,
    ) -> Next<Self::Held> {
        self.on_head(head, now, out)
    }

    /// Called in place of [`Exchange::on_request`] if the caller may use only a part of the system.
    fn on_partial_head(
        &self,
        _head: &Head<'_>,
        _grant: &Grant,
        _out: &mut InlineResponse,
    ) -> Next<Self::Held> {
        Next::General
    }

    /// Called when a backend responds or fails.
    fn on_upstream(&self, held: &mut Self::Held, event: Upstream<'_>, now: Mono) -> Step;

    /// Called when a forwarded request ends.
    fn on_end(&self, held: Self::Held, finish: Finish, now: Mono);
}

/// A request head, with the connection's metadata.
#[derive(Debug, Clone, Copy)]
pub struct Head<'a> {
    /// The method.
    pub method: &'a Method,
    /// The path, as sent; begins with `/`, or is `*`.
    pub path: &'a str,
    /// The query string after the `?`, if any.
    pub query: Option<&'a str>,
    /// The requested host as sent, without the port. Empty if the client sent none (HTTP/1.0).
    pub host: &'a str,
    /// All headers.
    pub headers: &'a HeaderMap,
    /// The peer's address.
    pub peer: SocketAddr,
    /// The client's attempt number, from `x-seawall-attempt`.
    pub attempt: Attempt,
    /// The request's deadline: from `x-seawall-deadline-ms`, or the port's limit.
    pub deadline: Mono,
}

/// A response built directly in [`Exchange::on_head`].
#[derive(Debug)]
pub struct InlineResponse {
    /// Defaults to 200.
    pub status: StatusCode,
    /// Empty by default.
    pub headers: HeaderMap,
    /// Empty by default.
    pub body: Bytes,
}

impl Default for InlineResponse {
    fn default() -> InlineResponse {
        InlineResponse { status: StatusCode::OK, headers: HeaderMap::new(), body: Bytes::new() }
    }
}

impl InlineResponse {
    /// Sets a header.
    pub fn header(&mut self, name: HeaderName, value: HeaderValue) {
        if self.headers.capacity() == 0 {
            self.headers = SPARE_HEADERS.take().unwrap_or_default();
        }
        self.headers.insert(name, value);
    }
}

/// A larger map is not kept, since clearing it takes longer.
const SPARE_HEADERS_MAX: usize = 24;

thread_local!(static SPARE_HEADERS: Cell<Option<HeaderMap>> = const { Cell::new(None) });

/// Keeps the memory of a written response's headers for this thread's next [`InlineResponse`].
pub(crate) fn recycle_headers(mut headers: HeaderMap) {
    if headers.capacity() <= SPARE_HEADERS_MAX {
        headers.clear();
        SPARE_HEADERS.set(Some(headers));
    }
}

impl From<InlineResponse> for Response {
    fn from(out: InlineResponse) -> Response {
        // Only `Body::empty` needs no allocation.
        let body = if out.body.is_empty() { Body::empty() } else { Body::from(out.body) };
        let mut response = Response::new(body);
        *response.status_mut() = out.status;
        *response.headers_mut() = out.headers;
        response
    }
}

/// What the server does next with a request.
pub enum Next<Held> {
    /// Send the complete response in [`InlineResponse`].
    Replied,
    /// Forward the request to a backend.
    Forward(Target, Held),
    /// Pass the request to the system's async router.
    General,
    /// Respond with this error.
    Refuse(Problem),
    /// Respond 101 with the headers in [`InlineResponse`], then pass the connection to the closure. The
    /// closure is dropped without being called if the client disconnects before the 101 is sent.
    ///
    /// Requires an HTTP/1.1 upgrade request without a body; any other request gets 400.
    Upgrade(Box<dyn FnOnce(Upgraded) + Send>),
}

impl<Held: fmt::Debug> fmt::Debug for Next<Held> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Next::Replied => f.write_str("Replied"),
            Next::Forward(target, held) => f.debug_tuple("Forward").field(target).field(held).finish(),
            Next::General => f.write_str("General"),
            Next::Refuse(problem) => f.debug_tuple("Refuse").field(problem).finish(),
            Next::Upgrade(_) => f.write_str("Upgrade"),
        }
    }
}

/// A connection after a protocol upgrade. The HTTP task has ended and its buffers are freed.
///
/// The new owner must close it on shutdown ([`crate::tasks::Tasks::stopping`]) and when the peer goes idle.
/// Only one server limit still applies, because the kernel enforces it: a peer that accepts no data is
/// disconnected.
#[derive(Debug)]
pub struct Upgraded {
    /// The socket.
    pub stream: TcpStream,
    /// Bytes received after the request head. Process them before reading from the socket.
    pub unread: Bytes,
    /// The peer's address.
    pub peer: SocketAddr,
    /// Keeps the connection counted. Hold it for as long as the connection is open.
    pub connected: Connected,
}

impl Upgraded {
    /// Takes the TLS session, on a port that has TLS. All further bytes of `stream` must then pass through it, and it
    /// may already hold input that follows `unread`.
    pub fn take_tls(&mut self) -> Option<Box<rustls::ServerConnection>> {
        self.connected.tls.take()
    }
}

/// A backend and the timeouts for one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// The backend's address.
    pub addr: SocketAddr,
    /// Connect timeout.
    pub connect: Duration,
    /// Timeout for the response head, including the time to connect.
    pub respond: Duration,
    /// Buffer the request body, if it is small, so that the request can be retried on another backend.
    pub keep_body: bool,
}

/// The result of one attempt.
#[derive(Debug, Clone, Copy)]
pub enum Upstream<'a> {
    /// The response head arrived. Nothing has been sent to the client yet.
    Head {
        /// The response status.
        status: StatusCode,
        /// The response headers.
        headers: &'a HeaderMap,
        /// Whether the request can still be sent again, byte for byte.
        replayable: bool,
    },
    /// No response. Nothing has been sent to the client yet.
    Failed {
        /// The outcome to report to policies.
        outcome: Outcome,
        /// False if the backend cannot have received any of the request.
        reached: bool,
        /// Whether the request can still be sent again, byte for byte.
        replayable: bool,
    },
}

/// What the server does after an attempt.
#[derive(Debug)]
pub enum Step {
    /// Relay the response to the client. Only valid for [`Upstream::Head`].
    Go,
    /// Retry on this target after the delay.
    Retry(Target, Duration),
    /// Give up and respond with this error.
    Give(Problem),
}

/// How a forwarded request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finish {
    /// The client received the whole response, with this status.
    Done(StatusCode),
    /// The backend failed in the middle of the response body.
    Broken,
    /// The client disconnected, or the server is shutting down.
    Abandoned,
}

/// A system without a fast path: every request goes to the router.
#[derive(Debug, Clone, Copy, Default)]
pub struct RouterOnly;

impl Exchange for RouterOnly {
    type Held = std::convert::Infallible;
    fn on_head(&self, _: &Head<'_>, _: Mono, _: &mut InlineResponse) -> Next<Self::Held> {
        Next::General
    }
    fn on_upstream(&self, held: &mut Self::Held, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }
    fn on_end(&self, held: Self::Held, _: Finish, _: Mono) {
        match held {}
    }
}

#[doc(hidden)]
#[deprecated = "use `InlineResponse`"]
pub type Out = InlineResponse;

#[doc(hidden)]
#[deprecated = "use `RouterOnly`"]
pub use self::RouterOnly as AllGeneral;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recycled_headers_keep_their_memory_but_no_value() {
        let mut written = HeaderMap::with_capacity(10);
        written.insert(http::header::SET_COOKIE, HeaderValue::from_static("session=1"));
        recycle_headers(written);

        let mut next = InlineResponse::default();
        next.header(http::header::LOCATION, HeaderValue::from_static("/"));
        assert_eq!(next.headers.len(), 1);
        assert!(next.headers.capacity() >= 10);
    }
}
