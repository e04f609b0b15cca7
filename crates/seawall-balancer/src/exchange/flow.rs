//! Every decision about a flow: a layer 4 connection or a UDP session.
//!
//! A flow counts as in flight at its backend until it ends, which is what `least-connections` compares. It keeps
//! its pool but not the table, because it may outlive many configurations.
//!
//! ## What counts as a backend failure
//!
//! A failure to connect, a refused datagram, and a reset before the backend has sent anything. A later reset
//! is an ordinary way for a connection to end.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use seawall_policy::placement::hash;
use seawall_policy::retry::Attempt;
use seawall_policy::{Mono, Outcome, Rng};
use seawall_proxy::handler::{Client, Failure, FailureKind, Target};
use seawall_proxy::l4::{Flow, FlowEnd, Rejection};
use seawall_proxy::proxy_protocol::Addresses;

use super::assignment::Assignment;
use super::report::report;
use super::retry::Attempts;
use super::{Balancer, View};
use crate::access_log::FlowRecord;
use crate::backend::Health;
use crate::metrics::{FlowOutcome, RetryReason};
use crate::pick::{Affinity, Mode};
use crate::pool::Pool;

pub struct FlowSession {
    balancer: Arc<Balancer>,
    pool: Arc<Pool>,
    idle_timeout: Duration,
    /// For the PROXY header.
    addresses: Option<Arc<Addresses>>,
    attempts: Attempts,
    assigned: Assignment,
    started: Mono,
    is_established: bool,
    record: FlowRecord,
    /// The generation of the last table whose access rules allowed the client. `None` once they deny it.
    allowed_in: Cell<Option<u64>>,
}

/// The addresses to send to the backends of `pool`, if it sends a PROXY header.
pub(super) fn proxied_addresses(pool: &Pool, client: &Client) -> Option<Arc<Addresses>> {
    let addresses = |_| Arc::new(Addresses { source: client.peer, destination: client.local });
    pool.settings.own.proxy_protocol.map(addresses)
}

/// Counts and logs a flow.
fn finish(balancer: &Balancer, record: &FlowRecord, end: FlowOutcome) {
    balancer.metrics.record_flow(end);
    if let Some(log) = &balancer.log {
        log.record_flow(&balancer.table.load().config, record, end);
    }
}

pub(super) fn record_rejection(balancer: &Balancer, client: &Client, rejection: Rejection) {
    let end = match rejection {
        Rejection::UntrustedProxy => FlowOutcome::UntrustedProxy,
        Rejection::BadProxyHeader => FlowOutcome::BadProxyHeader,
        Rejection::BadClientHello => FlowOutcome::BadClientHello,
    };
    finish(balancer, &FlowRecord::new(client, None), end);
}

impl FlowSession {
    /// Picks the pool and the first backend.
    pub(super) fn begin(
        view: &View,
        client: &Client,
        server_name: Option<&str>,
        rng: Rng,
        now: Mono,
    ) -> Option<(FlowSession, Target)> {
        let (balancer, mut record) = (&view.balancer, FlowRecord::new(client, server_name));
        let route = view.table.l4_routes.get(&*client.listener);
        if route.is_some_and(|route| !route.access.allows(client.peer.ip())) {
            finish(balancer, &record, FlowOutcome::Denied);
            return None;
        }
        let Some((route, index)) = route.and_then(|route| Some((route, route.pool(server_name)?))) else {
            finish(balancer, &record, FlowOutcome::NoRoute);
            return None;
        };
        let pool = &view.table.pools[index];
        // The same key as for HTTP, so that a client meets the same backend on every listener.
        let key = pool.settings.own.algorithm.is_hashed().then(|| hash::of(client.peer_ip.as_bytes()));
        let mut attempts =
            Attempts::new(Affinity { key, ..Affinity::default() }, false, Attempt::FIRST, now, None, rng);
        record.pool = Some(pool.clone());
        let Some(choice) = attempts.first(pool, now) else {
            if pool.may_warn(now) {
                tracing::warn!(pool = %pool.id, "connection failed: the pool has no eligible backend");
            }
            finish(balancer, &record, FlowOutcome::NoBackends);
            return None;
        };
        let flow = FlowSession {
            balancer: balancer.clone(),
            pool: pool.clone(),
            idle_timeout: route.idle_timeout,
            addresses: proxied_addresses(pool, client),
            assigned: Assignment::new(pool, &mut attempts, choice, now),
            attempts,
            started: now,
            is_established: false,
            record,
            allowed_in: Cell::new(Some(view.generation)),
        };
        let target = flow.target(Duration::ZERO);
        Some((flow, target))
    }

    fn target(&self, delay: Duration) -> Target {
        Target {
            traceparent: None,
            endpoint: self.pool.members[self.assigned.member].flow_endpoint.clone(),
            delay,
            connect_timeout: self.attempts.connect_timeout(&self.pool),
            try_timeout: None,
            number: self.attempts.number(),
            client: self.addresses.clone(),
        }
    }

    /// Applies changed access rules to a UDP session, which would otherwise last as long as its client keeps sending.
    fn is_denied(&self) -> bool {
        let generation = self.balancer.generation.load(Ordering::Acquire);
        if self.allowed_in.get() == Some(generation) {
            return false;
        }

        let table = self.balancer.table();
        let route = table.l4_routes.get(&*self.record.listener);
        let is_allowed = route.is_none_or(|route| route.access.allows(self.record.client));
        self.allowed_in.set(is_allowed.then_some(generation));
        !is_allowed
    }

    fn report(&mut self, outcome: Outcome, refused: bool, now: Mono) {
        self.record.outcome = Some(outcome);
        let backend = self.pool.members[self.assigned.member].backend.address();
        report(&mut self.assigned.in_flight, backend, outcome, refused, &self.balancer.metrics, now);
    }
}

impl Flow for FlowSession {
    fn idle_timeout(&self) -> Duration {
        self.idle_timeout
    }

    fn queued_until(&self) -> Option<Mono> {
        self.assigned.queued_until()
    }

    fn poll_slot(&mut self, cx: &mut Context<'_>, target: &mut Target, now: Mono) -> Poll<()> {
        // The backends may have been replaced during the wait.
        let table = self.balancer.table();
        if self.attempts.tried().is_empty()
            && let Some(index) = self.pool.successor(&table.pools)
        {
            self.pool = table.pools[index].clone();
            self.record.pool = Some(self.pool.clone());
        }

        self.assigned = ready!(self.assigned.poll_slot(cx, &self.pool, &mut self.attempts, now));
        *target = self.target(target.delay);
        Poll::Ready(())
    }

    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.assigned.poll_closed(cx)
    }

    fn on_failure(&mut self, failure: &Failure, now: Mono) -> Option<Target> {
        let (outcome, _) = self.attempts.on_failure(&self.pool, self.assigned.member, failure, now);
        self.report(outcome, failure.kind == FailureKind::Connect, now);
        if self.is_established {
            return None;
        }
        let (pool, metrics) = (&self.pool, &self.balancer.metrics);
        let (backend, error) = (pool.members[self.assigned.member].backend.address(), &failure.detail);
        tracing::debug!(%backend, error, "attempt failed");
        self.record.latency = now.since(self.started);
        let Some((choice, backoff)) = self.attempts.retry(pool, outcome, RetryReason::Connect, metrics, now)
        else {
            if pool.may_warn(now) {
                let attempts = self.attempts.tried().len();
                tracing::warn!(pool = %pool.id, %backend, attempts, error, "connection failed");
            }
            return None;
        };
        self.assigned = Assignment::new(pool, &mut self.attempts, choice, now + backoff);
        Some(self.target(backoff))
    }

    fn on_established(&mut self, now: Mono) {
        (self.is_established, self.record.latency) = (true, now.since(self.started));
        self.report(Outcome::Success, false, now);
    }

    fn on_transfer(&mut self, received: usize, sent: usize) {
        let metrics = &self.balancer.metrics;
        for (len, own, total) in [
            (received, &mut self.record.received, &metrics.flow_received_bytes),
            (sent, &mut self.record.sent, &metrics.flow_sent_bytes),
        ] {
            if len > 0 {
                *own += len as u64;
                total.inc_by(len as u64);
            }
        }
    }

    fn should_move(&self, now: Mono) -> bool {
        let backend = &self.pool.members[self.assigned.member].backend;
        if backend.is_drained() || backend.is_removed() || self.is_denied() {
            return true;
        }
        // In panic mode the new session could go to a backend that is down too, and move with every datagram.
        backend.health() == Health::Down && self.pool.health(now).mode != Mode::Panic
    }

    fn on_end(&mut self, end: FlowEnd, now: Mono) {
        if end == FlowEnd::BackendReset && self.record.sent == 0 && !self.assigned.is_closed() {
            self.report(Outcome::Unreachable, false, now);
        }
        self.record.member = self.attempts.tried().last().copied();
        self.record.attempts = self.attempts.tried().len();
        self.record.duration = now.since(self.started);
        let end = match end {
            _ if self.allowed_in.get().is_none() => FlowOutcome::Denied,
            _ if self.assigned.is_closed() => FlowOutcome::BackendDown,
            FlowEnd::Unreachable if self.assigned.is_queued() => FlowOutcome::PoolFull,
            FlowEnd::Closed => FlowOutcome::Closed,
            FlowEnd::ClientReset => FlowOutcome::ClientReset,
            FlowEnd::BackendReset => FlowOutcome::BackendReset,
            FlowEnd::TimedOut => FlowOutcome::IdleTimeout,
            FlowEnd::Unreachable => FlowOutcome::Unreachable,
            FlowEnd::Evicted => FlowOutcome::Evicted,
        };
        finish(&self.balancer, &self.record, end);
    }
}
