//! Every decision about a request, without I/O. The engine calls [`Router`] once per request, and the
//! [`RequestSession`] that it returns for everything after that.
//!
//! ```text
//! validate ── route? ── admission ── redirect? ── rewrite ── pick ──▶ session
//!   400        404      429, 503       3xx                   503
//! ```

mod context;
mod fallback;
mod flow;
mod forwarded;
mod outcome;
#[cfg(test)]
mod overload_tests;
mod report;
mod retry;
mod rewrite;
mod session;
#[cfg(test)]
mod tests;
mod trace;
mod welcome;

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::StatusCode;
use seawall_net::admission::{Admission, AdmissionPermit};
use seawall_net::listeners::Listeners;
use seawall_net::trace::Tracer;
use seawall_policy::admission::{AdmissionRequest, Rejection};
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::{self, Priority};
use seawall_policy::{Mono, Rng, Wall};
use seawall_proxy::handler::{Client, Decision, Error, Target};
use seawall_proxy::{BodyLength, Handler, Reply, Request, l4};

use self::context::RequestContext;
pub(crate) use self::context::{is_idempotent, normalize};
pub use self::flow::FlowSession;
use self::forwarded::Origin;
use self::outcome::Refusal;
pub use self::session::RequestSession;
use self::session::{Admitted, Start};
use self::trace::RequestTrace;
use crate::access_log::{AccessLog, Completion, RequestInfo};
use crate::acme::HttpTokens;
use crate::config::{Size, Timeout};
use crate::metrics::{Metrics, RequestOutcome};
use crate::pick::weighted;
use crate::spike::SpikeGuard;
use crate::stale::StaleCache;
use crate::table::{RouteEntry, Table};

/// What all workers share.
pub struct Balancer {
    table: ArcSwap<Table>,
    /// Counts replacements of the table, so that a worker can check its own copy with one load.
    generation: AtomicU64,
    admission: Arc<Admission>,
    pub(crate) metrics: Metrics,
    pub(crate) acme_tokens: Arc<HttpTokens>,
    log: Option<AccessLog>,
    tracer: Option<Tracer>,
    spike: SpikeGuard,
    stale: StaleCache,
    /// The process's sockets, among which [`welcome`] looks for the console.
    pub(crate) listeners: Option<Listeners>,
}

impl Balancer {
    /// Creates a balancer that routes by `table` until it is replaced.
    #[must_use]
    pub fn new(
        table: Table,
        admission: Arc<Admission>,
        metrics: Metrics,
        log: Option<AccessLog>,
    ) -> Balancer {
        Balancer {
            table: ArcSwap::from_pointee(table),
            generation: AtomicU64::new(0),
            admission,
            metrics,
            acme_tokens: Arc::default(),
            log,
            tracer: None,
            spike: SpikeGuard::default(),
            stale: StaleCache::default(),
            listeners: None,
        }
    }

    /// Without a tracer, `traceparent` is forwarded like any other header.
    #[must_use]
    pub fn with_tracer(self, tracer: Option<Tracer>) -> Balancer {
        Balancer { tracer, ..self }
    }

    #[must_use]
    pub fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    /// Updates the spike signal. Call it once a second.
    pub(crate) fn observe_traffic(&self, seed: u64, now: Mono, wall: Wall) {
        self.spike.observe(&self.table().config.spike, &self.metrics, seed, now, wall);
    }

    pub fn replace_table(&self, table: Table) {
        self.table.store(Arc::new(table));
        self.generation.fetch_add(1, Ordering::Release);
    }
}

/// One worker's view of the balancer. Requests share it through an `Rc`, so that the reference counts that
/// all cores share are not written per request.
struct View {
    balancer: Arc<Balancer>,
    table: Arc<Table>,
    generation: u64,
}

impl View {
    fn new(balancer: Arc<Balancer>) -> Rc<View> {
        let generation = balancer.generation.load(Ordering::Acquire);
        Rc::new(View { table: balancer.table(), balancer, generation })
    }
}

/// Routes the requests of one worker.
pub struct Router {
    view: RefCell<Rc<View>>,
    rng: RefCell<Rng>,
    /// Requests that the spike signal has not been told of yet.
    requests: Cell<u64>,
}

/// What is recorded about a request when it ends.
#[derive(Default)]
struct Records {
    /// `None` if the access log is disabled.
    log_info: Option<Box<RequestInfo>>,
    trace: RequestTrace,
    /// The index of the pool that the request is meant for, once that is known.
    pool_index: Option<usize>,
}

/// Why a request is not forwarded now.
enum Stop {
    Refuse(Refusal),
    Delay(Duration),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refuse(refusal)
    }
}

impl Router {
    #[must_use]
    pub fn new(balancer: Arc<Balancer>, seed: u64) -> Router {
        Router {
            view: RefCell::new(View::new(balancer)),
            rng: RefCell::new(Rng::new(seed)),
            requests: Cell::new(0),
        }
    }

    fn view(&self) -> Rc<View> {
        let mut view = self.view.borrow_mut();
        if view.generation != view.balancer.generation.load(Ordering::Acquire) {
            *view = View::new(view.balancer.clone());
        }
        view.clone()
    }

    fn route(
        &self,
        view: &Rc<View>,
        request: &mut Request,
        client: &Client,
        delayed: bool,
        records: &mut Records,
        now: Mono,
    ) -> Result<Decision<RequestSession>, Stop> {
        let (table, config) = (&view.table, &view.table.config);
        let origin = Origin::new(request, client, &config.trusted_proxies);
        let normalized = normalize(request);
        let route_index = normalized.is_ok().then(|| table.find(request, &client.listener)).flatten();
        records.log_info =
            AccessLog::capture(config, request, origin.ip, route_index.map(|i| &table.routes[i]));
        normalized?;
        let context = RequestContext::parse(request, now)?;
        if config.acme.is_some()
            && let Some(reply) = view.balancer.acme_tokens.reply(request)
        {
            return Err(Refusal::with(RequestOutcome::Responded, reply).into());
        }
        rewrite::redirect_to_https(config, request, client, &origin)?;
        let route_index = route_index.ok_or_else(|| {
            let page =
                view.balancer.listeners.as_ref().and_then(|all| welcome::page(config, all, request, client));
            page.map_or_else(
                || Refusal::new(RequestOutcome::NoRoute),
                |page| Refusal::with(RequestOutcome::NoRoute, page),
            )
        })?;
        let route = &table.routes[route_index];
        records.trace.set_route(route);
        // Before admission, whose refusals count as the pool's.
        let mut rng = Rng::new(self.rng.borrow_mut().next_u64());
        records.pool_index = choose_pool(table, route, request, &mut rng);
        // Before admission, which would count the request again each time that it returns.
        let mut pools = route.pools.iter().filter(|(_, weight)| *weight > 0);
        if let Some(delay) = pools.find_map(|(index, _)| table.pools[*index].first_check_delay(now)) {
            return Err(Stop::Delay(delay));
        }
        if let Some(Size(max)) = route.config.body_max {
            if matches!(request.body, BodyLength::Known(length) if length > max) {
                return Err(Refusal::after(&Error::BodyTooLarge).into());
            }
            // Before admission, so that a slow client holds no permit and no backend.
            if route.config.buffer_body && request.body != BodyLength::None && !request.is_buffered {
                let idle_timeout = Timeout::or(route.config.idle_timeout, config.idle_timeout);
                return Ok(Decision::Buffer { max, idle_timeout });
            }
        }

        let limit =
            Some(Timeout::or(route.config.deadline, config.main.deadline)).filter(|limit| !limit.is_zero());
        let deadline =
            context.deadline.into_iter().chain(limit.map(|limit| Deadline::after(now, limit))).min();
        let priority = route.admission.priority.lowered_to(context.priority);
        let admission = AdmissionRequest { deadline, waited: delayed, ..AdmissionRequest::new(priority) };
        let global = admit(&view.balancer.admission, &admission, now)?;
        let rate_key = || origin.rate_key(request, client);
        let cost = view.balancer.spike.admit(config, &route.config, &view.balancer.admission, rate_key, now);
        let route_permits = cost.and_then(|cost| route.admission.admit_weighted(rate_key, cost, now));
        let route_permits = route_permits.map_err(|rejection| Refusal::by_route(rejection, now))?;
        rewrite::redirect(route, request, &origin)?;
        context::count_hop(request)?;

        let pool_index = records.pool_index.ok_or_else(|| Refusal::new(RequestOutcome::NoBackends))?;
        let pool = &table.pools[pool_index];
        let admitted = Admitted::new(global, route_permits, pool)?;
        let (affinity, idempotent) = (context::affinity(pool, request, origin.ip), is_idempotent(request));
        let mut stale = view.balancer.stale.begin(request, client, origin.scheme(), route, pool);
        let wants_page = table.error_pages.are_wanted(request);
        origin.write_headers(request, client);
        records.trace.propagate(request, |request| rewrite::request(route, request, &origin));
        // Backends then shed the request as early as the balancer does.
        if priority > Priority::P0 {
            request.fields.set(priority::HEADER, priority.as_str());
        }
        if let Some(stale) = &mut stale {
            stale.on_forward(request);
        }
        let (deadline, attempt, is_https) =
            (deadline.map(|deadline| deadline.at), context.attempt, origin.is_https);
        let addresses = flow::proxied_addresses(pool, client);
        let start = Start {
            route_index,
            pool_index,
            affinity,
            idempotent,
            deadline,
            attempt,
            is_https,
            may_hedge: pool.hedge.is_some() && !attempt.is_retry() && !request.is_connection_bound(),
            is_upgrade: request.upgrade.is_some(),
            at: now,
            addresses,
            stale,
            wants_page,
        };
        Ok(RequestSession::begin(view.clone(), start, admitted, rng, std::mem::take(records)))
    }
}

/// Takes a permit of the whole balancer, or asks for the short delay that the shedder imposes.
fn admit(admission: &Admission, request: &AdmissionRequest, now: Mono) -> Result<AdmissionPermit, Stop> {
    admission.admit(request, now).map_err(|rejection| match rejection {
        Rejection::Later(at)
            if !request.waited && request.deadline.is_none_or(|deadline| at < deadline.at) =>
        {
            Stop::Delay(at.since(now))
        }
        rejection => Stop::Refuse(Refusal { outcome: None, reply: admission.reject(rejection, now).into() }),
    })
}

/// Draws one of a split's pools, unless the request has a login or a sticky cookie for one of them. A redirect
/// has no pool.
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

impl Handler for Router {
    type Session = RequestSession;
    type Flow = FlowSession;

    fn on_request(
        &self,
        request: &mut Request,
        client: &Client,
        delayed: bool,
        now: Mono,
    ) -> Decision<RequestSession> {
        let (view, mut records) = (self.view(), Records::default());
        let _entered = view.balancer.tracer.as_ref().and_then(|tracer| {
            records.trace = RequestTrace::start(tracer, request, client);
            records.trace.enter()
        });
        self.requests.set(self.requests.get() + u64::from(!delayed && !request.is_buffered));
        let decision = match self.route(&view, request, client, delayed, &mut records, now) {
            Ok(decision) => decision,
            Err(Stop::Delay(delay)) => Decision::Delay(delay),
            Err(Stop::Refuse(mut refusal)) => {
                if view.table.error_pages.are_wanted(request) {
                    view.table.error_pages.apply(None, &mut refusal.reply);
                }
                return Decision::Reply(record_refusal(&view, refusal, records));
            }
        };
        records.trace.discard();
        decision
    }

    fn on_flow(
        &self,
        client: &Client,
        server_name: Option<&str>,
        now: Mono,
    ) -> Option<(FlowSession, Target)> {
        let rng = Rng::new(self.rng.borrow_mut().next_u64());
        FlowSession::begin(&self.view(), client, server_name, rng, now)
    }

    fn flow_delay(&self, client: &Client, server_name: Option<&str>, now: Mono) -> Option<Duration> {
        let table = &self.view().table;
        let index = table.l4_routes.get(&*client.listener)?.pool(server_name)?;
        table.pools[index].first_check_delay(now)
    }

    fn trusts(&self, peer: IpAddr) -> bool {
        self.view().table.config.trusted_proxies.iter().any(|network| network.contains(peer))
    }

    fn on_rejected(&self, client: &Client, rejection: l4::Rejection) {
        flow::record_rejection(&self.view().balancer, client, rejection);
    }

    fn on_invalid(&self, status: StatusCode) {
        self.view().balancer.metrics.http.record(status, None);
    }

    fn on_queue_wait(&self, wait: Duration) {
        self.view().balancer.admission.observe_external_wait(wait);
        self.view().balancer.spike.count(self.requests.take());
    }
}

/// Counts and logs a request that no backend was tried for. One that the balancer shed is only counted, by
/// admission control, because logging it would add to the overload.
fn record_refusal(view: &View, refusal: Refusal, Records { log_info, trace, pool_index }: Records) -> Reply {
    let View { balancer, table, .. } = view;
    let Refusal { outcome, reply } = refusal;
    if let Some(index) = pool_index {
        table.pools[index].traffic.record_status(reply.status);
    }
    trace.set_status(reply.status);
    balancer.metrics.http.record(reply.status, Some(Duration::ZERO));
    if let Some(outcome) = outcome {
        balancer.metrics.record_request(outcome);
        if let (Some(log), Some(log_info)) = (&balancer.log, log_info) {
            let completion = Completion {
                status: Some(reply.status),
                outcome: None,
                attempts: 0,
                latency: Duration::ZERO,
                trace: trace.ids(),
            };
            log.record(*log_info, &completion, None);
        }
    }
    reply
}
