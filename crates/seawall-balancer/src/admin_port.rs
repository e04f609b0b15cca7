//! Serves the admin port, and shuts it down without failing a request or holding the port.
//!
//! [`Server::serve`] keeps its socket until it has drained, and reports "draining" meanwhile. A successor needs
//! the port at once, or already shares it. So the server is dropped instead, which closes only the socket, and
//! each open connection ends with its next response.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use http::header::CONNECTION;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use seawall_net::access::{Level, Requirement};
use seawall_net::admission::Admission;
use seawall_net::exchange::{self, Exchange, Finish, Head, InlineResponse, Step, Upstream};
use seawall_net::host::{self, Host};
use seawall_net::listeners::Bound;
use seawall_net::ops::Ops;
use seawall_net::problem::Problem;
use seawall_net::server::{Limits, Server};
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Scope;
use seawall_policy::Mono;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Concurrency limit of the admin port, which serves only a few operators and tools.
const IN_FLIGHT_MAX: usize = 64;
/// How long an idle connection may still send a request, which may already be on its way.
const DRAIN_IDLE: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(10);

/// Answers the operational endpoints in place of the server, which cannot close a connection after them.
struct Endpoints {
    tasks: Tasks,
    running: Ops,
    /// Never reports "draining": during an upgrade the address stays ready, and after SIGTERM the next
    /// connection is refused.
    stopping: Ops,
}

impl Endpoints {
    fn handle(&self, method: &Method, path: &str, headers: &HeaderMap) -> Option<Response> {
        let response = self.running.handle_request(method, path, headers)?;
        if self.tasks.is_stopping() {
            self.stopping.handle_request(method, path, headers)
        } else {
            Some(response)
        }
    }
}

impl Exchange for Endpoints {
    type Held = Infallible;

    fn system(&self) -> &'static str {
        "balancer"
    }

    fn requirement(&self, method: &Method, path: &str) -> Requirement {
        Requirement::of_ops(path).unwrap_or_else(|| match path {
            "/backends" | "/routes" | "/explain" if method.is_safe() => Requirement::Level(Level::Read),
            "/traffic" if method.is_safe() => Requirement::Level(Level::Metrics),
            "/anycast" | "/kernel-l4" if method.is_safe() => Requirement::Level(Level::Read),
            "/anycast/withdraw" | "/anycast/announce" => Requirement::Operator(Level::Admin),
            "/backends/drain" | "/backends/weight" => Requirement::Operator(Level::Write),
            "/geodns" if method.is_safe() => Requirement::Level(Level::Read),
            "/geodns/drain" | "/rates" => Requirement::Operator(Level::Write),
            // The configuration can hold secrets, such as a header that a route adds.
            _ if path == "/config" || path.starts_with("/config/") => Requirement::Operator(Level::Admin),
            _ => Requirement::Unlisted,
        })
    }

    fn on_head(&self, _: &Head<'_>, _: Mono, _: &mut InlineResponse) -> exchange::Next<Infallible> {
        exchange::Next::General
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }

    /// The operational endpoints stay available when the port is at its limit.
    fn refused(&self, head: &Head<'_>, problem: Problem) -> Response {
        self.handle(head.method, head.path, head.headers).unwrap_or_else(|| problem.into_response())
    }
}

async fn respond(State(endpoints): State<Arc<Endpoints>>, request: Request, next: Next) -> Response {
    let mut response = match endpoints.handle(request.method(), request.uri().path(), request.headers()) {
        Some(response) => response,
        // A change to this process would be acknowledged and lost.
        None if endpoints.tasks.is_stopping() && !request.method().is_safe() => {
            let detail = "this process is stopping; send the request again on a new connection";
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "stopping", detail).into_response()
        }
        None => next.run(request).await,
    };
    if endpoints.tasks.is_stopping() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Serves `api` until the system stops, frees the port, and waits for the open requests.
pub(crate) async fn serve(bound: Bound, api: Router, state: watch::Receiver<host::State>, host: &Host) {
    // These tasks are never told to stop, and count only this port's connections.
    let own = Host { tasks: Tasks::new(Handle::current()), ..host.clone() };
    let endpoints = Arc::new(Endpoints {
        tasks: host.tasks.clone(),
        running: Ops::new("balancer", state.clone(), host),
        stopping: Ops::new("balancer", state, &own),
    });
    let admission = Admission::new(IN_FLIGHT_MAX, &host.metrics);
    let server = Server {
        exchange: endpoints.clone(),
        general: api.layer(from_fn_with_state(endpoints, respond)),
        admission: admission.clone(),
        limits: Limits::default(),
        ops: None,
    };
    // The request metrics describe the clients' traffic. Probes and scrapes would hide that there is none.
    let own = Host { metrics: Scope::new("balancer"), ..own };
    let addr = bound.addr;
    let grace = tokio::select! {
        _ = server.serve(bound, &own) => Duration::ZERO,
        grace = host.tasks.stopping() => grace,
    };
    host.listeners.release_tcp(addr);
    let idle_until = host.clock.now() + DRAIN_IDLE;
    let drained = async {
        while own.tasks.connections() > 0 && (host.clock.now() < idle_until || admission.in_flight() > 0) {
            sleep(DRAIN_POLL).await;
        }
    };
    drop(timeout(grace, drained).await);
}
