//! The request stack, outermost layer first.
//!
//! 1. The HTTP and RESP listeners: limits on connections, request heads and requests, HTTP's operational
//!    endpoints (`/-/ready` is never shed), and authorization.
//! 2. Admission control, shared so that two protocols do not double the capacity.
//!    [`priority`](crate::api::http::priority) decides what is shed first. RESP skips it for cache hits.
//! 3. The API (parsing, encoding), the service (names, limits, tickets) and the follower's cache. No layer
//!    cancels a request at its deadline: the leader enforces it, and reports whether a write was started.
//! 4. Next to the store, per shard: read permits, a degradation policy and two circuit breakers
//!    ([`crate::degradation`]).

use std::convert::Infallible;
use std::sync::Arc;

use axum::routing::get;
use axum::{Json, Router};
use http::Method;
use seawall_cluster::ownership::Range;
use seawall_cluster::ownership::forward::Forwarder;
use seawall_net::access::{Level, Requirement};
use seawall_net::admission::Admission;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::host::{Host, State};
use seawall_net::ops::{Condition, Ops};
use seawall_net::server::Server;
use seawall_policy::Mono;
use seawall_policy::priority::Priority;
use tokio::sync::watch;

use crate::config::Config;
use crate::degradation::Degradation;
use crate::service::Service;
use crate::{NAME, api, peer};

const OWNERSHIP_PATH: &str = "/-/ownership";

/// Assigns each request a priority, and passes it to the router unless it is another process's connection.
pub(crate) struct PortHandler {
    service: Arc<Service>,
    host: Host,
}

impl Exchange for PortHandler {
    type Held = Infallible;

    fn priority(&self, head: &Head<'_>) -> Priority {
        api::http::priority(head.method, head.path)
    }

    fn system(&self) -> &'static str {
        NAME
    }

    fn requirement(&self, method: &Method, path: &str) -> Requirement {
        match path {
            peer::PATH => Requirement::Internal,
            OWNERSHIP_PATH => Requirement::Operator(Level::Admin),
            _ => api::http::requirement(method, path),
        }
    }

    fn on_head(&self, head: &Head<'_>, _: Mono, out: &mut InlineResponse) -> Next<Infallible> {
        if head.path == peer::PATH {
            peer::accept(self.service.upstream(), &self.host, head, out)
        } else {
            Next::General
        }
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

pub(crate) fn http(
    service: &Arc<Service>,
    config: &Config,
    admission: &Arc<Admission>,
    degradation: &Degradation,
    state: watch::Receiver<State>,
    host: &Host,
) -> Server<PortHandler> {
    let (ownership, upstream) = (service.upstream().ownership().clone(), service.upstream().clone());
    let range_of = Box::new(move |request: &axum::extract::Request| {
        // Such a leader would ignore the parameter, so this process refuses the request.
        let is_cascade = || request.uri().query().is_some_and(|query| query.contains("cascade=true"));
        (upstream.has_single_leader() && !is_cascade()).then_some(Range::FIRST)
    });
    let forwarder = Forwarder::new(ownership.clone(), range_of, host).with_generated_keys(accepts_key);
    let report = move || {
        let report = ownership.view().report();
        async { Json(report) }
    };
    let checked = service.clone();
    Server {
        exchange: Arc::new(PortHandler { service: service.clone(), host: host.clone() }),
        general: forwarder
            .wrap(api::http::router(service.clone(), config))
            .merge(seawall_net::degradation::router(Box::new(degradation.clone()), host))
            .merge(Router::new().route(OWNERSHIP_PATH, get(report))),
        admission: admission.clone(),
        limits: config.listener.limits(),
        ops: Some(Ops::new(NAME, state, host).with_check(move || condition(&checked))),
    }
}

/// Whether a write to `path` may be repeated with the same idempotency key.
pub(crate) fn accepts_key(path: &str) -> bool {
    seawall_net::systems::GRAPH.accepts_key(path)
}

fn condition(service: &Service) -> Option<Condition> {
    let behind = || service.follower().problem().map(|problem| Condition::NotReady(problem.to_owned()));
    let standby =
        || Some(Condition::Standby(format!("forwarding to the leader at {}", service.single_leader(0)?)));
    service.upstream().ownership().condition().or_else(behind).or_else(standby)
}
