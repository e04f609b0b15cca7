//! The request stack, outermost layer first.
//!
//! 1. The server: limits, authorization and the operational endpoints.
//! 2. Admission control.
//! 3. The routes. None of them changes what another system serves without the admin level.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use http::Method;
use seawall_net::access::{Level, Requirement};
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::host::{Host, State};
use seawall_net::ops::Ops;
use seawall_net::problem::Problem;
use seawall_net::server::Server;
use seawall_policy::Mono;
use tokio::sync::watch;

use crate::NAME;
use crate::config::Config;

pub(crate) struct PortHandler;

impl Exchange for PortHandler {
    type Held = Infallible;

    fn system(&self) -> &'static str {
        NAME
    }

    fn requirement(&self, method: &Method, path: &str) -> Requirement {
        if crate::console::serves(path) {
            Requirement::Public
        } else if path.strip_prefix("/v1/apps/").is_some_and(|rest| rest.ends_with("/logs")) {
            // An application's output may hold secrets.
            Requirement::Operator(Level::Admin)
        } else if path.starts_with("/api/v1/") || (path.starts_with("/v1/") && method.is_safe()) {
            Requirement::Level(Level::Read)
        } else if path.starts_with("/v1/") {
            Requirement::Operator(Level::Admin)
        } else {
            Requirement::Unlisted
        }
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
    routes: Router,
    config: &Config,
    state: watch::Receiver<State>,
    host: &Host,
) -> Server<PortHandler> {
    let admission = config.listener.admission(host);
    Server {
        exchange: Arc::new(PortHandler),
        general: routes
            .method_not_allowed_fallback(async || {
                Problem::method_not_allowed("this path does not take that method")
            })
            .fallback(async || Problem::not_found("no such path; the console is at /")),
        admission,
        limits: config.listener.limits(),
        ops: Some(Ops::new(NAME, state, host)),
    }
}
