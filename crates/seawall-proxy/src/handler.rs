//! The interface between the engine and the code that decides. All callbacks run on a worker's event loop and
//! must not block.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_net::trace::TraceParent;
use seawall_policy::{Mono, retry};

pub use crate::client::Client;
use crate::content::Content;
use crate::encoding::Encoder;
use crate::l4::{Flow, Rejection};
use crate::message::{Reply, Request, Response};
use crate::proxy_protocol::Addresses;
use crate::upstream::endpoint::Endpoint;

/// Routes requests. Each worker thread has its own instance.
pub trait Handler: 'static {
    type Session: Session;
    type Flow: Flow;

    /// Decides what to do with a request, and rewrites it for the backend. `delayed` is true when the request
    /// returns after [`Decision::Delay`].
    fn on_request(
        &self,
        request: &mut Request,
        client: &Client,
        delayed: bool,
        now: Mono,
    ) -> Decision<Self::Session>;

    /// Takes the place of [`Handler::on_request`] for the rest of a request once a [`Decision::Await`] has produced
    /// `state`.
    fn on_resume(
        &self,
        state: &mut <Self::Session as Session>::State,
        request: &mut Request,
        client: &Client,
        delayed: bool,
        now: Mono,
    ) -> Decision<Self::Session>;

    /// The engine refused a request that was malformed, too large or too slow.
    fn on_invalid(&self, status: StatusCode);

    /// Chooses the first backend of a layer 4 connection or a UDP session. `None` closes the connection or
    /// drops the datagram. `server_name` is the SNI of a connection that is passed through.
    fn on_flow(&self, client: &Client, server_name: Option<&str>, now: Mono) -> Option<(Self::Flow, Target)>;

    /// How long a TCP connection waits before it asks again, or `None` to go on to [`Handler::on_flow`].
    fn flow_delay(&self, client: &Client, server_name: Option<&str>, now: Mono) -> Option<Duration>;

    /// Whether `peer` may name the client in a PROXY header.
    fn trusts(&self, peer: IpAddr) -> bool;

    /// The engine closed a connection for what it started with.
    fn on_rejected(&self, client: &Client, rejection: Rejection);

    /// Reports, once a second unless the worker is idle, how long ready tasks wait on this worker's event loop.
    fn on_queue_wait(&self, wait: Duration);
}

/// What to do with a request.
pub enum Decision<S: Session> {
    /// Forward it, starting with this attempt.
    Forward(S, S::Attempt),
    Reply(Reply),
    /// Respond with files.
    Serve(Box<Content>),
    /// Run this future, which must limit its own time, and pass its result to [`Handler::on_resume`]. It is dropped if
    /// the client disconnects.
    Await(Pin<Box<dyn Future<Output = Box<S::State>>>>),
    /// Ask again after this time.
    Delay(Duration),
    /// Read the whole body, of at most `max` bytes, and ask again with [`Request::is_buffered`].
    Buffer {
        max: u64,
        idle_timeout: Duration,
    },
}

/// The decisions about one forwarded request. It ends with exactly one of [`Session::give_up`] and
/// [`Session::on_end`].
pub trait Session {
    /// One try at one backend. An attempt that loses to a hedge is dropped without a callback.
    type Attempt: AsRef<Target>;
    /// What the handler keeps about a request from a [`Decision::Await`] until its last decision.
    type State: 'static;

    fn limits(&self) -> Limits;

    /// Until when a new attempt may wait for a backend slot, or `None` if it can start. Its delay and its timeouts count
    /// from the end of the wait.
    fn queued_until(&self, _attempt: &Self::Attempt) -> Option<Mono> {
        None
    }

    /// Ready when a queued attempt can start. The session may replace it by one for another backend.
    fn poll_slot(&mut self, _cx: &mut Context<'_>, _attempt: &mut Self::Attempt, _now: Mono) -> Poll<()> {
        Poll::Ready(())
    }

    /// A final response head arrived. Returns a retry, or `None` to relay the response. `replayable` says
    /// whether the engine can send the request again.
    fn on_response(
        &mut self,
        attempt: &mut Self::Attempt,
        response: &Response,
        replayable: bool,
        now: Mono,
    ) -> Option<Self::Attempt>;

    /// Whether to drop this attempt and its final response, and wait for another attempt that is still running. Asked
    /// only if there is one, before [`Session::on_response`].
    fn prefers_rival(&self, _attempt: &Self::Attempt, _response: &Response) -> bool {
        false
    }

    /// Whether [`Session::give_up`] has something better than the response that was just not retried.
    fn has_substitute(&self) -> bool {
        false
    }

    /// An attempt failed before the client received any of its response. Returns a retry, if any.
    fn on_failure(
        &mut self,
        attempt: &mut Self::Attempt,
        failure: &Failure,
        replayable: bool,
        now: Mono,
    ) -> Option<Self::Attempt>;

    /// When to call [`Session::hedge`] if no response has arrived.
    fn hedge_at(&self) -> Option<Mono>;

    /// Returns an attempt to run beside the current ones, and moves or clears [`Session::hedge_at`].
    fn hedge(&mut self, replayable: bool, now: Mono) -> Option<Self::Attempt>;

    /// This response goes to the client. The session may edit its fields.
    fn on_relay(&mut self, attempt: &Self::Attempt, response: &mut Response, now: Mono);

    /// The content coding to apply, asked after [`Session::on_relay`]. The session edits the fields, and the engine the
    /// framing.
    fn encoder(&mut self, _response: &mut Response) -> Option<Box<dyn Encoder>> {
        None
    }

    /// How many bytes of the response may be read ahead of a slow client.
    fn buffer_max(&self) -> u64 {
        0
    }

    /// The rest of the response is buffered, so the request no longer occupies its backend.
    fn on_received(&mut self, _attempt: &mut Self::Attempt, _now: Mono) {}

    /// Ready when a tunnel or a response that is under way must be cut. It ends with [`End::TimedOut`].
    fn poll_shutdown(&mut self, _cx: &mut Context<'_>, _attempt: &mut Self::Attempt) -> Poll<()> {
        Poll::Pending
    }

    /// Reports the body bytes sent to the client, after any encoding, just before [`Session::on_end`].
    fn on_sent(&mut self, _bytes: u64) {}

    /// A piece of the response body, before any encoding, goes to the client.
    fn on_data(&mut self, data: &[u8]);

    /// The request has become a stream, whose duration says nothing about load: the client uploads slowly, or
    /// the response of `relayed` is under way. Called at most once for each.
    fn on_stream(&mut self, relayed: Option<&mut Self::Attempt>, now: Mono);

    /// There is no response to relay. Returns what to send instead.
    fn give_up(self, error: &Error, now: Mono) -> Reply;

    /// The request ended. `relayed` is the attempt whose response the client received, if any.
    fn on_end(self, relayed: Option<Self::Attempt>, end: End, now: Mono);
}

/// The limits of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The longest silence of the side that the engine is waiting for.
    pub idle_timeout: Duration,
    /// When the response must have started. For gRPC, when it must have ended, if the client asked for that.
    pub deadline: Option<Mono>,
    /// Whether the request may be sent again after it may have reached a backend.
    pub idempotent: bool,
    /// The largest request body without a declared length. The handler checks declared lengths itself.
    pub body_max: Option<u64>,
    /// Whether [`Session::on_data`] must see the whole response body, which rules out splicing it.
    pub reads_response: bool,
    /// Whether to hold back the start of a response, so that the request can be retried if it is cut off.
    pub hold_response: bool,
}

/// Where and when one attempt goes.
#[derive(Debug, Clone)]
pub struct Target {
    pub endpoint: Arc<Endpoint>,
    /// Backoff before the attempt starts.
    pub delay: Duration,
    pub connect_timeout: Duration,
    /// The longest wait for the response, from the start of the attempt or the last piece of the request.
    pub try_timeout: Option<Duration>,
    /// Sent as `x-seawall-attempt`.
    pub number: retry::Attempt,
    /// Sent as `traceparent`, which the request must then lack.
    pub traceparent: Option<TraceParent>,
    /// The addresses for the PROXY header, if the endpoint sends one.
    pub client: Option<Arc<Addresses>>,
}

/// Why an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub kind: FailureKind,
    /// False if the backend cannot have acted on the request.
    pub reached: bool,
    /// For the log.
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The connection was refused, or its TLS handshake failed.
    Connect,
    /// This machine lacks a resource, such as a file descriptor or a port.
    Local,
    /// The connect timeout or the try timeout passed.
    Timeout,
    /// The idle timeout passed.
    Silent,
    /// The connection broke, or the response is malformed.
    Broken,
    /// A 502, 503 or 504 arrived while another attempt was still running, or the session has a substitute.
    Status,
}

impl Failure {
    /// How `detail` starts if the backend's port is closed or its host is unreachable.
    pub const CANNOT_CONNECT: &str = "cannot connect";

    pub fn new(kind: FailureKind, reached: bool, detail: impl ToString) -> Failure {
        Failure { kind, reached, detail: detail.to_string() }
    }
}

/// Why there is no response to relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The last attempt failed.
    Upstream(Failure),
    Deadline,
    /// The request body is malformed or incomplete.
    BadBody(String),
    /// The client went silent in the middle of the request body.
    BodyTimeout,
    BodyTooLarge,
    /// The memory for buffered request bodies is used up.
    BuffersFull,
    /// No backend slot became free in time.
    QueueTimeout,
}

impl Error {
    /// The standard response.
    #[must_use]
    pub fn problem(&self) -> Problem {
        let (status, code, message) = match self {
            Error::Upstream(Failure { kind: FailureKind::Timeout | FailureKind::Silent, .. }) => {
                (StatusCode::GATEWAY_TIMEOUT, "upstream_timeout", "no backend responded in time")
            }
            Error::Upstream(_) => {
                (StatusCode::BAD_GATEWAY, "bad_gateway", "no backend was reachable, or the connection broke")
            }
            Error::Deadline => {
                return Problem::deadline_exceeded("deadline exceeded before the request completed");
            }
            Error::BadBody(reason) => {
                return Problem::bad_request(format!("the request body is invalid: {reason}"))
                    .with_code("incomplete_body");
            }
            Error::BodyTimeout => {
                (StatusCode::REQUEST_TIMEOUT, "request_timeout", "the request body did not arrive in time")
            }
            Error::BodyTooLarge => (
                StatusCode::PAYLOAD_TOO_LARGE,
                "body_too_large",
                "the request body is larger than this route allows",
            ),
            Error::QueueTimeout => return Problem::overloaded("all backends are busy; retry shortly"),
            Error::BuffersFull => {
                return Problem::overloaded("too many request bodies are being buffered; retry shortly");
            }
        };
        Problem::new(status, code, message)
    }
}

/// How a request ended, if it did not end with [`Session::give_up`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The whole response was sent.
    Complete,
    /// The backend failed in the middle of the response body.
    Broken,
    /// The stream reached its idle timeout or deadline, or the session cut it, which is not the backend's failure.
    TimedOut,
    /// The client disconnected.
    Abandoned,
}
