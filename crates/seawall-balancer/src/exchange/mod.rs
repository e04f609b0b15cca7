//! Every decision about a request. The engine calls [`Router`] for each request, and the [`RequestSession`] that it
//! returns for everything after that. Only authentication and files need I/O; the engine awaits it and calls again.
//!
//! ```text
//! validate ── route? ── access ── admission ── authenticate ── own response? ── rewrite ── pick ──▶ session
//!   400        404       403      429, 503       401, 503      redirect, file              503
//! ```

mod assignment;
mod authentication;
mod context;
mod edits;
mod fallback;
mod flow;
mod forward_auth;
mod forwarded;
mod outcome;
#[cfg(test)]
mod overload_tests;
mod report;
mod retry;
mod rewrite;
mod routed;
mod rules;
mod serve;
mod session;
mod target;
#[cfg(test)]
mod tests;
mod trace;
mod variables;
mod welcome;

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::StatusCode;
use seawall_net::admission::Admission;
use seawall_net::host::Host;
use seawall_net::trace::Tracer;
use seawall_policy::{Mono, Rng, Wall};
use seawall_proxy::handler::{Client, Decision, Target};
use seawall_proxy::{Handler, Reply, Request, l4};

use self::context::RequestContext;
pub(crate) use self::context::{has_idempotency_key, is_idempotent, normalize};
pub use self::flow::FlowSession;
use self::forwarded::Origin;
use self::outcome::Refusal;
use self::routed::Routed;
pub use self::rules::Resumed;
pub use self::session::RequestSession;
use self::trace::RequestTrace;
use crate::access_log::{AccessLog, Completion, RequestInfo};
use crate::acme::HttpTokens;
use crate::auth::Verifier;
use crate::metrics::{Metrics, RequestOutcome};
use crate::spike::SpikeGuard;
use crate::stale::StaleCache;
use crate::table::Table;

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
    verifier: Verifier,
    /// The process's clock, threads and sockets. Without them, a request that needs I/O is refused.
    pub(crate) host: Option<Host>,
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
            verifier: Verifier::default(),
            host: None,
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

/// One call from the engine about a request.
struct Call<'a> {
    resumed: Option<&'a mut Resumed>,
    /// Set once the route is found.
    route_index: Option<usize>,
    delayed: bool,
    now: Mono,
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

    fn handle(
        &self,
        view: Rc<View>,
        request: &mut Request,
        client: &Client,
        mut call: Call<'_>,
    ) -> Decision<RequestSession> {
        let mut records = Records::default();
        let _entered = view.balancer.tracer.as_ref().and_then(|tracer| {
            records.trace = RequestTrace::start(tracer, request, client);
            records.trace.enter()
        });

        let decision = match self.decide(&view, request, client, &mut call, &mut records) {
            Ok(decision) => decision,
            Err(Stop::Delay(delay)) => Decision::Delay(delay),
            Err(Stop::Refuse(mut refusal)) => {
                decorate(&view.table, call.route_index, request, &mut refusal);
                return Decision::Reply(record_refusal(&view, refusal, records));
            }
        };

        // What is left belongs to a request that the engine will present again.
        if let Some(resumed) = call.resumed {
            resumed.log_info = records.log_info.take();
        }
        records.trace.discard();
        decision
    }

    fn decide(
        &self,
        view: &Rc<View>,
        request: &mut Request,
        client: &Client,
        call: &mut Call<'_>,
        records: &mut Records,
    ) -> Result<Decision<RequestSession>, Stop> {
        let origin = Origin::new(request, client, &view.table.config.trusted_proxies);
        let route_index = match &mut call.resumed {
            None => find_route(view, request, client, &origin, records)?,
            Some(resumed) => {
                records.log_info = resumed.log_info.take();
                resumed.route_index
            }
        };
        call.route_index = Some(route_index);
        let route = &view.table.routes[route_index];
        records.trace.set_route(route);

        let routed = Routed {
            view,
            route_index,
            route,
            client,
            origin,
            context: RequestContext::parse(request, call.now)?,
            resumed: call.resumed.as_deref(),
            delayed: call.delayed,
            seed: self.rng.borrow_mut().next_u64(),
            now: call.now,
        };
        if route.has_rules
            && let Some(decision) = rules::apply(&routed, request, records)?
        {
            return Ok(decision);
        }
        routed.forward(request, records)
    }
}

/// Normalises the request and returns the index of its route, unless its listener answers it.
fn find_route(
    view: &View,
    request: &mut Request,
    client: &Client,
    origin: &Origin,
    records: &mut Records,
) -> Result<usize, Refusal> {
    let View { table, balancer, .. } = view;
    let config = &table.config;

    let found = normalize(request).map(|sent| match sent {
        None => table.find(request, &client.listener),
        Some(sent) => table.find_and_restore(request, sent, &client.listener),
    });
    let route = if let Ok(Some(index)) = found { Some(&table.routes[index]) } else { None };
    records.log_info = AccessLog::capture(config, request, client, origin.ip, route);
    let found = found?;

    if config.acme.is_some()
        && let Some(reply) = balancer.acme_tokens.reply(request)
    {
        return Err(Refusal::with(RequestOutcome::Responded, reply));
    }
    rewrite::redirect_to_https(config, request, client, origin)?;

    found.ok_or_else(|| {
        match balancer.host.as_ref().and_then(|host| welcome::page(config, &host.listeners, request, client))
        {
            Some(page) => Refusal::with(RequestOutcome::NoRoute, page),
            None => Refusal::new(RequestOutcome::NoRoute),
        }
    })
}

/// Adds the error page and the route's headers to a response of the balancer's own.
#[cold]
fn decorate(table: &Table, route_index: Option<usize>, request: &Request, refusal: &mut Refusal) {
    let is_configured = refusal.outcome == Some(RequestOutcome::Responded) && !refusal.reply.body.is_empty();
    if !is_configured && table.error_pages.are_wanted(request) {
        table.error_pages.apply(None, &mut refusal.reply);
    }
    if let Some(index) = route_index {
        rewrite::response(&table.routes[index], refusal.reply.status, &mut refusal.reply.fields);
    }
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
        self.requests.set(self.requests.get() + u64::from(!delayed && !request.is_buffered));
        self.handle(self.view(), request, client, Call { resumed: None, route_index: None, delayed, now })
    }

    fn on_resume(
        &self,
        state: &mut Resumed,
        request: &mut Request,
        client: &Client,
        delayed: bool,
        now: Mono,
    ) -> Decision<RequestSession> {
        let view = state.view.clone();
        self.handle(view, request, client, Call { resumed: Some(state), route_index: None, delayed, now })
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
        seawall_net::load::report_thread(&self.view().balancer.admission);
        self.view().balancer.spike.count(self.requests.take());
        crate::static_files::close_recent();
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
                bytes: reply.body.len() as u64,
                trace: trace.ids(),
            };
            log.record(*log_info, &completion, None);
        }
    }
    reply
}
