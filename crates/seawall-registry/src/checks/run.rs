//! One run of a check: probe, confirm, count, record.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rustix::process::{Resource, getrlimit};
use seawall_net::telemetry::{Counter, Gauge, Scope};
use tokio::sync::Semaphore;

use super::config::ChecksConfig;
use super::outcome::{Key, Outcome};
use super::placement::Placement;
use super::prober::Prober;
use super::relay::{AskError, Task};
use super::tracker::Tracker;
use crate::machine::model::OWN_CHECK;
use crate::machine::probe::{Probe, ProbeResult};
use crate::machine::{Check, Command, Reply, Shared, Status};
use crate::service::Registry;

/// Other servers asked in one run, until one gives a result.
const PEERS_ASKED_MAX: usize = 2;
/// Checks and probes for other servers each get a quarter of the limit on open files. Silent targets must not leave the
/// log and the API without any.
const FILES_PER_CHECK: u64 = 4;
const NO_CHECKER: &str = "The target is on loopback, and no registry server is running on its machine";

pub(super) struct Metrics {
    pub(super) assigned: Gauge,
    pub(super) runs: Counter,
    pub(super) late: Counter,
    inconclusive: Counter,
    unconfirmed: Counter,
}

pub(super) struct Checker {
    pub(super) registry: Arc<Registry>,
    pub(super) in_flight_max: usize,
    /// Limits the probes for other servers. Sharing one limit would let servers wait for each other.
    pub(super) confirmations: Semaphore,
    pub(super) metrics: Metrics,
    prober: Prober,
}

impl Checker {
    pub(super) fn new(registry: Arc<Registry>, config: &ChecksConfig, scope: &Scope) -> Checker {
        let metrics = Metrics {
            assigned: scope.gauge("checks_assigned", "HTTP, TCP and gRPC checks that this node runs"),
            runs: scope.counter("check_runs", "Runs of this node's checks"),
            late: scope.counter("check_runs_late", "Runs that began more than a second late"),
            inconclusive: scope.counter("check_runs_inconclusive", "Runs in which this node could not probe"),
            unconfirmed: scope
                .counter("check_failures_unconfirmed", "Failures that a second server did not see"),
        };
        let prober = Prober::new(Some(config.ca_file.clone()).filter(|file| !file.as_os_str().is_empty()));
        let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let in_flight_max = (files_max / FILES_PER_CHECK).min(config.in_flight_max as u64).max(1) as usize;
        Checker { registry, in_flight_max, confirmations: Semaphore::new(in_flight_max), metrics, prober }
    }

    /// Runs `work` until it ends or the registry stops.
    pub(super) fn spawn(&self, work: BoxFuture<'static, ()>) {
        let tasks = self.registry.tasks.clone();
        self.registry.tasks.critical("registry check", async move {
            tokio::select! {
                () = work => {}
                _ = tasks.stopping() => {}
            }
        });
    }

    /// Runs `check` once. `None` if the run had no result, or its result could not be recorded.
    pub(super) async fn run(
        &self,
        check: &Check,
        placement: &Placement,
        tracker: &mut Tracker,
    ) -> Option<()> {
        let (registry, probe) = (&self.registry, check.probe.as_ref()?);
        let health = placement.node_of(&registry.me.id).and_then(|node| self.stored(node, OWN_CHECK));
        let checker = match health.filter(|_| registry.is_server) {
            Some(health) if health.status != Status::Passing => return None,
            health => health.map(|health| (health.node.clone(), health.modified)),
        };
        let checkers = placement.checkers(check, probe);
        let (status, output) = if checkers.is_empty() {
            // A failed node already makes its services unhealthy. The shared node never fails, and a
            // check of that node itself would take all its services along.
            let health = self.stored(&check.node, OWN_CHECK);
            if check.service_id.is_empty() || health.is_some_and(|node| node.status == Status::Critical) {
                return Some(());
            }
            (Status::Critical, NO_CHECKER.to_owned())
        } else {
            let Outcome { status, output } = self.probe_and_confirm(check, probe, &checkers, tracker).await?;
            match status.map(|found| tracker.count(found, probe.thresholds)) {
                Some(Some(status)) => (status, output),
                Some(None) => return Some(()),
                // A pause, which is over.
                None if output.is_empty() => return None,
                None => (check.status, format!("The check could not be run: {output}")),
            }
        };
        // Its service's tags may have changed during the run, which does not outdate the result.
        let current = self.stored(&check.node, &check.id)?;
        if (current.created, &current.probe, current.status) != (check.created, &check.probe, check.status) {
            return None;
        }
        if status == current.status && (output == current.output || !tracker.may_write_output(registry.now()))
        {
            return Some(());
        }
        let (node, id, modified) = (check.node.clone(), check.id.clone(), current.modified);
        let result = ProbeResult { node, id, status, output, modified, checker };
        (registry.propose(Command::ProbeResult(Box::new(result))).await == Ok(Reply::Done)).then_some(())
    }

    /// The better of this server's outcome and a second one. `None` if a failure still lacks its confirmation.
    async fn probe_and_confirm(
        &self,
        check: &Check,
        probe: &Probe,
        checkers: &[&str],
        tracker: &mut Tracker,
    ) -> Option<Outcome> {
        let registry = &self.registry;
        let own = self.prober.probe(probe, &|| registry.now()).await;
        self.metrics.inconclusive.inc_by(own.status.is_none().into());
        let peers: Vec<_> =
            checkers.iter().filter(|id| **id != registry.me.id).take(PEERS_ASKED_MAX).collect();
        if peers.is_empty() || !tracker.needs_confirmation(own.status, check.status, registry.now()) {
            return Some(own);
        }
        let task = Task::Probe { key: (check.node.clone(), check.id.clone()), index: check.modified };
        for peer in peers {
            let second = match registry.ask(peer, task.clone(), probe.timeout()).await {
                Ok(mut outcomes) => outcomes.pop().filter(|second| second.status.is_some()),
                Err(AskError::NoResult) => None,
                Err(AskError::NoLeader) => return None,
            };
            let Some(second) = second else { continue };
            // Two different failures may mean that this server is cut off, and would miss the recovery.
            tracker.on_second_result(second == own, registry.now());
            let is_confirmed = own.status.is_some() && second.status >= own.status;
            self.metrics.unconfirmed.inc_by((own.status.is_some() && !is_confirmed).into());
            return Some(if is_confirmed { own } else { second });
        }
        // Silence counts only if this server still hears the leader.
        registry.catch_up_briefly().await.ok()?;
        tracker.on_no_second_result().then_some(own)
    }

    /// Probes a check for its owner, which knows the catalog up to `index` at least.
    pub(super) async fn probe_for_peer(&self, (node, id): &Key, index: u64) -> Option<Outcome> {
        if self.registry.state.machine().index() < index {
            self.registry.catch_up_briefly().await.ok()?;
        }
        let probe = self.stored(node, id)?.probe.clone()?;
        Some(self.prober.probe(&probe, &|| self.registry.now()).await)
    }

    pub(super) fn stored(&self, node: &str, id: &str) -> Option<Shared<Check>> {
        self.registry.state.machine().check(node, id).cloned()
    }
}
