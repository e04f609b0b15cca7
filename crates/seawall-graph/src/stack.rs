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

use http::Method;
use seawall_net::access::Requirement;
use seawall_net::admission::Admission;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::host::Host;
use seawall_net::ops::Ops;
use seawall_net::server::Server;
use seawall_policy::Mono;
use seawall_policy::priority::Priority;

use crate::NAME;
use crate::api;
use crate::config::Config;
use crate::degradation::Degradation;
use crate::service::Service;

/// Assigns each request a priority and passes it to the router.
pub(crate) struct PortHandler;

impl Exchange for PortHandler {
    type Held = Infallible;

    fn priority(&self, head: &Head<'_>) -> Priority {
        api::http::priority(head.method, head.path)
    }

    fn system(&self) -> &'static str {
        NAME
    }

    fn requirement(&self, method: &Method, path: &str) -> Requirement {
        api::http::requirement(method, path)
    }

    fn on_head(&self, _: &Head<'_>, _: Mono, _: &mut InlineResponse) -> Next<Infallible> {
        Next::General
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
    host: &Host,
) -> Server<PortHandler> {
    Server {
        exchange: Arc::new(PortHandler),
        general: api::http::router(service.clone(), config)
            .merge(seawall_net::degradation::router(Box::new(degradation.clone()), host)),
        admission: admission.clone(),
        limits: config.listener.limits(),
        ops: Some(Ops::new(NAME, degradation.state(), host)),
    }
}
