//! Hides from HTTP clients that a system restarts to reopen its shards.
//!
//! New connections wait for the successor: in the kernel's queue at first, and then [held](Server::hold). Open ones
//! belong to the old incarnation. Closing them would fail the requests on their way, and a balancer retries neither a
//! plain POST nor on its only backend. So the old incarnation keeps them, and passes their requests to its successor
//! within the process:
//!
//! | the request | is |
//! |---|---|
//! | arrives after the set became outdated | served by the successor |
//! | failed, and is idempotent or was not applied | served again by the successor |
//! | failed otherwise, or with [`NO_RETRY`] | given that failure as its response |
//!
//! Each such response closes its connection. The supervisor keeps the old runtime for a few seconds if
//! [`is_relaying`], so a system that uses a [`Relay`] must hold nothing that its successor needs once it has ended.

mod recording;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::header::CONNECTION;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use seawall_net::exchange::Exchange;
use seawall_net::host::{self, Drained, Host};
use seawall_net::listeners::Bound;
use seawall_net::ops::Ops;
use seawall_net::problem::Problem;
use seawall_net::server::Server;
use seawall_net::tasks::Tasks;
use seawall_net::{idempotency, trace};
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use seawall_store::{Outdated, ShardSet};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

use self::recording::Recording;
use crate::NO_RETRY;
use crate::ownership::forward::add_key;

/// How long a request waits for the successor, unless its deadline is sooner. One that takes longer to start is
/// waiting for its database, and the client had better try another instance.
pub const WAIT_MAX: Duration = Duration::from_secs(3);
/// The same after a cutover. Every instance reopens then, and one in another region needs dozens of round trips.
pub const CUTOVER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Most reopenings are over sooner, and no new probe sees them. A balancer waits 1 s for a handshake or a probe.
const HOLD_AFTER: Duration = Duration::from_millis(250);
/// How long new connections are accepted for a successor. Covers a few cutovers in a row, as in a rebalance.
pub const HOLD_MAX: Duration = Duration::from_secs(15);
/// Successors tried per request, in case one is outdated as soon as it has started.
const ATTEMPTS_MAX: usize = 3;

/// By bound address. Like the sockets, they belong to the process.
static PORTS: Mutex<BTreeMap<SocketAddr, Arc<Port>>> = Mutex::new(BTreeMap::new());

struct Port {
    system: &'static str,
    /// `None` between two incarnations.
    current: watch::Sender<Option<Arc<Incarnation>>>,
}

struct Incarnation {
    router: Router,
    tasks: Tasks,
    set: ShardSet,
}

/// Serves a system's HTTP ports across a reopening of its shard set.
#[derive(Clone)]
pub struct Relay {
    set: ShardSet,
    host: Host,
    keys: Keys,
}

/// What the system does with idempotency keys.
#[derive(Clone, Copy)]
struct Keys {
    /// The paths on which a request with a key may be repeated.
    accepted: fn(&str) -> bool,
    are_generated: bool,
}

/// Whether an incarnation of `system` has ended because of an outdated set, and its successor does not serve yet.
#[must_use]
pub fn is_relaying(system: &str) -> bool {
    ports().values().any(|port| port.system == system && port.current.borrow().is_none())
}

fn ports() -> MutexGuard<'static, BTreeMap<SocketAddr, Arc<Port>>> {
    PORTS.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Relay {
    /// A relay for the incarnation that has opened `set`.
    #[must_use]
    pub fn new(set: &ShardSet, host: &Host) -> Relay {
        Relay {
            set: set.clone(),
            host: host.clone(),
            keys: Keys { accepted: |_| false, are_generated: false },
        }
    }

    /// Gives writes an idempotency key if they have none, so that one that was partly applied can be served again.
    /// `accepts_key` says for which paths a request with a key may be repeated.
    #[must_use]
    pub fn with_generated_keys(self, accepts_key: fn(&str) -> bool) -> Relay {
        Relay { keys: Keys { accepted: accepts_key, are_generated: true }, ..self }
    }

    /// Declares that the system applies a request with a client's idempotency key only once, on every path.
    #[must_use]
    pub fn with_client_keys(self) -> Relay {
        self.with_client_keys_on(|_| true)
    }

    /// Like [`Relay::with_client_keys`], but only on the paths for which `accepts_key` is true.
    #[must_use]
    pub fn with_client_keys_on(self, accepts_key: fn(&str) -> bool) -> Relay {
        Relay { keys: Keys { accepted: accepts_key, are_generated: false }, ..self }
    }

    /// Like [`Server::serve`], but once the set is outdated, returns without draining and leaves new connections to the
    /// successor. From then on the server's exchange must pass every request to the router.
    pub async fn serve<E: Exchange>(&self, mut server: Server<E>, bound: Bound) -> Drained {
        let router = trace::record_routes(server.general, &self.host);
        let serving = self.publish(server.exchange.system(), bound.addr, router);
        server.general = Router::new().fallback(handle).with_state(serving.0.clone());
        let holder = Server {
            exchange: server.exchange.clone(),
            general: Router::new().fallback(async || restarting()),
            admission: server.admission.clone(),
            limits: server.limits.clone(),
            ops: server.ops.clone(),
        };
        tokio::select! {
            biased;
            _ = self.set.until_outdated() => {}
            drained = server.serve_on(&bound, &self.host) => return drained,
        }

        self.hold(holder, bound, serving.0.port.clone());
        Drained { left: 0 }
    }

    /// Holds new connections in the background until the successor serves.
    fn hold<E: Exchange>(&self, mut server: Server<E>, bound: Bound, port: Arc<Port>) {
        // Its own tasks and state, because the system's would report a deliberate stop.
        let host = Host { tasks: Tasks::new(Handle::current()), ..self.host.clone() };
        let (_, state) = watch::channel(host::State::Starting("reopening the store"));
        server.ops = server.ops.map(|_| Ops::new(port.system, state, &host));

        host.tasks.clone().connection("relay-hold", async move {
            let holding = async {
                sleep(HOLD_AFTER).await;
                server.hold(&bound, &host).await
            };
            tokio::select! {
                biased;
                _ = port.successor(HOLD_MAX) => {}
                never = holding => match never {},
            }
        });
    }

    fn publish(&self, system: &'static str, addr: SocketAddr, router: Router) -> Serving {
        let own = Arc::new(Incarnation { router, tasks: self.host.tasks.clone(), set: self.set.clone() });
        let new_port = || Arc::new(Port { system, current: watch::Sender::new(None) });
        let mut ports = ports();
        let port = ports.entry(addr).or_insert_with(new_port).clone();
        port.current.send_replace(Some(own.clone()));
        let (clock, keys) = (self.host.clock.clone(), self.keys);
        Serving(Arc::new(Handler { addr, port, own, clock, keys }))
    }
}

/// Withdraws an incarnation from its port when dropped.
struct Serving(Arc<Handler>);

impl Drop for Serving {
    fn drop(&mut self) {
        let Handler { addr, port, own, .. } = &*self.0;
        let mut ports = ports();
        let was_current =
            port.current.send_if_modified(|current| current.take_if(|c| Arc::ptr_eq(c, own)).is_some());
        if was_current && own.set.outdated().is_none() {
            ports.remove(addr);
        }
    }
}

struct Handler {
    addr: SocketAddr,
    port: Arc<Port>,
    own: Arc<Incarnation>,
    clock: Arc<dyn Clock>,
    keys: Keys,
}

async fn handle(State(handler): State<Arc<Handler>>, mut request: Request) -> Response {
    let has_own_key = handler.keys.are_generated && add_key(&mut request, handler.keys.accepted);
    let (head, body) = request.into_parts();
    let (own, recording) = (&handler.own, Recording::new(body));
    let mut response = match own.set.outdated() {
        None => own.call(Request::from_parts(head.clone(), recording.body())).await,
        Some(_) => restarting(),
    };
    if own.set.outdated().is_some() {
        if may_repeat(&head, &response, handler.keys.accepted) {
            response = handler.relay(&head, recording, response).await;
        }
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    if has_own_key {
        response.headers_mut().remove(idempotency::REPLAYED);
    }
    response
}

impl Handler {
    /// Returns the successor's response, or `failure` if there is none.
    async fn relay(&self, head: &Parts, recording: Recording, mut failure: Response) -> Response {
        // Read here, because the connection belongs to this runtime.
        let Some(body) = recording.finish().await else { return failure };
        for _ in 0..ATTEMPTS_MAX {
            let Some(successor) = self.successor(head.extensions.get::<Deadline>()).await else { break };
            let request = Request::from_parts(head.clone(), Body::from(body.clone()));
            let response = successor.clone().call_on_own_runtime(request).await;
            if successor.set.outdated().is_none() || !may_repeat(head, &response, self.keys.accepted) {
                return response;
            }
            // A later refusal must not hide that an earlier attempt may have been applied.
            if is_refusal(&failure) {
                failure = response;
            }
        }
        failure
    }

    async fn successor(&self, deadline: Option<&Deadline>) -> Option<Arc<Incarnation>> {
        let is_cutover = self.own.set.outdated() == Some(Outdated::Resharded);
        let wait_max = if is_cutover { CUTOVER_WAIT_MAX } else { WAIT_MAX };
        let wait = deadline.map_or(wait_max, |deadline| deadline.remaining(self.clock.now()).min(wait_max));
        self.port.successor(wait).await
    }
}

impl Port {
    async fn successor(&self, wait: Duration) -> Option<Arc<Incarnation>> {
        let mut changes = self.current.subscribe();
        let started =
            changes.wait_for(|current| current.as_ref().is_some_and(|c| c.set.outdated().is_none()));
        timeout(wait, started).await.ok()?.ok()?.clone()
    }
}

impl Incarnation {
    async fn call(&self, request: Request) -> Response {
        let Ok(response) = self.router.clone().oneshot(request).await;
        response
    }

    /// A connection that a handler opens for later requests must not end with the caller's runtime.
    async fn call_on_own_runtime(self: Arc<Self>, request: Request) -> Response {
        let (mut reply, response) = oneshot::channel();
        let tasks = self.tasks.clone();
        let serving = async move {
            tokio::select! {
                response = self.call(request) => drop(reply.send(response)),
                () = reply.closed() => {}
            }
        };
        tasks.connection("relay", trace::inherit(serving));
        response.await.unwrap_or_else(|_| {
            Problem::outcome_unknown("the system restarted; retry with the same Idempotency-Key")
                .into_response()
        })
    }
}

fn restarting() -> Response {
    Problem::unavailable("the system is reopening its store; nothing was written").into_response()
}

fn may_repeat(head: &Parts, response: &Response, accepts_key: fn(&str) -> bool) -> bool {
    if response.headers().contains_key(NO_RETRY) {
        return false;
    }

    let has_key = head.headers.contains_key(idempotency::KEY) && accepts_key(head.uri.path());
    let is_idempotent = head.method.is_idempotent() || has_key;
    response.status().is_server_error() && is_idempotent || is_refusal(response)
}

/// Whether the response says that the request was not applied.
fn is_refusal(response: &Response) -> bool {
    response.extensions().get::<Problem>().is_some_and(|problem| {
        problem.status == StatusCode::SERVICE_UNAVAILABLE
            && !Problem::OUTCOME_UNKNOWN_CODES.contains(&problem.code)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_that_may_have_been_applied_is_repeated_only_with_a_key() {
        let unknown = || Problem::outcome_unknown("");
        for (method, has_key, problem, is_repeated) in [
            ("POST", false, Problem::read_only(""), true),
            ("POST", false, unknown(), false),
            ("POST", false, unknown().with_code("unknown_outcome"), false),
            ("POST", false, Problem::deadline_exceeded(""), false),
            ("POST", true, unknown(), true),
            ("DELETE", false, unknown(), true),
            ("GET", false, Problem::not_found(""), false),
        ] {
            let mut head = Request::builder().method(method).body(()).unwrap().into_parts().0;
            if has_key {
                head.headers.insert(idempotency::KEY, HeaderValue::from_static("k"));
            }
            let case = format!("{method} {has_key} {}", problem.code);
            let response = problem.into_response();
            assert_eq!(may_repeat(&head, &response, |_| true), is_repeated, "{case}");
            assert_eq!(may_repeat(&head, &response, |_| false), is_repeated && !has_key, "{case}");
        }
    }

    #[test]
    fn get_is_not_repeated_if_its_response_forbids_it() {
        let head = Request::builder().method("GET").body(()).unwrap().into_parts().0;
        let mut response = Problem::outcome_unknown("").into_response();
        assert!(may_repeat(&head, &response, |_| true));

        response.headers_mut().insert(NO_RETRY, HeaderValue::from_static("true"));
        assert!(!may_repeat(&head, &response, |_| true));
    }
}
