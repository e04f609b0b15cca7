//! The state of one process, as it follows from its checks.

use std::time::Duration;

use seawall_policy::Mono;

use super::plan::Plan;
use super::view::{AppInstance, InstanceState};

/// From the first passed check until a process counts as healthy.
const SETTLE: Duration = Duration::from_secs(1);
/// A worker passes its check by existing, so it must run for longer.
const WORKER_SETTLE: Duration = Duration::from_secs(3);
/// How long a canary passes its check before it gets traffic. Many servers listen first, and then fail to connect.
const CANARY_DELAY: Duration = Duration::from_secs(2);
/// One failed check may be the fault of the operator's own pause.
const FAILED_CHECKS_MIN: u32 = 2;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Check {
    Passed,
    /// It passed, but cannot get traffic because it is not registered.
    Unregistered,
    /// With the response's status.
    Failed(u16),
    NoResponse(String),
}

pub(super) struct Process {
    pub(super) instance: AppInstance,
    /// When it was started or adopted.
    pub(super) since: Mono,
    /// `None` until it has passed a check.
    healthy_from: Option<Mono>,
    pub(super) last_check: Option<Mono>,
    /// Since when it has passed its checks without being registered.
    waiting_since: Option<Mono>,
    failing_since: Mono,
    failed_checks: u32,
    pub(super) last_error: String,
    /// Whether another process is started in its place.
    pub(super) is_replaced: bool,
}

impl Process {
    /// An instance that is healthy has passed a check under an earlier operator.
    pub(super) fn new(now: Mono, instance: AppInstance) -> Process {
        Process {
            healthy_from: (instance.state == InstanceState::Healthy).then_some(now),
            instance,
            since: now,
            last_check: None,
            waiting_since: None,
            failing_since: now,
            failed_checks: 0,
            last_error: String::new(),
            is_replaced: false,
        }
    }

    pub(super) fn is(&self, state: InstanceState) -> bool {
        self.instance.state == state
    }

    pub(super) fn has_passed(&self) -> bool {
        self.healthy_from.is_some()
    }

    /// Whether it should get traffic, given that it has passed a check at `at`.
    pub(super) fn may_register(&self, at: Mono, plan: &Plan) -> bool {
        let release = self.instance.release;
        let has_waited =
            self.has_passed() || self.waiting_since.is_some_and(|since| at >= since + CANARY_DELAY);
        let is_due = has_waited || plan.canary() != Some(release);
        is_due && plan.may_register(release) && !self.is(InstanceState::Draining)
    }

    /// Zero unless its last checks have failed.
    pub(super) fn failing_for(&self, now: Mono) -> Duration {
        if self.failed_checks < FAILED_CHECKS_MIN { Duration::ZERO } else { now.since(self.failing_since) }
    }

    /// `at` is when the check began.
    pub(super) fn record(&mut self, at: Mono, check: Check) {
        self.last_check = Some(at);
        match check {
            _ if self.is(InstanceState::Draining) => {}
            Check::Unregistered if !self.has_passed() => {
                self.failed_checks = 0;
                self.waiting_since.get_or_insert(at);
            }
            Check::Passed | Check::Unregistered => self.pass(at),
            Check::Failed(status) => self.fail(at, InstanceState::Unhealthy, format!("status {status}")),
            Check::NoResponse(error) => self.fail(at, InstanceState::Hung, error),
        }
    }

    fn pass(&mut self, at: Mono) {
        self.failed_checks = 0;
        self.is_replaced = false;

        let settle = if self.instance.address.is_some() { SETTLE } else { WORKER_SETTLE };
        if at >= *self.healthy_from.get_or_insert(at + settle) {
            self.instance.state = InstanceState::Healthy;
        }
    }

    fn fail(&mut self, at: Mono, state: InstanceState, error: String) {
        if self.failed_checks == 0 {
            self.failing_since = at;
        }
        self.failed_checks = self.failed_checks.saturating_add(1);
        self.last_error = error;
        self.waiting_since = None;

        if self.has_passed() && self.failed_checks >= FAILED_CHECKS_MIN {
            self.instance.state = state;
        }
    }
}
