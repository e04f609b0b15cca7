//! Decides which processes one host starts and stops. It reads no clock and does no I/O.
//!
//! A failing process stays until its replacement is healthy, because the cause may be a dependency or the load. It has
//! one replacement at a time, so a host runs at most twice its share, besides spares and processes that drain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use seawall_policy::{Mono, duration};

use super::plan::{self, Failure, Plan, Reports};
use super::process::{Check, Process};
use super::shares;
use super::view::{AppInstance, InstanceState};

/// Three checks that time out. It leaves half of 15 s for the replacement's start.
const HUNG_AFTER: Duration = Duration::from_secs(6);
/// For a process that responds with errors while others are healthy.
const UNHEALTHY_AFTER: Duration = Duration::from_secs(30);
/// After this, a restart is tried even if it seems useless: of one process when all respond with errors, and of a
/// hung one, which may hold a lock that its replacement needs.
const LAST_RESORT: Duration = Duration::from_secs(300);
/// In this period a host replaces at most twice its share plus two, which bounds the restarts that overload causes.
const REPLACEMENT_WINDOW: Duration = Duration::from_secs(120);
/// A process that has run for this long is restarted without delay.
const STABLE_AFTER: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A host whose failing instances are taken from it counts as failing for this long, or it would get them back at once.
const BACKOFF_KEPT: Duration = Duration::from_secs(60);
/// How long a crash is counted.
const CRASH_WINDOW: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Action {
    Start { release: u32 },
    Drain { id: String },
    Kill { id: String, cause: String },
}

#[derive(Default)]
struct Backoff {
    attempts: u32,
    delay: Duration,
    until: Mono,
}

#[derive(Default)]
pub(super) struct Reconciler {
    host: String,
    pub(super) start_timeout: Duration,
    /// Oldest first.
    processes: Vec<Process>,
    /// By release.
    backoffs: BTreeMap<u32, Backoff>,
    /// The last failure of each release.
    failures: BTreeMap<u32, Failure>,
    /// By release: when processes that had been healthy exited unasked, within [`CRASH_WINDOW`].
    crashes: BTreeMap<u32, Vec<Mono>>,
    /// When failing processes got their replacements, within [`REPLACEMENT_WINDOW`].
    replacements: Vec<Mono>,
    /// When no instance was healthy on any host.
    last_outage: Mono,
    last_deploy: u32,
}

impl Reconciler {
    pub(super) fn new(host: &str, start_timeout: Duration) -> Reconciler {
        Reconciler { host: host.to_owned(), start_timeout, ..Reconciler::default() }
    }

    pub(super) fn processes(&self) -> &[Process] {
        &self.processes
    }

    pub(super) fn instances(&self) -> Vec<AppInstance> {
        self.processes.iter().map(|process| process.instance.clone()).collect()
    }

    pub(super) fn failure(&self, release: u32) -> Option<&Failure> {
        self.failures.get(&release)
    }

    pub(super) fn failed_starts(&self, release: u32) -> u32 {
        self.backoffs.get(&release).map_or(0, |backoff| backoff.attempts)
    }

    pub(super) fn recent_crashes(&self, release: u32) -> u32 {
        self.crashes.get(&release).map_or(0, |times| times.len() as u32)
    }

    fn find(&mut self, id: &str) -> Option<&mut Process> {
        self.processes.iter_mut().find(|process| process.instance.id == id)
    }

    /// Does nothing if the process is known.
    pub(super) fn add(&mut self, now: Mono, instance: AppInstance) {
        if self.find(&instance.id).is_none() {
            self.processes.push(Process::new(now, instance));
        }
    }

    pub(super) fn checked(&mut self, at: Mono, id: &str, check: Check) {
        if let Some(process) = self.find(id) {
            process.record(at, check);
        }
    }

    pub(super) fn draining(&mut self, id: &str) {
        if let Some(process) = self.find(id) {
            process.instance.state = InstanceState::Draining;
        }
    }

    /// `cause` continues "instance ID".
    pub(super) fn ended(&mut self, now: Mono, id: &str, cause: &str) {
        let Some(index) = self.processes.iter().position(|process| process.instance.id == id) else { return };
        let process = self.processes.remove(index);
        if process.is(InstanceState::Draining) {
            return;
        }

        let release = process.instance.release;
        if process.has_passed() {
            self.crashes.entry(release).or_default().push(now);
        }

        if process.has_passed() && now.since(process.since) >= STABLE_AFTER {
            self.failures.insert(release, failure_of(id, cause));
        } else {
            self.start_failed(now, release, failure_of(id, cause));
        }
    }

    pub(super) fn start_failed(&mut self, now: Mono, release: u32, failure: Failure) {
        self.failures.insert(release, failure);

        let backoff = self.backoffs.entry(release).or_default();
        backoff.attempts = backoff.attempts.saturating_add(1);

        // Processes that were started together double the delay once.
        if now >= backoff.until {
            backoff.delay = (backoff.delay * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            backoff.until = now + backoff.delay;
        }
    }

    /// `reports` includes this host's present instances. Unless `is_current`, the rest of it and `plan` may be old.
    pub(super) fn decide(
        &mut self,
        now: Mono,
        plan: &Plan,
        reports: &Reports,
        is_current: bool,
    ) -> Vec<Action> {
        self.forget_failures(now, plan);
        self.forget_crashes(now);
        if !plan::instances(reports).any(|instance| instance.state == InstanceState::Healthy) {
            self.last_outage = now;
        }

        let share = plan.shares.get(&self.host).cloned().unwrap_or_default();
        self.choose_replacements(now, share.values().sum());

        let spares = shares::spares(plan, reports, &self.host, is_current);
        let running = self.processes.iter().map(|process| process.instance.release);
        let releases: BTreeSet<u32> = running.chain(share.keys().copied()).collect();

        let mut actions = Vec::new();
        for release in releases {
            let wanted = plan.wanted(&self.host, release) as usize;
            let spare = spares.get(&release).copied().unwrap_or(0) as usize;
            actions.extend(self.decide_release(now, release, wanted, spare));
        }
        actions
    }

    /// A deploy starts without the past of its release, and keeps each failure until it has ended.
    fn forget_failures(&mut self, now: Mono, plan: &Plan) {
        if std::mem::replace(&mut self.last_deploy, plan.last_id()) != plan.last_id() {
            self.failures.retain(|release, _| *release == plan.release);
            self.backoffs.retain(|release, _| *release == plan.release);
        }

        let is_healthy = |process: &&Process| {
            process.instance.release == plan.release && process.is(InstanceState::Healthy)
        };
        let starts = self.processes.iter().filter(is_healthy).map(|process| process.since);
        let stable: Vec<Mono> = starts.filter(|since| now.since(*since) >= STABLE_AFTER).collect();
        if stable.len() < plan.wanted(&self.host, plan.release) as usize {
            return;
        }
        self.failures.remove(&plan.release);

        let Some(until) = self.backoffs.get(&plan.release).map(|backoff| backoff.until) else { return };
        if stable.iter().any(|since| *since >= until) || now >= until + BACKOFF_KEPT {
            self.backoffs.remove(&plan.release);
        }
    }

    fn forget_crashes(&mut self, now: Mono) {
        for times in self.crashes.values_mut() {
            times.retain(|at| now.since(*at) < CRASH_WINDOW);
        }
        self.crashes.retain(|_, times| !times.is_empty());
    }

    fn choose_replacements(&mut self, now: Mono, share: u32) {
        self.replacements.retain(|at| now.since(*at) < REPLACEMENT_WINDOW);
        let mut is_trying = self.processes.iter().any(|process| process.is_replaced);

        for process in self.processes.iter_mut().filter(|process| !process.is_replaced) {
            let failing_for = process.failing_for(now);
            let is_hung = process.is(InstanceState::Hung);
            if failing_for < HUNG_AFTER || !(is_hung || process.is(InstanceState::Unhealthy)) {
                continue;
            }
            let cause = format!("fails its check: {}", process.last_error);
            self.failures.insert(process.instance.release, failure_of(&process.instance.id, &cause));

            let is_at_fault = failing_for.min(now.since(self.last_outage)) >= UNHEALTHY_AFTER;
            let is_due = is_hung || is_at_fault || failing_for >= LAST_RESORT && !is_trying;
            if is_due && self.replacements.len() < 2 * share as usize + 2 {
                process.is_replaced = true;
                is_trying = true;
                self.replacements.push(now);
            }
        }
    }

    fn decide_release(&self, now: Mono, release: u32, wanted: usize, spare: usize) -> Vec<Action> {
        let is_active =
            |process: &&Process| process.instance.release == release && !process.is(InstanceState::Draining);
        let mut active: Vec<_> = self.processes.iter().filter(is_active).collect();
        active.sort_by_key(|process| (!process.is(InstanceState::Healthy), !process.has_passed()));
        let healthy = active.iter().filter(|process| process.is(InstanceState::Healthy)).count();
        let (replaced, counted): (Vec<&Process>, Vec<&Process>) =
            active.into_iter().partition(|process| process.is_replaced);

        let mut actions = Vec::new();
        for (index, process) in counted.iter().enumerate() {
            let id = process.instance.id.clone();
            if index >= wanted + spare {
                actions.push(Action::Drain { id });
            } else if !process.has_passed() && process.failing_for(now) >= self.start_timeout {
                let limit = duration::format(self.start_timeout);
                let cause =
                    format!("did not pass its check within {limit} (start_timeout): {}", process.last_error);
                actions.push(Action::Kill { id, cause });
            }
        }

        for (index, process) in replaced.iter().enumerate() {
            let is_hopeless = process.is(InstanceState::Hung) && process.failing_for(now) >= LAST_RESORT;
            if healthy + index >= wanted || is_hopeless {
                actions.push(Action::Drain { id: process.instance.id.clone() });
            }
        }

        if self.backoffs.get(&release).is_none_or(|backoff| now >= backoff.until) {
            actions
                .extend(std::iter::repeat_n(Action::Start { release }, wanted.saturating_sub(counted.len())));
        }
        actions
    }
}

fn failure_of(id: &str, cause: &str) -> Failure {
    Failure { instance: id.to_owned(), ..Failure::new(&format!("instance {id} {cause}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exits_of_serving_processes_count_as_crashes_and_only_for_a_time() {
        let now = Mono::default();
        let mut reconciler = Reconciler::default();
        for state in [InstanceState::Starting, InstanceState::Healthy, InstanceState::Draining] {
            reconciler
                .add(now, AppInstance { id: "a".to_owned(), release: 1, state, ..AppInstance::default() });
            reconciler.ended(now, "a", "exited");
        }

        for (later, expected) in [(CRASH_WINDOW / 2, 1), (CRASH_WINDOW, 0)] {
            reconciler.decide(now + later, &Plan::new(1), &Reports::new(), true);
            assert_eq!(reconciler.recent_crashes(1), expected);
            assert_eq!(reconciler.recent_crashes(2), 0);
        }
    }
}
