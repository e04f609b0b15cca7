//! What may refuse or answer a request before a pool is chosen, in this order: `access`, authentication, and a
//! redirect, a fixed response or a file.

use std::rc::Rc;

use http::StatusCode;
use percent_encoding::percent_encode;
use seawall_net::problem::Problem;
use seawall_policy::Mono;
use seawall_proxy::handler::Decision;
use seawall_proxy::{Reply, Request};

use super::authentication::{Authentication, Identity};
use super::outcome::Refusal;
use super::routed::Routed;
use super::variables::{PATH, split_target};
use super::{Records, RequestSession, Stop, View, rewrite, serve};
use crate::access_log::RequestInfo;
use crate::config::{Respond, Route, Satisfy};
use crate::metrics::RequestOutcome;
use crate::static_files::Found;
use crate::table::Alias;

/// What a request keeps while it waits for authentication or for a file. It keeps its table too, so that a reload
/// cannot apply the verdict to another route.
pub struct Resumed {
    pub(super) view: Rc<View>,
    pub(super) route_index: usize,
    pub(super) log_info: Option<Box<RequestInfo>>,
    /// When the first wait began.
    pub(super) started: Mono,
    pub(super) verdict: Result<Identity, Refusal>,
    pub(super) found: Option<Found>,
}

impl Resumed {
    pub(super) fn new(routed: &Routed<'_>, records: &mut Records) -> Box<Resumed> {
        Box::new(Resumed {
            view: routed.view.clone(),
            route_index: routed.route_index,
            log_info: records.log_info.take(),
            started: routed.resumed.map_or(routed.now, |earlier| earlier.started),
            verdict: Ok(routed.identity().cloned().unwrap_or_default()),
            found: None,
        })
    }
}

enum Access {
    Granted,
    NeedsAuthentication,
}

/// `None` if the request goes on to a backend.
#[inline(never)]
pub(super) fn apply(
    routed: &Routed<'_>,
    request: &Request,
    records: &mut Records,
) -> Result<Option<Decision<RequestSession>>, Stop> {
    if let Access::NeedsAuthentication = check_access(routed, request)? {
        return authenticate(routed, request, records).map(Some);
    }

    let route = routed.route;
    if route.pools.is_empty() {
        routed.check_body_length(request)?;
    }
    if let Some(site) = &route.site {
        return serve::file(routed, site, request, records);
    }

    let mut reply = match (&route.config.redirect, &route.config.respond) {
        (Some(redirect), _) => rewrite::redirect(routed, redirect, request)?,
        (None, Some(respond)) => fixed_reply(respond),
        (None, None) => return Ok(None),
    };
    let _permits = routed.admit(request)?;
    if let Some(identity) = routed.identity() {
        identity.set_cookies(&mut reply.fields);
    }
    Err(Refusal::with(RequestOutcome::Responded, reply).into())
}

fn check_access(routed: &Routed<'_>, request: &Request) -> Result<Access, Refusal> {
    if let Some(resumed) = routed.resumed {
        return resumed.verdict.as_ref().map(|_| Access::Granted).map_err(Refusal::clone);
    }
    if !routed.route.host_is_restricted {
        return Ok(Access::Granted);
    }

    let access = check_address(routed, &routed.route.config)?;

    // Python's frameworks read `delete` as `DELETE`.
    if request.method.as_str().bytes().any(|byte| byte.is_ascii_lowercase()) {
        return Err(Refusal::bad("bad_request", "the method must be in upper case"));
    }
    let aliases = routed.view.table.aliases(routed.route_index, request, &routed.client.listener);
    for alias in aliases.map_err(|_| ambiguous_path())? {
        check_alias(routed, &alias, request)
            .map_err(|refusal| if alias.is_ambiguous { ambiguous_path() } else { refusal })?;
    }
    Ok(access)
}

/// Applies the rules of another path for the same resource. A client that has to authenticate is redirected to it,
/// because only that path's route limits guesses and replaces the headers that carry an identity.
pub(super) fn check_alias(routed: &Routed<'_>, alias: &Alias, request: &Request) -> Result<(), Refusal> {
    let route = &routed.view.table.routes[alias.route].config;
    let access = check_address(routed, route)?;
    let error = route.respond.as_ref().filter(|respond| respond.status >= 400);

    match (access, error) {
        (Access::Granted, None) => Ok(()),
        (Access::Granted, Some(error)) => Err(Refusal::with(RequestOutcome::Responded, fixed_reply(error))),
        (Access::NeedsAuthentication, _) if request.method.is_safe() => {
            let location =
                format!("{}{}", percent_encode(&alias.path, PATH), split_target(&request.target).1);
            Err(Refusal::with(RequestOutcome::Denied, rewrite::redirect_to(StatusCode::FOUND, &location)))
        }
        (Access::NeedsAuthentication, _) => Err(ambiguous_path()),
    }
}

fn ambiguous_path() -> Refusal {
    Refusal::bad("bad_target", "a backend could read this path as one that is restricted")
}

fn check_address(routed: &Routed<'_>, route: &Route) -> Result<Access, Refusal> {
    let either_suffices = route.satisfy == Some(Satisfy::Any) && route.authenticates();
    match route.access.decide(routed.origin.ip) {
        Some(true) if either_suffices => Ok(Access::Granted),
        Some(false) if !either_suffices => {
            let problem = Problem::new(StatusCode::FORBIDDEN, "forbidden", "this address is not allowed");
            Err(Refusal::with(RequestOutcome::Denied, problem))
        }
        _ if route.authenticates() => Ok(Access::NeedsAuthentication),
        _ => Ok(Access::Granted),
    }
}

fn authenticate(
    routed: &Routed<'_>,
    request: &Request,
    records: &mut Records,
) -> Result<Decision<RequestSession>, Stop> {
    let pool = routed.route.auth_pool.map(|index| &routed.view.table.pools[index]);
    if let Some(delay) = pool.and_then(|pool| pool.first_check_delay(routed.now)) {
        return Err(Stop::Delay(delay));
    }

    // Before authentication, so that the route's limits also apply to guesses.
    let permits = routed.admit(request)?;
    let authentication = Authentication::new(routed, request);
    let mut resumed = Resumed::new(routed, records);
    Ok(Decision::Await(Box::pin(async move {
        let _permits = permits;
        resumed.verdict = authentication.run().await;
        resumed
    })))
}

fn fixed_reply(respond: &Respond) -> Reply {
    let status = StatusCode::from_u16(respond.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut reply = Reply { status, body: respond.body.clone().into(), ..Reply::default() };
    if !respond.body.is_empty() {
        reply.fields.push("content-type", respond.content_type.trim());
    }
    reply
}
