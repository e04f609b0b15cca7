//! Takes the processes that are marked as stopping through their remaining steps.
//!
//! ```text
//! deregister ─► wait for the balancers ─► SIGTERM ─► wait for the process group, or SIGKILL ─► forget
//! ```
//!
//! The table has each process's phase, so a restarted operator resumes there, with the phase's full time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Mono;

use super::supervisor::Supervisor;
use super::table::{Entry, Table};
use crate::traffic::{self, Reading};

/// The shortest wait before SIGTERM, for clients that find the instance in the registry and not through a balancer.
const DEREGISTRATION_DELAY: Duration = Duration::from_secs(2);
/// By then the registry has removed a dead instance by itself.
const DEREGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Draining,
    Signalled,
    Gone,
}

impl Phase {
    fn of(entry: &Entry) -> Phase {
        if entry.is_gone {
            Phase::Gone
        } else if entry.is_signalled {
            Phase::Signalled
        } else {
            Phase::Draining
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Terminate,
    Kill,
    Forget,
}

struct Progress {
    phase: Phase,
    since: Mono,
    is_deregistered: bool,
}

impl Progress {
    /// `is_idle`: no balancer lists the instance or has a request in flight on it.
    fn next(&self, now: Mono, limit: Duration, is_idle: bool) -> Option<Step> {
        let waited = now - self.since;
        let is_drained = self.is_deregistered && is_idle && waited >= DEREGISTRATION_DELAY;
        match self.phase {
            Phase::Draining if is_drained || waited >= limit.max(DEREGISTRATION_DELAY) => {
                Some(Step::Terminate)
            }
            Phase::Signalled if waited >= limit => Some(Step::Kill),
            Phase::Gone if self.is_deregistered || waited >= DEREGISTRATION_TIMEOUT => Some(Step::Forget),
            _ => None,
        }
    }
}

pub(super) struct Drains<'a> {
    supervisor: &'a Supervisor,
    /// The time for all steps, if the whole host is stopping.
    grace: Option<Duration>,
    by_id: BTreeMap<String, Progress>,
}

impl<'a> Drains<'a> {
    pub(super) fn new(supervisor: &'a Supervisor, grace: Option<Duration>) -> Drains<'a> {
        Drains { supervisor, grace, by_id: BTreeMap::new() }
    }

    /// Takes the next step for each of `stopping` whose step is due.
    pub(super) async fn advance(&mut self, stopping: &[Entry]) {
        let now = self.supervisor.context.host.clock.now();
        self.track(stopping, now);
        self.deregister(stopping).await;
        let readings = self.read_traffic(stopping).await;

        for entry in stopping {
            let is_idle = self.is_idle(entry, readings.get(entry.spec.service_name()));
            if let Some(step) = self.by_id[&entry.spec.id].next(now, self.limit(entry), is_idle) {
                self.take(step, entry).await;
            }
        }
    }

    fn track(&mut self, stopping: &[Entry], now: Mono) {
        let mut known = std::mem::take(&mut self.by_id);
        for entry in stopping {
            let phase = Phase::of(entry);
            // Each phase deregisters again: a registration that timed out may have been applied since.
            let new = Progress { phase, since: now, is_deregistered: false };
            let same = known.remove(&entry.spec.id).filter(|progress| progress.phase == phase);
            self.by_id.insert(entry.spec.id.clone(), same.unwrap_or(new));
        }
    }

    async fn deregister(&mut self, stopping: &[Entry]) {
        let supervisor = self.supervisor;
        let registered: Vec<&Entry> =
            stopping.iter().filter(|entry| !self.by_id[&entry.spec.id].is_deregistered).collect();
        let calls: Vec<_> = registered.iter().map(|entry| supervisor.deregister(&entry.spec)).collect();
        let results = join_all(calls).await;

        for (entry, is_deregistered) in registered.into_iter().zip(results) {
            if let Some(progress) = self.by_id.get_mut(&entry.spec.id) {
                progress.is_deregistered = is_deregistered;
            }
        }
    }

    async fn read_traffic(&self, stopping: &[Entry]) -> BTreeMap<String, Reading> {
        let services: BTreeSet<String> = stopping
            .iter()
            .filter(|entry| entry.spec.has_registration() && Phase::of(entry) == Phase::Draining)
            .map(|entry| entry.spec.service_name().to_owned())
            .collect();

        let calls: Vec<_> =
            services.iter().map(|service| traffic::read(&self.supervisor.context, service)).collect();
        let readings = join_all(calls).await;
        services.into_iter().zip(readings).collect()
    }

    fn is_idle(&self, entry: &Entry, reading: Option<&Reading>) -> bool {
        let Some(reading) = reading else { return true };
        if self.grace.is_none() {
            return reading.is_drained(entry.spec.addr);
        }

        // This host's balancer may have stopped already, and then cannot be read.
        let backend = reading.backend(entry.spec.addr);
        !backend.listed && backend.in_flight == 0
    }

    /// When the host stops, both waits of an application must fit in the grace period.
    fn limit(&self, entry: &Entry) -> Duration {
        match self.grace {
            Some(grace) if entry.spec.is_foreign => entry.spec.drain.min(grace.mul_f64(0.45)),
            _ => entry.spec.drain,
        }
    }

    async fn take(&self, step: Step, entry: &Entry) {
        let group = entry.spec.group.as_str();
        let pid = entry.pid();
        let operation: fn(&Table, &Entry) -> std::io::Result<()> = match step {
            Step::Terminate => Table::terminate,
            Step::Kill => Table::kill,
            Step::Forget => Table::forget,
        };

        let target = entry.clone();
        if let Err(error) = self.supervisor.with_table(move |table| operation(table, &target)).await {
            tracing::warn!(group, pid, ?step, %error, "cannot stop a process");
        } else if step == Step::Kill {
            tracing::warn!(group, pid, "the process outlasted its drain and is killed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_phase_waits_for_its_condition_or_its_limit() {
        for (phase, seconds, is_deregistered, is_idle, expected) in [
            (Phase::Draining, 1, true, true, None),
            (Phase::Draining, 2, true, true, Some(Step::Terminate)),
            (Phase::Draining, 29, true, false, None),
            (Phase::Draining, 29, false, true, None),
            (Phase::Draining, 30, false, false, Some(Step::Terminate)),
            (Phase::Signalled, 29, true, true, None),
            (Phase::Signalled, 30, true, true, Some(Step::Kill)),
            (Phase::Gone, 0, true, true, Some(Step::Forget)),
            (Phase::Gone, 59, false, true, None),
            (Phase::Gone, 60, false, true, Some(Step::Forget)),
        ] {
            let progress = Progress { phase, since: Mono::default(), is_deregistered };
            let now = progress.since + Duration::from_secs(seconds);

            assert_eq!(
                progress.next(now, Duration::from_secs(30), is_idle),
                expected,
                "{phase:?}, {seconds} s"
            );
        }
    }
}
