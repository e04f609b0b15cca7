//! The HTTP server behind every port: reads request heads, calls an [`Exchange`], and moves the bytes. Built
//! on hyper, which `simple` bypasses for plain GETs on a port that mostly responds from memory.
//!
//! It applies only the checks that all ports share, in this order and for both the fast path and the router:
//! limits, authorization, operational endpoints, admission control.

mod accepting;
mod body;
mod compat;
mod connected;
mod guard;
mod handoff;
mod handshake;
mod head;
mod header_name;
mod held;
mod metrics;
mod pace;
mod parse_errors;
mod simple;
mod upgrade;

use std::cell::Cell;
use std::convert::Infallible;
use std::mem;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::response::IntoResponse;
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, SERVER};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use seawall_policy::admission::{AdmissionRequest, Rejection};
use seawall_policy::priority::{self, Priority};
use seawall_policy::{Clock, Mono};
use tokio::sync::watch;
use tower::ServiceExt;

use crate::access::{ClientAddr, Hop, Level, Requirement};
use crate::admission::{Admission, AdmissionPermit, Admitted};
use crate::client::Client;
use crate::exchange::{Exchange, InlineResponse, Next};
use crate::host::{Drained, Host};
use crate::listeners::Bound;
use crate::node::Node;
use crate::ops::Ops;
use crate::problem::Problem;
use crate::tasks::Tasks;
use crate::trace::{self, Kind, Span, Tracer};
use crate::transport::Connector;
use accepting::accept;
pub use connected::Connected;
use connected::Connections;
use guard::{Guard, Verdict};
use handoff::{HandoffStream, ReturnPoint, Socket};
use handshake::Remote;
pub use metrics::RequestMetrics;
use metrics::Untimed;
use pace::Pacer;
use parse_errors::ParseErrorStream;
/// Public only for the fuzzer.
#[doc(hidden)]
pub use simple::parse as parse_simple;
use upgrade::PendingUpgrade;

/// The limits of an HTTP port.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum open connections. Further ones wait in the kernel's accept queue.
    pub connections_max: usize,
    /// Maximum headers per request; more get 431.
    pub headers_max: usize,
    /// Timeout for receiving a request head. Also the idle timeout of a connection.
    pub head_timeout: Duration,
    /// The time limit for a request, unless the client sets a shorter one.
    pub deadline: Duration,
    /// Whether to respond to clients that have shut down their sending side. If false, such a client counts
    /// as disconnected and its request is cancelled immediately, which suits long polling.
    pub half_close: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections_max: 9_000,
            headers_max: 100,
            head_timeout: Duration::from_secs(30),
            deadline: Duration::from_secs(10),
            half_close: true,
        }
    }
}

/// Number of headers that hyper parses without allocating.
const INLINE_HEADERS_MAX: usize = 100;
/// Maximum size of a request head; a larger one gets 431.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// After a stop is requested, the port keeps serving normally for this long (at most a quarter of the grace
/// period), so that load balancers can notice.
const LAME_DUCK_MAX: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(10);

/// A request extension: the connection presented a node's certificate. The request may still be a client's that a
/// balancer forwards.
#[derive(Debug, Clone, Copy)]
pub struct FromPeer;

/// One HTTP port.
pub struct Server<E> {
    /// The system's request callbacks.
    pub exchange: Arc<E>,
    /// The router for requests that the exchange passes on with [`Next::General`].
    pub general: Router,
    /// Admission control.
    pub admission: Arc<Admission>,
    /// The port's limits.
    pub limits: Limits,
    /// The operational endpoints; `None` on ports that proxy other traffic.
    pub ops: Option<Ops>,
}

struct Port<E> {
    server: Server<E>,
    clock: Arc<dyn Clock>,
    client: Client,
    node: Node,
    guard: Guard,
    handshakes: Pacer,
    tasks: Tasks,
    connections: Arc<Connections>,
    metrics: RequestMetrics,
    /// True once connections should close after their current request.
    draining: watch::Sender<bool>,
    /// The same value, for reading without a lock.
    is_draining: AtomicBool,
}

/// Holds a connection's accepted upgrade until HTTP has finished.
type UpgradeSlot = Mutex<Option<PendingUpgrade>>;

impl<E: Exchange> Server<E> {
    /// Serves until the system is told to stop, then drains within the grace period.
    pub async fn serve(self, bound: Bound, host: &Host) -> Drained {
        self.serve_on(&bound, host).await
    }

    /// Like [`Server::serve`], for a caller that needs the socket afterwards.
    pub async fn serve_on(mut self, bound: &Bound, host: &Host) -> Drained {
        self.general = trace::record_routes(self.general, host);
        let port = self.into_port(bound, host);
        let grace = tokio::select! {
            never = accept(&port, bound) => match never {},
            grace = host.tasks.stopping() => grace,
        };
        let lame_duck = LAME_DUCK_MAX.min(grace / 4);
        // `accept` never returns, so new and existing clients are served until the timeout.
        drop(tokio::time::timeout(lame_duck, accept(&port, bound)).await);
        port.is_draining.store(true, Ordering::Release);
        port.draining.send_replace(true);
        let drained = async {
            while port.connections.open() > 0 {
                tokio::time::sleep(DRAIN_POLL).await;
            }
        };
        drop(tokio::time::timeout(grace.saturating_sub(lame_duck), drained).await);
        Drained { left: port.connections.open() }
    }

    /// Completes TLS handshakes and responds to probes, and keeps every other connection for up to 10 s for this
    /// process's next server on the address; after that this server's router gets its request. If they waited in the
    /// kernel's queue, a balancer would treat the process as hung.
    pub async fn hold(self, bound: &Bound, host: &Host) -> Infallible {
        accepting::hold(&self.into_port(bound, host), bound).await
    }

    fn into_port(self, bound: &Bound, host: &Host) -> Arc<Port<E>> {
        let connector = Connector::default().with_trace_context(host.node().tracer.is_some());
        Arc::new(Port {
            connections: Connections::new(self.limits.connections_max),
            metrics: RequestMetrics::new(&host.metrics),
            server: self,
            clock: host.clock.clone(),
            client: Client::with_connector(host.clock.clone(), host.tasks.clone(), connector),
            node: host.node().clone(),
            guard: Guard::new(bound, &host.listeners),
            handshakes: Pacer::new(host.workers),
            tasks: host.tasks.clone(),
            draining: watch::Sender::new(false),
            is_draining: AtomicBool::new(false),
        })
    }
}

/// Serves requests with hyper until the connection closes, is upgraded, or is returned for [`simple`] to continue.
/// `prepared` is the response to the first request, if that has been handled already.
async fn serve_http<E: Exchange>(
    port: &Port<E>,
    socket: Socket,
    prepared: Option<Response<Body>>,
    remote: Remote,
    upgrade: &UpgradeSlot,
) -> hyper::Result<Option<Socket>> {
    let limits = &port.server.limits;
    let has_request = Arc::new(AtomicBool::new(false));
    let return_point = Arc::new(ReturnPoint::default());
    let stream = ParseErrorStream::new(HandoffStream::new(socket, return_point.clone()), has_request.clone());
    let prepared = Cell::new(prepared);
    let service = service_fn(move |request: Request<Incoming>| {
        has_request.store(true, Ordering::Release);
        let number = return_point.begin_request();
        let is_last = port.server.exchange.is_mostly_inline() && simple::is_simple(&request);
        if is_last && limits.half_close {
            return_point.set(number);
        }
        let deferred = (is_last && !limits.half_close).then(|| return_point.clone());

        let mut request =
            request.map(|body| if body.is_end_stream() { Body::empty() } else { Body::new(body) });
        let prepared = prepared.take();
        async move {
            let response = match prepared {
                Some(response) => response,
                None => port.handle(&mut request, remote, upgrade).await,
            };
            // If the response closes the connection, hyper must do that.
            let deferred = deferred.filter(|_| !response.headers().contains_key(CONNECTION));
            Ok::<_, Infallible>(match deferred {
                Some(point) => response.map(|body| point.set_after(number, body)),
                None => response,
            })
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(limits.head_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .half_close(limits.half_close)
        .keep_alive(!port.is_draining());
    if limits.headers_max > INLINE_HEADERS_MAX {
        http.max_headers(limits.headers_max);
    }
    let mut serving = http.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let mut draining = port.draining.subscribe();
    let result = tokio::select! {
        // hyper closes at once if it is shut down before it has read anything.
        biased;
        result = &mut serving => result,
        () = async { drop(draining.wait_for(|draining| *draining).await) } => {
            std::pin::Pin::new(&mut serving).graceful_shutdown();
            (&mut serving).await
        }
    };
    match serving.into_parts().map(|parts| (parts.io.into_inner().into_stream(), parts.read_buf)) {
        Some((stream, buffered)) if stream.is_returned() => Ok(Some(stream.into_socket(&buffered))),
        _ => result.map(|()| None),
    }
}

impl<E: Exchange> Port<E> {
    fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    /// Leaves in `request` either the request, so that its memory can be reused, or the default one.
    async fn handle(
        &self,
        request: &mut Request<Body>,
        remote: Remote,
        upgrade: &UpgradeSlot,
    ) -> Response<Body> {
        let start = self.clock.now();
        let span =
            self.node.tracer.as_ref().map_or_else(Span::default, |tracer| self.start_span(tracer, request));
        let is_counted = !self.is_operational(request.uri().path());
        let dispatching = pin!(self.dispatch(request, start, remote, upgrade));
        let mut response = match span.run(dispatching).await {
            Ok(response) => response,
            Err(problem) => problem.into_response(),
        };
        span.set_http_status(Kind::Server, response.status());
        if is_counted {
            let is_timed = response.extensions().get::<Untimed>().is_none();
            self.metrics.record(response.status(), is_timed.then(|| self.clock.now().since(start)));
        }
        // Keep a backend's own `Server` header.
        response.headers_mut().entry(SERVER).or_insert(HeaderValue::from_static("seawall"));
        response
    }

    /// Probes are left out of the request metrics, even if they are refused: they would look like traffic on an idle
    /// port, and like errors on one that is not ready.
    fn is_operational(&self, path: &str) -> bool {
        path == crate::degradation::PATH || (self.server.ops.is_some() && Requirement::of_ops(path).is_some())
    }

    /// Inert for the operational endpoints, whose probes would outnumber the real traces.
    #[inline(never)]
    fn start_span(&self, tracer: &Tracer, request: &Request<Body>) -> Span {
        let (exchange, path) = (&self.server.exchange, request.uri().path());
        if Requirement::of_ops(path).is_some() {
            return Span::default();
        }
        let span =
            tracer.server_span(exchange.system(), "HTTP", trace::Context::from_headers(request.headers()));
        if span.is_recording() {
            span.set_http_method(request.method());
            span.set_http_protocol(request.version(), self.node.tls.is_some());
            if let Some(template) = exchange.route_template(path) {
                span.set_http_route(&template);
            }
        }
        span
    }

    async fn dispatch(
        &self,
        request: &mut Request<Body>,
        now: Mono,
        remote: Remote,
        upgrade: &UpgradeSlot,
    ) -> Result<Response<Body>, Problem> {
        let peer = remote.addr;
        // First reject requests that no legitimate client sends.
        head::check(request, self.server.limits.headers_max)?;
        let exchange = &*self.server.exchange;
        // Before admission, so that unauthenticated clients cannot take permits from authorized ones.
        let verdict = match self.guard.check(self.requirement(request), request, peer, exchange) {
            Ok(verdict) => verdict,
            Err(denial) => return Ok(exchange.denied(request.uri().path(), request.headers(), *denial)),
        };
        let is_summary = matches!(verdict, Verdict::Summary);
        let redact =
            |response| if is_summary { summarize_readiness(response, exchange.system()) } else { response };
        // The operational endpoints stay available when everything else is shed.
        let ops = self.server.ops.as_ref();
        if let Some(response) =
            ops.and_then(|o| o.handle_request(request.method(), request.uri().path(), request.headers()))
        {
            return Ok(redact(response));
        }
        let controls = head::Controls::of(request.headers());
        let deadline = controls.deadline(now, self.server.limits.deadline)?;
        let requested = controls.priority()?;
        let head = head::view(request, peer, controls.attempt()?, deadline.at)?;
        let priority = exchange.priority(&head).lowered_to(requested);
        let admission = AdmissionRequest { deadline: Some(deadline), ..AdmissionRequest::new(priority) };
        let permit = match self.admit(admission, now).await {
            Ok(permit) => permit,
            Err(problem) => return Ok(redact(exchange.refused(&head, problem))),
        };
        let mut out = InlineResponse::default();
        let hop = Hop { ip: peer.ip(), is_tls: self.node.tls.is_some(), is_peer: remote.is_peer };
        let client = ClientAddr::resolve(hop, request.headers(), &self.node.trusted_proxies);
        let next = match verdict {
            Verdict::Granted { is_partial: true, ref grant } => {
                exchange.on_partial_head(&head, grant, &mut out)
            }
            _ => exchange.on_request(&head, client, now, &mut out),
        };
        match next {
            Next::Replied => Ok(redact(out.into())),
            Next::Refuse(problem) => Err(problem),
            Next::Upgrade(on_upgrade) => {
                let pending = PendingUpgrade::accept(request, on_upgrade, permit)?;
                *upgrade.lock().unwrap_or_else(PoisonError::into_inner) = Some(pending);
                Ok(InlineResponse { status: StatusCode::SWITCHING_PROTOCOLS, body: Bytes::new(), ..out }
                    .into())
            }
            Next::General => {
                let admitted = Admitted::new(permit);
                // A slowly sent body holds a permit, so bound it by the deadline.
                let body_timeout = deadline.remaining(now);
                let mut request = mem::take(request).map(|b| body::with_timeout(b, body_timeout));
                request.extensions_mut().insert(admitted.clone());
                request.extensions_mut().insert(deadline);
                describe_caller(&mut request, client, remote);
                if let Some(connection) = self.guard.local_connection(remote.addr) {
                    request.extensions_mut().insert(connection);
                }
                if let Verdict::Granted { grant, .. } = verdict {
                    request.extensions_mut().insert(grant);
                }
                let Ok(mut response) = self.server.general.clone().oneshot(request).await;
                if admitted.is_released() {
                    response.extensions_mut().insert(Untimed);
                }
                Ok(redact(response).map(|b| body::with_permit(b, admitted)))
            }
            Next::Forward(target, held) => {
                let mut request = mem::take(request);
                // Propagate the priority, so that backends shed the request as early as this server does.
                if priority > Priority::P0 {
                    let value = HeaderValue::from_static(priority.as_str());
                    request.headers_mut().insert(priority::HEADER, value);
                }
                describe_caller(&mut request, client, remote);
                Box::pin(self.forward(request, peer, deadline, target, held, permit)).await
            }
        }
    }

    fn requirement(&self, request: &Request<Body>) -> Requirement {
        let path = request.uri().path();
        match Requirement::of_ops(path) {
            Some(requirement) if self.server.ops.is_some() => requirement,
            _ if path == crate::degradation::PATH => Requirement::Operator(Level::Admin),
            _ => self.server.exchange.requirement(request.method(), path),
        }
    }

    /// Acquires a permit, immediately or after the short delay that the shedder imposes. A waiting request
    /// holds only its connection, so `connections_max` bounds their number.
    async fn admit(&self, mut request: AdmissionRequest, now: Mono) -> Result<AdmissionPermit, Problem> {
        let admission = &self.server.admission;
        match admission.admit(&request, now) {
            Err(Rejection::Later(at)) if request.deadline.is_none_or(|deadline| at < deadline.at) => {
                tokio::time::sleep(at.since(now)).await;
                request.waited = true;
                let now = self.clock.now();
                admission.admit(&request, now).map_err(|rejection| admission.reject(rejection, now))
            }
            result => result.map_err(|rejection| admission.reject(rejection, now)),
        }
    }
}

/// Adds the extensions that say where a request comes from.
fn describe_caller<B>(request: &mut Request<B>, client: ClientAddr, remote: Remote) {
    let extensions = request.extensions_mut();
    extensions.insert(client);
    extensions.insert(ConnectInfo(remote.addr));
    if remote.is_peer {
        extensions.insert(FromPeer);
    }
}

/// Reduces a response of `/-/ready` to its verdict. The rest can hold panic messages and internal addresses.
fn summarize_readiness(mut response: Response<Body>, system: &str) -> Response<Body> {
    let status = response.status();
    if matches!(status, StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE) {
        response.headers_mut().remove(CONTENT_LENGTH);
        *response.body_mut() =
            serde_json::json!({ "system": system, "ready": status.is_success() }).to_string().into();
    }
    response
}
