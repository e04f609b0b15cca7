//! HTTP/1.1 client with a connection pool per address.
//!
//! ## Connection reuse
//!
//! A connection is reused only after its response body was read to the end. One with unread bytes or a
//! cancelled request is closed. The idle timeout is shorter than that of our servers, because a request sent
//! on a closing connection is lost.
//!
//! ## Transparent retry
//!
//! The peer may have just closed a pooled connection. The client retries once on a new connection if the
//! connection was reused, no response byte arrived, and the request is safe to resend: either none of it was
//! written, or it is buffered and idempotent (RFC 9110 §9.2.2). All other failures are returned to the
//! caller.
//!
//! ## Why the pool is not `hyper-util`'s
//!
//! Its pooled client does not return an unsent request, so a streamed body would be lost when connecting fails. Its
//! errors do not say whether the connection was reused, and a request cannot ask for a new connection; the retry needs
//! both. It also has no connect timeout per request and no limit on addresses.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use seawall_policy::{Clock, Mono, Outcome};
use tokio::time::timeout;

use crate::host::Host;
use crate::idempotency;
use crate::tasks::Tasks;
use crate::trace::{Kind, Span};
use crate::transport::Connector;

/// Idle connections kept per address; more are closed.
const IDLE_PER_ADDR_MAX: usize = 256;
/// Maximum addresses in the pool. Connections to further addresses are not pooled.
const ADDRS_MAX: usize = 16_384;
/// Below the 30 s after which our own servers close an idle connection.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// Upper bound on the connect timeout, regardless of the request timeout.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Wait for a pooled connection to become ready. After its last response it is ready immediately or never.
const READY_MAX: Duration = Duration::from_millis(50);

/// A pooled HTTP/1.1 client. Cheap to clone; create one per incarnation of a system.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

struct Inner {
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    connector: Connector,
    idle: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    by_addr: HashMap<SocketAddr, Vec<Idle>>,
    last_sweep: Mono,
}

struct Idle {
    sender: SendRequest<Body>,
    since: Mono,
}

/// An attempt that produced no response.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ClientError {
    /// The outcome to report to policies.
    pub outcome: Outcome,
    /// False if the server cannot have received any of the request.
    pub reached: bool,
    /// The last attempt sent nothing, so another server may be tried. If `reached` is also true, an earlier attempt
    /// was sent, and the request is idempotent.
    pub may_fail_over: bool,
    message: &'static str,
    #[source]
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl ClientError {
    fn new(outcome: Outcome, reached: bool, message: &'static str) -> ClientError {
        ClientError { outcome, reached, may_fail_over: !reached, message, source: None }
    }

    fn timed_out() -> ClientError {
        ClientError::new(Outcome::Timeout, true, "timed out waiting for the response")
    }
}

/// An extension of the response to a request that was sent twice. The server may have processed both attempts.
#[derive(Debug, Clone, Copy)]
pub struct Resent;

/// A request body: either buffered and replayable, or streamed and consumed by the first attempt that sends
/// it.
#[derive(Debug)]
pub enum Payload {
    /// Buffered in memory.
    Kept(Bytes),
    /// Streamed from its source; `None` once sending has started.
    Stream(Option<Body>),
}

impl Payload {
    /// Whether another attempt could send the whole body.
    #[must_use]
    pub fn is_replayable(&self) -> bool {
        !matches!(self, Payload::Stream(None))
    }

    fn take(&mut self) -> Body {
        match self {
            Payload::Kept(bytes) => Body::from(bytes.clone()),
            Payload::Stream(body) => body.take().unwrap_or_default(),
        }
    }
}

impl Client {
    /// A client without TLS, whose connections are driven by `tasks`.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, tasks: Tasks) -> Client {
        Client::with_connector(clock, tasks, Connector::default())
    }

    /// A client for calls to other Seawall processes; see [`Connector::peers`].
    #[must_use]
    pub fn for_peers(host: &Host) -> Client {
        Client::with_connector(host.clock.clone(), host.tasks.clone(), host.node().connector())
    }

    /// A client that opens its connections with `connector`.
    #[must_use]
    pub fn with_connector(clock: Arc<dyn Clock>, tasks: Tasks, connector: Connector) -> Client {
        Client(Arc::new(Inner { clock, tasks, connector, idle: Mutex::default() }))
    }

    /// A client with the same settings, whose connections this one cannot take.
    #[must_use]
    pub fn with_own_pool(&self) -> Client {
        Client::with_connector(self.0.clock.clone(), self.0.tasks.clone(), self.0.connector.clone())
    }

    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// No complete response within `total_timeout`, or a body longer than `body_max` bytes.
    pub async fn call(
        &self,
        addr: SocketAddr,
        request: Request<Bytes>,
        total_timeout: Duration,
        body_max: usize,
    ) -> Result<Response<Bytes>, ClientError> {
        let response_future = async {
            let (head, body) = request.into_parts();
            let connect_timeout = total_timeout.min(CONNECT_MAX);
            let response =
                self.send(addr, head, &mut Payload::Kept(body), connect_timeout, total_timeout).await?;
            let (head, body) = response.into_parts();
            match Limited::new(body, body_max).collect().await {
                Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
                Err(_) => {
                    Err(ClientError::new(Outcome::Failed, true, "the response is incomplete or too large"))
                }
            }
        };
        timeout(total_timeout, response_future).await.unwrap_or_else(|_| Err(ClientError::timed_out()))
    }

    /// Sends a request and returns once the response head arrives. If connecting fails, `payload` is left
    /// intact for another attempt.
    ///
    /// # Errors
    /// No connection within `connect_timeout`, or no response head within `response_timeout`. Both are
    /// measured from the call.
    pub async fn send(
        &self,
        addr: SocketAddr,
        mut head: http::request::Parts,
        payload: &mut Payload,
        connect_timeout: Duration,
        response_timeout: Duration,
    ) -> Result<Response<ResponseBody>, ClientError> {
        let span = Span::start(Kind::Client, "HTTP");
        span.set_http_method(&head.method);
        span.set_server(addr);
        if self.0.connector.sends_trace_context {
            span.write_headers(&mut head.headers);
        }
        // Stands if the caller stops waiting.
        span.fail("cancelled");
        let response_future = self.send_untimed(addr, head, payload, connect_timeout);
        let result = timeout(response_timeout, response_future)
            .await
            .unwrap_or_else(|_| Err(ClientError::timed_out()));
        match &result {
            Ok(response) => span.set_http_status(Kind::Client, response.status()),
            Err(error) => span.fail(error.outcome.as_str()),
        }
        result
    }

    async fn send_untimed(
        &self,
        addr: SocketAddr,
        head: http::request::Parts,
        payload: &mut Payload,
        connect_timeout: Duration,
    ) -> Result<Response<ResponseBody>, ClientError> {
        let (sender, reused) = match self.checkout(addr).await {
            Some(pooled) => (pooled, true),
            None => (self.connect(addr, connect_timeout).await?, false),
        };
        let retry_head = (reused && is_idempotent(&head)).then(|| head.clone());
        let first = self.exchange(addr, sender, Request::from_parts(head, payload.take())).await;
        let failure = match first {
            Ok(response) => return Ok(response),
            Err(failure) => failure,
        };
        let request = match (failure.request, retry_head) {
            // None of the request was written.
            (Some(request), _) if reused => *request,
            (None, Some(head))
                if failure.error.outcome == Outcome::Unreachable && payload.is_replayable() =>
            {
                Request::from_parts(head, payload.take())
            }
            _ => return Err(failure.error),
        };

        let was_sent = failure.error.reached;
        let after_first = |error: ClientError| ClientError { reached: was_sent || error.reached, ..error };
        let fresh = self.connect(addr, connect_timeout).await.map_err(after_first)?;
        let mut response =
            self.exchange(addr, fresh, request).await.map_err(|failure| after_first(failure.error))?;
        if was_sent {
            response.extensions_mut().insert(Resent);
        }
        Ok(response)
    }

    async fn exchange(
        &self,
        addr: SocketAddr,
        mut sender: SendRequest<Body>,
        request: Request<Body>,
    ) -> Result<Response<ResponseBody>, FailedAttempt> {
        match sender.try_send_request(request).await {
            Ok(response) => {
                let (client, sender) = (self.clone(), Some(sender));
                Ok(response.map(|body| ResponseBody { body, has_ended: false, client, addr, sender }))
            }
            Err(mut e) => {
                let request = e.take_message().map(Box::new);
                let source = e.into_error();
                // A malformed response (bad framing, truncated head) still proves that the peer is alive.
                let outcome = if source.is_parse() { Outcome::Failed } else { Outcome::Unreachable };
                let error = ClientError {
                    outcome,
                    reached: request.is_none(),
                    may_fail_over: request.is_some(),
                    message: "the connection failed before a response arrived",
                    source: Some(source.into()),
                };
                Err(FailedAttempt { error, request })
            }
        }
    }

    async fn connect(
        &self,
        addr: SocketAddr,
        connect_timeout: Duration,
    ) -> Result<SendRequest<Body>, ClientError> {
        let unreachable = |message| ClientError::new(Outcome::Unreachable, false, message);
        let stream = match timeout(connect_timeout, self.0.connector.connect(addr)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(e)) => {
                return Err(ClientError { source: Some(e.into()), ..unreachable("cannot connect") });
            }
            Err(_) => return Err(ClientError::new(Outcome::Timeout, false, "timed out connecting")),
        };
        let (sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|_| unreachable("the connection failed during the handshake"))?;
        self.0.tasks.connection("http-client", async move {
            // A connection error also reaches the caller that is waiting for a response.
            drop(connection.await);
        });
        Ok(sender)
    }

    async fn checkout(&self, addr: SocketAddr) -> Option<SendRequest<Body>> {
        let find = async {
            loop {
                let mut idle = {
                    let mut pool = self.0.idle.lock().unwrap_or_else(PoisonError::into_inner);
                    pool.by_addr.get_mut(&addr)?.pop()?
                };
                let fresh = self.0.clock.now() - idle.since < IDLE_MAX;
                if fresh && idle.sender.ready().await.is_ok() {
                    return Some(idle.sender);
                }
            }
        };
        // One timeout covers all candidates, since opening a new connection is cheap.
        timeout(READY_MAX, find).await.ok().flatten()
    }

    fn checkin(&self, addr: SocketAddr, sender: SendRequest<Body>) {
        if sender.is_closed() {
            return;
        }
        let now = self.0.clock.now();
        let mut pool = self.0.idle.lock().unwrap_or_else(PoisonError::into_inner);
        pool.sweep(now);
        if pool.by_addr.len() >= ADDRS_MAX && !pool.by_addr.contains_key(&addr) {
            return;
        }
        // LIFO: the newest connection is reused first, so the oldest ones expire.
        let idle = pool.by_addr.entry(addr).or_default();
        if idle.len() < IDLE_PER_ADDR_MAX {
            idle.push(Idle { sender, since: now });
        }
    }
}

impl Pool {
    /// Drops expired idle connections, including those to addresses no longer in use.
    fn sweep(&mut self, now: Mono) {
        if now - self.last_sweep < IDLE_MAX {
            return;
        }
        self.last_sweep = now;
        self.by_addr.retain(|_, idle| {
            idle.retain(|i| now - i.since < IDLE_MAX && !i.sender.is_closed());
            !idle.is_empty()
        });
    }
}

fn is_idempotent(head: &http::request::Parts) -> bool {
    head.method.is_idempotent() || head.headers.get(idempotency::KEY).is_some_and(|key| !key.is_empty())
}

/// A failed attempt, with the request if none of it was written.
struct FailedAttempt {
    error: ClientError,
    request: Option<Box<Request<Body>>>,
}

/// A response body. Returns its connection to the pool on drop if it was read to the end.
pub struct ResponseBody {
    body: Incoming,
    /// End of stream was seen. A chunked body gives no other indication.
    has_ended: bool,
    client: Client,
    addr: SocketAddr,
    sender: Option<SendRequest<Body>>,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        self.has_ended |= matches!(polled, Poll::Ready(None));
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended || self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        // Only after a fully read body do the next bytes belong to the next response.
        if http_body::Body::is_end_stream(self)
            && let Some(sender) = self.sender.take()
        {
            self.client.checkin(self.addr, sender);
        }
    }
}

#[doc(hidden)]
#[deprecated = "use `ResponseBody`"]
pub type Reply = ResponseBody;
