//! A request whose route is known: admission control, and the way to a backend.

use std::rc::Rc;

use seawall_net::admission::{Admission, AdmissionPermit};
use seawall_policy::admission::{AdmissionRequest, Rejection};
use seawall_policy::deadline::Deadline;
use seawall_policy::inflight::OwnedPermit;
use seawall_policy::priority::{self, Priority};
use seawall_policy::{Mono, Rng};
use seawall_proxy::handler::{Client, Decision, Error};
use seawall_proxy::{BodyLength, Request};

use super::authentication::Identity;
use super::context::{self, RequestContext};
use super::forwarded::Origin;
use super::outcome::Refusal;
use super::session::{Admitted, Start};
use super::variables::Variables;
use super::{Records, RequestSession, Resumed, Stop, View, flow, rewrite};
use crate::admission::RoutePermits;
use crate::compress::Accepted;
use crate::config::{Size, Timeout};
use crate::metrics::RequestOutcome;
use crate::pick::weighted;
use crate::table::{RouteEntry, Table};

pub(super) struct Routed<'a> {
    pub(super) view: &'a Rc<View>,
    pub(super) route_index: usize,
    pub(super) route: &'a RouteEntry,
    pub(super) client: &'a Client,
    pub(super) origin: Origin,
    pub(super) context: RequestContext,
    /// Set once the request has waited for authentication or for a file.
    pub(super) resumed: Option<&'a Resumed>,
    pub(super) delayed: bool,
    pub(super) seed: u64,
    pub(super) now: Mono,
}

/// What admission control grants.
pub(super) struct Permits {
    global: AdmissionPermit,
    route: Option<RoutePermits>,
    deadline: Option<Mono>,
    priority: Priority,
}

impl Permits {
    /// The permit that a stream keeps: the route's connection permit.
    pub(super) fn into_stream(self) -> Option<OwnedPermit> {
        self.route.map(|(_, connection)| connection)
    }
}

impl Routed<'_> {
    pub(super) fn identity(&self) -> Option<&Identity> {
        self.resumed?.verdict.as_ref().ok()
    }

    pub(super) fn variables<'a>(&'a self, request: &'a Request) -> Variables<'a> {
        let user = self.identity().map_or("", |identity| &identity.user);
        Variables::new(&self.route.config, request, self.client, &self.origin, user)
    }

    pub(super) fn check_body_length(&self, request: &Request) -> Result<(), Refusal> {
        match (self.route.config.body_max, request.body) {
            (Some(Size(max)), BodyLength::Known(length)) if length > max => {
                Err(Refusal::after(&Error::BodyTooLarge))
            }
            _ => Ok(()),
        }
    }

    /// Applies the limits of the balancer and of the route.
    #[inline(always)]
    pub(super) fn admit(&self, request: &Request) -> Result<Permits, Stop> {
        let Routed { route, now, .. } = *self;
        let balancer = &self.view.balancer;
        let config = &self.view.table.config;

        let limit =
            Some(Timeout::or(route.config.deadline, config.main.deadline)).filter(|limit| !limit.is_zero());
        let deadline =
            self.context.deadline.into_iter().chain(limit.map(|limit| Deadline::after(now, limit))).min();
        let priority = route.admission.priority.lowered_to(self.context.priority);
        let admission =
            AdmissionRequest { deadline, waited: self.delayed, ..AdmissionRequest::new(priority) };
        let global = admit_globally(&balancer.admission, &admission, now)?;

        // A resumed request was counted before it waited.
        let rate_key = || self.origin.rate_key(request, self.client).filter(|_| self.resumed.is_none());
        let cost = balancer.spike.admit(config, &route.config, &balancer.admission, rate_key, now);
        let permits = cost.and_then(|cost| route.admission.admit_weighted(rate_key, cost, now));
        let permits = permits.map_err(|rejection| Refusal::by_route(rejection, now))?;
        Ok(Permits { global, route: permits, deadline: deadline.map(|deadline| deadline.at), priority })
    }

    #[inline(always)]
    pub(super) fn forward(
        &self,
        request: &mut Request,
        records: &mut Records,
    ) -> Result<Decision<RequestSession>, Stop> {
        let Routed { view, route, route_index, client, now, .. } = *self;
        let table = &view.table;

        // Before admission, whose refusals count as the pool's.
        let mut rng = Rng::new(self.seed);
        records.pool_index = choose_pool(table, route, request, &mut rng);
        // Before admission, which would count the request again each time that it returns.
        let mut pools = route.pools.iter().filter(|(_, weight)| *weight > 0);
        if let Some(delay) = pools.find_map(|(index, _)| table.pools[*index].first_check_delay(now)) {
            return Err(Stop::Delay(delay));
        }
        if let Some(Size(max)) = route.config.body_max {
            self.check_body_length(request)?;
            // Before admission, so that a slow client holds no permit and no backend.
            if route.config.buffer_body && request.body != BodyLength::None && !request.is_buffered {
                let idle_timeout = Timeout::or(route.config.idle_timeout, table.config.idle_timeout);
                return Ok(Decision::Buffer { max, idle_timeout });
            }
        }

        let Permits { global, route: route_permits, deadline, priority } = self.admit(request)?;
        context::count_hop(request)?;
        let pool_index = records.pool_index.ok_or_else(|| Refusal::new(RequestOutcome::NoBackends))?;
        let pool = &table.pools[pool_index];
        let admitted = Admitted::new(global, route_permits, pool)?;

        let attempt = self.context.attempt;
        let is_registry_write = crate::own_services::is_registry_write(pool, request);
        let mut start = Start {
            route_index,
            pool_index,
            affinity: context::affinity(pool, request, self.origin.ip),
            idempotent: context::is_idempotent(request) && !is_registry_write,
            is_registry_write,
            deadline,
            attempt,
            is_https: self.origin.is_https,
            may_hedge: pool.hedge.is_some() && !attempt.is_retry() && !request.is_connection_bound(),
            is_upgrade: request.upgrade.is_some(),
            at: now,
            addresses: flow::proxied_addresses(pool, client),
            stale: view.balancer.stale.begin(request, client, self.origin.scheme(), route, pool),
            wants_page: table.error_pages.are_wanted(request),
            edits: None,
            accepted: Accepted::default(),
        };
        self.prepare(request, &mut start, priority, records)?;
        // After `prepare`, because the route may rewrite the path and the headers.
        crate::own_services::set_visit_id(pool, request);
        start.idempotent &= context::is_idempotent(request)
            && !crate::own_services::ignores_key(pool, request)
            && !crate::own_services::is_unrepeatable_get(pool, request);
        Ok(RequestSession::begin(view.clone(), start, admitted, rng, std::mem::take(records)))
    }

    /// Turns the client's request into the backend's.
    #[inline(always)]
    fn prepare(
        &self,
        request: &mut Request,
        start: &mut Start,
        priority: Priority,
        records: &mut Records,
    ) -> Result<(), Refusal> {
        self.origin.write_headers(request, self.client);
        if self.route.has_rewrites {
            if self.route.config.compress.is_some() {
                start.accepted = Accepted::of(request);
            }
            start.edits = records.trace.propagate(request, |request| rewrite::request(self, request))?;
        } else {
            records.trace.propagate(request, |_| ());
        }

        // Backends then shed the request as early as the balancer does.
        if priority > Priority::P0 {
            request.fields.set(priority::HEADER, priority.as_str());
        }
        if let Some(stale) = &mut start.stale {
            stale.on_forward(request);
        }
        Ok(())
    }
}

/// Takes a permit of the whole balancer, or asks for the short delay that the shedder imposes.
#[inline(always)]
fn admit_globally(
    admission: &Admission,
    request: &AdmissionRequest,
    now: Mono,
) -> Result<AdmissionPermit, Stop> {
    admission.admit(request, now).map_err(|rejection| match rejection {
        Rejection::Later(at)
            if !request.waited && request.deadline.is_none_or(|deadline| at < deadline.at) =>
        {
            Stop::Delay(at.since(now))
        }
        rejection => Stop::Refuse(Refusal { outcome: None, reply: admission.reject(rejection, now).into() }),
    })
}

/// Draws one of a split's pools, unless the request has a login or a sticky cookie for one of them.
fn choose_pool(table: &Table, route: &RouteEntry, request: &Request, rng: &mut Rng) -> Option<usize> {
    if route.pools.len() <= 1 {
        return route.pools.first().map(|(only, _)| *only);
    }
    let is_sticky = |(i, weight): &&(usize, u32)| {
        *weight > 0 && context::sticky_member(&table.pools[*i], request).is_some()
    };
    let drawn = || &route.pools[weighted(route.pools.iter().map(|(_, weight)| u64::from(*weight)), rng)];
    Some(route.pools.iter().find(is_sticky).unwrap_or_else(drawn).0)
}
