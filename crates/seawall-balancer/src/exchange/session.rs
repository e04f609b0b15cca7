//! The state of a request while it is forwarded: its attempts, its permits, and how it ends.
//!
//! ## What counts as a backend failure
//!
//! Every 5xx, failed or broken connection, and timeout before the response. A 429 does not: it usually concerns
//! one client and must not open the breaker for all others. Nor does a stream that goes silent. The default
//! breaker ignores a 5xx too, unless a retry shows that another backend can serve the request.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::StatusCode;
use seawall_cluster::NO_RETRY;
use seawall_cluster::ownership::OWNER_HINT;
use seawall_net::admission::AdmissionPermit;
use seawall_net::trace::{Kind, Span};
use seawall_policy::inflight::OwnedPermit;
use seawall_policy::{Mono, Outcome, Rng, retry};
use seawall_proxy::encoding::Encoder;
use seawall_proxy::handler::{Decision, End, Error, Failure, FailureKind, Limits, Target};
use seawall_proxy::proxy_protocol::Addresses;
use seawall_proxy::{Reply, Response, Session};

use super::assignment::Assignment;
use super::edits::ResponseEdits;
use super::outcome::Refusal;
use super::report::{report, report_transition};
use super::retry::Attempts;
use super::{Records, View, context, fallback, record_refusal, rewrite};
use crate::access_log::Completion;
use crate::admission::RoutePermits;
use crate::backend::Stage;
use crate::compress::{self, Accepted};
use crate::config::Timeout;
use crate::metrics::{RequestOutcome, RetryReason};
use crate::own_services;
use crate::pick::{Affinity, Choice};
use crate::pool::Pool;
use crate::stale::StaleRequest;
use crate::table::RouteEntry;
use crate::upgrade_window::{HOLD_MAX, Permit, Waiter};

/// How much of one response `buffer_response` holds: a quarter of what all responses may use.
const BUFFER_BYTES_MAX: u64 = 256 << 20;
/// How long an upgrade that found no gateway at its turn waits before it queues again.
const REQUEUE_DELAY: Duration = Duration::from_secs(1);

/// What routing decided.
pub(super) struct Start {
    pub(super) route_index: usize,
    pub(super) pool_index: usize,
    pub(super) affinity: Affinity,
    pub(super) idempotent: bool,
    /// It goes to the registry, whose 503 means that the write had no effect.
    pub(super) is_registry_write: bool,
    pub(super) deadline: Option<Mono>,
    /// The client's own attempt number.
    pub(super) attempt: retry::Attempt,
    pub(super) is_https: bool,
    pub(super) is_upgrade: bool,
    /// False for a retry, and for a login that only one backend knows.
    pub(super) may_hedge: bool,
    pub(super) at: Mono,
    /// For the PROXY header, if the pool sends one.
    pub(super) addresses: Option<Arc<Addresses>>,
    pub(super) stale: Option<Box<StaleRequest>>,
    /// Whether an error should be an HTML page.
    pub(super) wants_page: bool,
    pub(super) edits: Option<Box<ResponseEdits>>,
    /// The encodings that the client takes, if the route compresses.
    pub(super) accepted: Accepted,
}

/// The permits of a request.
pub(super) struct Admitted {
    /// The balancer's and the route's permits for a request in flight, which a stream gives back.
    in_flight: Option<(AdmissionPermit, Option<OwnedPermit>)>,
    adaptive: Option<OwnedPermit>,
    _connection: Option<OwnedPermit>,
}

impl Admitted {
    /// Adds the pool's permit to those of the balancer and the route.
    pub(super) fn new(
        global: AdmissionPermit,
        route: Option<RoutePermits>,
        pool: &Pool,
    ) -> Result<Admitted, Refusal> {
        let adaptive = pool.adaptive.as_ref().map(|limit| limit.try_acquire_owned()).transpose();
        let adaptive = adaptive.map_err(|_| Refusal::new(RequestOutcome::PoolFull))?;
        let (call, connection) = route.unzip();
        Ok(Admitted { in_flight: Some((global, call)), adaptive, _connection: connection })
    }
}

/// An upgrade's state in its pool's window.
enum Turn {
    Waiting(Waiter),
    Running(Permit),
}

pub struct RequestSession {
    view: Rc<View>,
    start: Start,
    admitted: Admitted,
    attempts: Attempts,
    /// When to hedge, or to end a running `turn`.
    hedge_at: Option<Mono>,
    turn: Option<Box<Turn>>,
    /// The backend forbade retries; this holds even if its response is cut off.
    no_retry: bool,
    /// The members whose 502, 503 or 504 was retried.
    suspects: Vec<usize>,
    /// Outcome of the last finished attempt.
    last_outcome: Outcome,
    /// The status that the client received.
    status: Option<StatusCode>,
    /// The size of the body that it received.
    sent_bytes: u64,
    records: Records,
}

pub struct Attempt {
    target: Target,
    assigned: Assignment,
    /// What the response head says about the backend.
    outcome: Outcome,
    /// `None` unless the request is sampled.
    span: Option<Box<Span>>,
}

impl AsRef<Target> for Attempt {
    fn as_ref(&self) -> &Target {
        &self.target
    }
}

impl RequestSession {
    /// Picks the first backend.
    pub(super) fn begin(
        view: Rc<View>,
        mut start: Start,
        admitted: Admitted,
        rng: Rng,
        records: Records,
    ) -> Decision<RequestSession> {
        let (pool, now) = (&view.table.pools[start.pool_index], start.at);
        start.affinity.is_long_lived = start.is_upgrade;
        let mut attempts =
            Attempts::new(start.affinity, start.idempotent, start.attempt, now, start.deadline, rng);
        let Some(choice) = attempts.first(pool, now) else {
            if pool.may_warn(now) {
                tracing::warn!(pool = %pool.id, status = 503, "request failed: the pool has no eligible backend");
            }
            let refusal =
                fallback::choose(&view.table, &mut start, Refusal::new(RequestOutcome::NoBackends), now);
            return Decision::Reply(record_refusal(&view, refusal, records));
        };
        let (hedge_at, no_retry, last_outcome, status) = (None, false, Outcome::Abandoned, None);
        let mut session = RequestSession {
            view,
            start,
            admitted,
            attempts,
            hedge_at,
            turn: None,
            no_retry,
            suspects: Vec::new(),
            last_outcome,
            status,
            sent_bytes: 0,
            records,
        };
        session.schedule_hedge(now);
        let first = if session.start.is_upgrade {
            session.pace_upgrade(choice, now)
        } else {
            session.attempt(choice, Duration::ZERO, now)
        };
        Decision::Forward(session, first)
    }

    /// The first attempt of an upgrade, which may have to wait for its turn.
    #[cold]
    fn pace_upgrade(&mut self, choice: Choice, now: Mono) -> Attempt {
        let pool = &self.view.table.pools[self.start.pool_index];
        if let Some(rate) = pool.settings.upgrade_rate {
            let delay = pool.upgrades.reserve(rate, pool.members.len() as u32, now);
            if !delay.is_zero() {
                self.begin_waiting();
            }
            return self.attempt(choice, delay, now);
        }
        if let Some(permit) = pool.upgrade_window.try_acquire() {
            self.begin_turn(permit, now);
            return self.attempt(choice, Duration::ZERO, now);
        }

        self.turn = Some(Box::new(Turn::Waiting(pool.upgrade_window.acquire(Duration::ZERO))));
        let assigned = Assignment::paced(pool, &mut self.attempts, choice, now);
        self.begin_waiting();
        self.attempt_at(assigned, Duration::ZERO)
    }

    /// A waiting upgrade counts as a stream, so that it causes no shedding.
    fn begin_waiting(&mut self) {
        self.admitted.in_flight = None;
        self.admitted.adaptive = None;
        self.hedge_at = None;
    }

    /// Ready once a waiting upgrade has its turn and a gateway.
    fn poll_turn(&mut self, cx: &mut Context<'_>, attempt: &mut Attempt, now: Mono) -> Poll<()> {
        let pool = &self.view.table.pools[self.start.pool_index];
        let Some(Turn::Waiting(waiter)) = self.turn.as_deref_mut() else { return Poll::Ready(()) };
        let permit = ready!(waiter.as_mut().poll(cx));
        let Some(choice) = self.attempts.restart(pool, now) else {
            *waiter = pool.upgrade_window.acquire(REQUEUE_DELAY);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };

        self.turn = None;
        *attempt = self.attempt(choice, Duration::ZERO, now);
        // A reload has limited the pool's backends meanwhile.
        if attempt.assigned.is_queued() {
            return self.poll_slot(cx, attempt, now);
        }
        if let Some(permit) = permit {
            self.begin_turn(permit, now);
        }
        Poll::Ready(())
    }

    fn begin_turn(&mut self, permit: Permit, now: Mono) {
        self.turn = Some(Box::new(Turn::Running(permit)));
        self.hedge_at = Some(now + HOLD_MAX);
    }

    fn end_turn(&mut self, accepted_after: Option<Duration>) {
        if let Some(Turn::Running(permit)) = self.turn.take().map(|turn| *turn) {
            permit.finish(accepted_after);
            self.hedge_at = None;
        }
    }

    /// `status` is `None` if the attempt has failed.
    fn record_upgrade(&mut self, attempt: &Attempt, status: Option<StatusCode>, now: Mono) {
        if self.start.is_upgrade {
            let latency = now.since(attempt.assigned.in_flight.started());
            self.pool().upgrades.record(latency);
            self.end_turn((status == Some(StatusCode::SWITCHING_PROTOCOLS)).then_some(latency));
        }
    }

    fn learn_owner(&self, response: &mut Response) {
        let Some(hints) = &self.pool().owner_hints else { return };
        if let Some(owner) = response.fields.get_str(OWNER_HINT).and_then(|owner| owner.parse().ok()) {
            self.start.affinity.hint_key.into_iter().for_each(|key| hints.learn(key, owner));
            response.fields.remove(OWNER_HINT);
        }
    }

    fn pool(&self) -> &Pool {
        &self.view.table.pools[self.start.pool_index]
    }

    fn route(&self) -> &RouteEntry {
        &self.view.table.routes[self.start.route_index]
    }

    fn attempt(&mut self, choice: Choice, delay: Duration, now: Mono) -> Attempt {
        let pool = &self.view.table.pools[self.start.pool_index];
        let assigned = Assignment::new(pool, &mut self.attempts, choice, now + delay);
        self.attempt_at(assigned, delay)
    }

    #[inline]
    fn attempt_at(&self, assigned: Assignment, delay: Duration) -> Attempt {
        let pool = self.pool();
        let member = &pool.members[assigned.member];
        let first_timeout = Timeout::or(self.route().config.try_timeout, pool.settings.try_timeout);
        let (span, traceparent) = if assigned.is_queued() {
            (None, None)
        } else {
            self.records.trace.attempt(&member.endpoint.address, self.attempts.tried().len() - 1)
        };
        let target = Target {
            endpoint: member.endpoint.clone(),
            delay,
            connect_timeout: self.attempts.connect_timeout(pool),
            try_timeout: (!first_timeout.is_zero()).then(|| self.attempts.try_timeout(pool, first_timeout)),
            number: self.attempts.number(),
            traceparent,
            client: self.start.addresses.clone(),
        };
        Attempt { target, assigned, outcome: Outcome::Abandoned, span }
    }

    /// Moves a request that is queued for its first attempt to the current table, if that still has its route and pool.
    /// Otherwise it would wait for backends that a deployment has replaced.
    fn follow_table(&mut self) {
        let balancer = &self.view.balancer;
        if !self.attempts.tried().is_empty()
            || self.view.generation == balancer.generation.load(Ordering::Acquire)
        {
            return;
        }
        let view = View::new(balancer.clone());
        let is_same =
            |route: &RouteEntry| route.host == self.route().host && route.config == self.route().config;
        let Some(route_index) = view.table.routes.iter().position(is_same) else { return };
        let Some(pool_index) = self.pool().successor(&view.table.pools) else { return };

        let sticky = self.start.affinity.sticky.map(|index| self.pool().members[index].address_hash);
        let members = &view.table.pools[pool_index].members;
        self.start.affinity.sticky = members.iter().position(|member| Some(member.address_hash) == sticky);
        self.attempts.set_affinity(self.start.affinity);
        self.start.route_index = route_index;
        self.start.pool_index = pool_index;
        self.view = view;
    }

    fn retry(&mut self, outcome: Outcome, reason: RetryReason, now: Mono) -> Option<Attempt> {
        let View { table, balancer, .. } = &*self.view;
        let pool = &table.pools[self.start.pool_index];
        let (choice, backoff) = self.attempts.retry(pool, outcome, reason, &balancer.metrics, now)?;
        Some(self.attempt(choice, backoff, now))
    }

    fn schedule_hedge(&mut self, now: Mono) {
        let sent = self.attempts.tried().len() as u32;
        let hedge = self.pool().hedge.as_ref().filter(|_| self.start.may_hedge);
        self.hedge_at =
            hedge.and_then(|hedge| hedge.wait(now, sent, self.start.idempotent)).map(|wait| now + wait);
    }

    fn report(&mut self, attempt: &mut Attempt, outcome: Outcome, refused: bool, now: Mono) {
        self.last_outcome = outcome;
        let _entered = self.records.trace.enter();
        if let (Some(span), Outcome::Timeout | Outcome::Unreachable) = (&attempt.span, outcome) {
            span.fail(outcome.as_str());
        }
        let (metrics, backend) = (&self.view.balancer.metrics, &attempt.target.endpoint.address);
        report(&mut attempt.assigned.in_flight, backend, outcome, refused, metrics, now);
    }

    /// `member` has served the request. A backup proves nothing, since it may serve one page for every path.
    fn confirm_failures(&mut self, member: usize, now: Mono) {
        if self.suspects.is_empty() || self.pool().members[member].is_backup {
            return;
        }
        for suspect in std::mem::take(&mut self.suspects) {
            let backend = &self.pool().members[suspect].backend;
            if let Some(change) = backend.confirm_failure(now) {
                report_transition(change, backend.address(), &self.view.balancer.metrics);
            }
        }
    }

    /// Records the time until the client got a response head, from a backend or not.
    fn record_response(&mut self, status: StatusCode, outcome: Outcome, now: Mono) {
        let (adaptive_permit, latency) = (self.admitted.adaptive.take(), now.since(self.start.at));
        (self.status, self.hedge_at) = (Some(status), None);
        self.view.balancer.metrics.http.record(status, Some(latency));
        self.records.trace.set_status(status);
        let pool = self.pool();
        pool.traffic.record_status(status);
        pool.traffic.record_latency(latency);
        if let Some(hedge) = &pool.hedge {
            hedge.record(now, latency);
        }
        if let (Some(adaptive), Some(_permit)) = (&pool.adaptive, adaptive_permit) {
            adaptive.report(self.start.at, outcome, now);
        }
    }

    /// Counts and logs the request. `member` is the backend that answered, if any.
    fn finish(mut self, result: RequestOutcome, member: Option<usize>, now: Mono) {
        self.view.balancer.metrics.record_request(result);
        // Otherwise a pool would look fast while its clients give up waiting.
        if self.status.is_none() {
            self.pool().traffic.record_latency(now.since(self.start.at));
        }
        if let (Some(log), Some(log_info)) = (&self.view.balancer.log, self.records.log_info.take()) {
            let tried = self.attempts.tried();
            let backend = member.or(tried.last().copied()).map(|index| &*self.pool().members[index].backend);
            let (outcome, attempts, latency) =
                (Some(self.last_outcome), tried.len() as u32, now.since(self.start.at));
            let (status, trace) = (self.status, self.records.trace.ids());
            log.record(
                *log_info,
                &Completion { status, outcome, attempts, latency, bytes: self.sent_bytes, trace },
                backend,
            );
        }
    }

    fn set_sticky_cookie(&self, member: usize, response: &mut Response) {
        let pool = self.pool();
        let name = context::sticky_cookie(pool, response.status == StatusCode::SWITCHING_PROTOCOLS);
        if let Some(name) = name.filter(|_| self.start.affinity.sticky != Some(member)) {
            let (id, secure) =
                (&pool.members[member].sticky_id, if self.start.is_https { "; Secure" } else { "" });
            response
                .fields
                .push("set-cookie", format!("{name}={id}; Path=/; HttpOnly; SameSite=Lax{secure}"));
        }
    }
}

impl Session for RequestSession {
    type Attempt = Attempt;
    type State = super::Resumed;

    fn limits(&self) -> Limits {
        Limits {
            idle_timeout: Timeout::or(self.route().config.idle_timeout, self.view.table.config.idle_timeout),
            deadline: self.start.deadline,
            idempotent: self.start.idempotent,
            body_max: self.route().config.body_max.map(|max| max.0),
            reads_response: self.start.stale.as_ref().is_some_and(|stale| stale.may_store()),
            hold_response: self.attempts.may_retry_response(self.pool()),
        }
    }

    fn queued_until(&self, attempt: &Attempt) -> Option<Mono> {
        attempt.assigned.queued_until()
    }

    fn poll_slot(&mut self, cx: &mut Context<'_>, attempt: &mut Attempt, now: Mono) -> Poll<()> {
        // A pool with a queue has no capacity for hedges.
        self.hedge_at = None;
        self.follow_table();
        if self.turn.is_some() {
            return self.poll_turn(cx, attempt, now);
        }

        let pool = &self.view.table.pools[self.start.pool_index];
        let assigned = ready!(attempt.assigned.poll_slot(cx, pool, &mut self.attempts, now));
        *attempt = self.attempt_at(assigned, attempt.target.delay);
        Poll::Ready(())
    }

    fn poll_shutdown(&mut self, cx: &mut Context<'_>, attempt: &mut Attempt) -> Poll<()> {
        attempt.assigned.poll_closed(cx)
    }

    fn on_response(
        &mut self,
        attempt: &mut Attempt,
        response: &Response,
        replayable: bool,
        now: Mono,
    ) -> Option<Attempt> {
        let latency = now.since(attempt.assigned.in_flight.started());
        self.view.balancer.metrics.upstream_seconds.observe(latency.as_secs_f64());
        self.pool().members[attempt.assigned.member].backend.traffic.record(response.status, latency);
        self.record_upgrade(attempt, Some(response.status), now);
        if let Some(span) = &attempt.span {
            span.set_http_status(Kind::Client, response.status);
        }
        attempt.outcome = match response.status {
            StatusCode::SERVICE_UNAVAILABLE if response.fields.contains("retry-after") => Outcome::Overloaded,
            status if status.is_server_error() => Outcome::Failed,
            _ => Outcome::Success,
        };
        // Not failures, which are often fast and would make a failing backend the standard for the others.
        if attempt.outcome == Outcome::Success && self.pool().members.len() > 1 {
            self.pool().members[attempt.assigned.member].backend.latency.record(latency);
            self.confirm_failures(attempt.assigned.member, now);
        }
        self.no_retry = response.fields.contains(NO_RETRY);
        // The response may yet be held back, but it has arrived.
        self.hedge_at = None;
        if !matches!(response.status.as_u16(), 502..=504) {
            return None;
        }
        if self.start.is_registry_write && response.status == StatusCode::SERVICE_UNAVAILABLE {
            self.attempts.note_refusal();
        }
        let may_retry = replayable && !self.no_retry;
        let retry = may_retry.then(|| self.retry(attempt.outcome, RetryReason::Status, now)).flatten();
        if retry.is_some() && attempt.outcome == Outcome::Failed {
            self.suspects.push(attempt.assigned.member);
        }
        // Without a retry or a stale copy, the backend's own error is more useful to the client than a generated one.
        if retry.is_some() || self.start.stale.as_mut().is_some_and(|stale| stale.find(now)) {
            self.report(attempt, attempt.outcome, false, now);
        }
        retry
    }

    fn prefers_rival(&self, attempt: &Attempt, response: &Response) -> bool {
        own_services::may_be_refused_by_own_hedge(self.pool(), attempt.target.number, response.status)
    }

    fn has_substitute(&self) -> bool {
        self.start.stale.as_ref().is_some_and(|stale| stale.is_found())
    }

    fn on_failure(
        &mut self,
        attempt: &mut Attempt,
        failure: &Failure,
        replayable: bool,
        now: Mono,
    ) -> Option<Attempt> {
        let pool = &self.view.table.pools[self.start.pool_index];
        let (outcome, reason) = self.attempts.on_failure(pool, attempt.assigned.member, failure, now);
        self.record_upgrade(attempt, None, now);
        let _entered = self.records.trace.enter();
        tracing::debug!(backend = %attempt.target.endpoint.address, error = failure.detail, "attempt failed");
        self.report(attempt, outcome, failure.kind == FailureKind::Connect, now);
        // A backend that is silent for `idle_timeout` may well be working on the request.
        if !replayable || self.no_retry || failure.kind == FailureKind::Silent {
            return None;
        }
        self.retry(outcome, reason, now)
    }

    fn hedge_at(&self) -> Option<Mono> {
        self.hedge_at
    }

    fn hedge(&mut self, replayable: bool, now: Mono) -> Option<Attempt> {
        self.hedge_at = None;
        if self.turn.is_some() {
            self.end_turn(None);
            self.schedule_hedge(now);
            return None;
        }

        let View { table, balancer, .. } = &*self.view;
        let pool = &table.pools[self.start.pool_index];
        let choice = replayable.then(|| self.attempts.hedge(pool, &balancer.metrics, now))??;
        self.schedule_hedge(now);
        Some(self.attempt(choice, Duration::ZERO, now)).filter(|attempt| !attempt.assigned.is_queued())
    }

    fn on_relay(&mut self, attempt: &Attempt, response: &mut Response, now: Mono) {
        self.record_response(response.status, attempt.outcome, now);
        if let Some(edits) = &self.start.edits {
            edits.apply(&mut response.fields);
        }
        if let Some(stale) = &mut self.start.stale {
            let route = &self.view.table.routes[self.start.route_index];
            let status = response.status;
            stale.on_relay(response, |fields| rewrite::response(route, status, fields), now);
        }
        self.set_sticky_cookie(attempt.assigned.member, response);
        self.learn_owner(response);
        rewrite::response(self.route(), response.status, &mut response.fields);
    }

    fn encoder(&mut self, response: &mut Response) -> Option<Box<dyn Encoder>> {
        compress::response(self.route().config.compress.as_ref()?, self.start.accepted, response)
    }

    fn on_data(&mut self, data: &[u8]) {
        if let Some(stale) = &mut self.start.stale {
            stale.on_data(data);
        }
    }

    fn buffer_max(&self) -> u64 {
        if self.route().config.buffer_response { BUFFER_BYTES_MAX } else { 0 }
    }

    fn on_received(&mut self, attempt: &mut Attempt, _: Mono) {
        attempt.assigned.release();
    }

    fn on_sent(&mut self, bytes: u64) {
        self.sent_bytes = bytes;
    }

    fn on_stream(&mut self, relayed: Option<&mut Attempt>, now: Mono) {
        (self.admitted.in_flight, self.admitted.adaptive) = (None, None);
        let Some(attempt) = relayed else { return };

        attempt.assigned.in_flight.set_stage(Stage::Stream);
        if attempt.outcome == Outcome::Success {
            self.report(attempt, Outcome::Success, false, now);
        }
    }

    fn give_up(mut self, error: &Error, now: Mono) -> Reply {
        let _entered = self.records.trace.enter();
        let refusal = Refusal::after(error);
        if refusal.reply.status.is_server_error() && self.pool().may_warn(now) {
            let (pool, tried, status) = (self.pool(), self.attempts.tried(), refusal.reply.status.as_u16());
            let backend = tried.last().map(|index| pool.members[*index].backend.address().to_string());
            let error = match error {
                Error::Upstream(failure) => failure.detail.as_str(),
                Error::QueueTimeout => "the queue is full, or queue_timeout passed",
                _ => "the deadline passed",
            };
            tracing::warn!(route = %self.route(), pool = %pool.id, backend, attempts = tried.len(), status, error, "request failed");
        }
        let Refusal { outcome, reply } = fallback::choose(&self.view.table, &mut self.start, refusal, now);
        self.record_response(reply.status, self.last_outcome, now);
        self.sent_bytes = reply.body.len() as u64;
        self.finish(outcome.unwrap_or(RequestOutcome::BadGateway), None, now);
        reply
    }

    fn on_end(mut self, mut relayed: Option<Attempt>, end: End, now: Mono) {
        if let (Some(stale), End::Complete) = (&mut self.start.stale, end) {
            stale.on_complete();
        }
        let head_outcome = relayed.as_ref().map_or(Outcome::Abandoned, |attempt| attempt.outcome);
        let (outcome, result) = match end {
            End::Complete | End::TimedOut if head_outcome == Outcome::Success => {
                (head_outcome, RequestOutcome::Passed)
            }
            End::Complete | End::TimedOut => (head_outcome, RequestOutcome::Failed),
            End::Broken => {
                self.records.trace.fail("broken");
                (Outcome::Unreachable, RequestOutcome::Broken)
            }
            End::Abandoned => (Outcome::Abandoned, RequestOutcome::Abandoned),
        };
        self.last_outcome = outcome;
        if let Some(attempt) = &mut relayed {
            self.report(attempt, outcome, false, now);
        }
        self.finish(result, relayed.map(|attempt| attempt.assigned.member), now);
    }
}
