//! Per-backend state: in-flight count, health, ejection and circuit breaker.
//!
//! A backend is identified by its address. Its state is shared by all pools that contain it and survives
//! route changes: a new table points to the same value, so a reload loses neither breaker state nor in-flight
//! counts.
//!
//! ## Three failure signals
//!
//! | signal | source | meaning |
//! |---|---|---|
//! | [`Health`] | health checks, once a second | the backend is up and ready |
//! | ejection | a refused connection | the port is closed right now |
//! | breaker | request outcomes | the backend responds, but with errors |
//!
//! An ejection lasts 1 s, doubles each time the next connection is refused too, and ends at the first passing
//! health check. It covers the seconds that health checks need to detect the failure.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use seawall_policy::breaker::{self, Breaker, Permit, Transition};
use seawall_policy::probe::{self, CheckResult, HealthChange};
use seawall_policy::{Mono, Outcome};

/// Duration of the first ejection after a refused connection.
pub const EJECTION_BASE: Duration = Duration::from_secs(1);
/// Cap on the doubling; equal to the breaker's initial open period.
pub const EJECTION_MAX: Duration = Duration::from_secs(30);

/// A backend's state according to its health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Health {
    /// No check has completed yet.
    Unchecked = 0,
    Up = 1,
    Down = 2,
}

impl Health {
    /// The name used in the admin API and in logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Health::Unchecked => "unchecked",
            Health::Up => "up",
            Health::Down => "down",
        }
    }
}

/// One backend's state; see the module documentation.
pub struct Backend {
    addr: SocketAddr,
    in_flight: AtomicUsize,
    requests: AtomicU64,
    failures: AtomicU64,
    health: AtomicU8,
    /// Monotonic nanoseconds; in the past when not ejected.
    ejected_until: AtomicU64,
    breaker: ArcSwap<Breaker>,
    cold: Mutex<ColdState>,
}

/// State that changes only on health checks and ejections, so it can sit behind a mutex.
#[derive(Default)]
struct ColdState {
    /// `None` until the first check completes.
    checks: Option<probe::Core>,
    /// The error of the last check, if it failed.
    last_error: Option<String>,
    /// Ejections since a request last succeeded or a check passed.
    ejections: u32,
}

/// State changes caused by a finished attempt; the caller logs each.
#[derive(Debug, Default, PartialEq)]
pub struct StateChanges {
    pub breaker: Option<Transition>,
    /// The duration of a new ejection, if any.
    pub ejected: Option<Duration>,
}

impl Backend {
    /// Creates an unchecked backend with a closed breaker.
    #[must_use]
    pub fn new(addr: SocketAddr, policy: &Arc<breaker::Policy>) -> Backend {
        Backend {
            addr,
            in_flight: AtomicUsize::new(0),
            requests: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            health: AtomicU8::new(Health::Unchecked as u8),
            ejected_until: AtomicU64::new(0),
            breaker: ArcSwap::from_pointee(Breaker::new(policy.clone())),
            cold: Mutex::default(),
        }
    }

    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Attempts started.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn health(&self) -> Health {
        match self.health.load(Ordering::Relaxed) {
            0 => Health::Unchecked,
            1 => Health::Up,
            _ => Health::Down,
        }
    }

    /// The error of the last check, if it failed.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        self.cold().last_error.clone()
    }

    /// The end of the current ejection, if any.
    #[must_use]
    pub fn ejected_until(&self, now: Mono) -> Option<Mono> {
        let until = Mono(self.ejected_until.load(Ordering::Relaxed));
        (now < until).then_some(until)
    }

    #[must_use]
    pub fn breaker_state(&self, now: Mono) -> breaker::State {
        self.breaker.load().state(now)
    }

    /// Acquires a breaker permit for one attempt.
    pub(crate) fn admit(&self, now: Mono) -> Option<(Arc<Breaker>, Permit)> {
        let breaker = self.breaker.load_full();
        let permit = breaker.admit(now).ok()?;
        Some((breaker, permit))
    }

    /// Replaces the breaker, resetting its state, only if the policy changed.
    pub(crate) fn set_breaker(&self, policy: &Arc<breaker::Policy>) {
        if self.breaker.load().policy() != &**policy {
            self.breaker.store(Arc::new(Breaker::new(policy.clone())));
        }
    }

    /// Records a check result. The first result sets the state on its own, so a healthy new backend gets
    /// traffic at once.
    pub(crate) fn record_check(
        &self,
        policy: &probe::Policy,
        result: Result<(), (CheckResult, String)>,
    ) -> Option<HealthChange> {
        let (observation, error) = match result {
            Ok(()) => (CheckResult::Pass, None),
            Err((observation, error)) => (observation, Some(error)),
        };
        let mut cold = self.cold();
        match observation {
            CheckResult::Pass => {
                cold.ejections = 0;
                self.ejected_until.store(0, Ordering::Relaxed);
                cold.last_error = None;
            }
            CheckResult::Fail => cold.last_error = error,
            // A local failure of the checker says nothing about the backend.
            CheckResult::Unknown => return None,
        }
        let changed = match &mut cold.checks {
            Some(core) => core.step(observation),
            none => {
                let up = observation == CheckResult::Pass;
                *none = Some(probe::Core::new(policy, up));
                Some(if up { HealthChange::Up } else { HealthChange::Down })
            }
        }?;
        let health = if changed == HealthChange::Up { Health::Up } else { Health::Down };
        self.health.store(health as u8, Ordering::Relaxed);
        Some(changed)
    }

    /// Applies new thresholds while keeping the current up/down state.
    pub(crate) fn set_probe(&self, policy: &probe::Policy) {
        if let Some(core) = &mut self.cold().checks {
            *core = probe::Core::new(policy, core.is_up());
        }
    }

    /// Starts an attempt. `permit` is `None` when the breaker is bypassed; the outcome is then not reported
    /// to it.
    pub(crate) fn begin(
        self: &Arc<Self>,
        permit: Option<(Arc<Breaker>, Permit)>,
        now: Mono,
    ) -> InFlightAttempt {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        InFlightAttempt { backend: self.clone(), permit, started: now }
    }

    fn record_success(&self) {
        // Load before storing: the cache line is shared by all requests to this backend, and the value is
        // nearly always zero.
        if self.ejected_until.load(Ordering::Relaxed) != 0 {
            self.cold().ejections = 0;
            self.ejected_until.store(0, Ordering::Relaxed);
        }
    }

    /// Ejects the backend. Connections refused at the same time count as one ejection.
    fn eject(&self, now: Mono) -> Option<Duration> {
        let mut cold = self.cold();
        if self.ejected_until(now).is_some() {
            return None;
        }
        let duration = EJECTION_BASE.saturating_mul(1 << cold.ejections.min(16)).min(EJECTION_MAX);
        cold.ejections = cold.ejections.saturating_add(1);
        self.ejected_until.store((now + duration).0, Ordering::Relaxed);
        Some(duration)
    }

    fn cold(&self) -> MutexGuard<'_, ColdState> {
        self.cold.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An attempt in flight. Dropping it decrements the in-flight count and releases a half-open probe slot.
pub(crate) struct InFlightAttempt {
    backend: Arc<Backend>,
    permit: Option<(Arc<Breaker>, Permit)>,
    started: Mono,
}

impl InFlightAttempt {
    pub(crate) fn addr(&self) -> SocketAddr {
        self.backend.addr
    }

    pub(crate) fn started(&self) -> Mono {
        self.started
    }

    /// Records the outcome. `refused` means that no connection could be established.
    pub(crate) fn end(mut self, outcome: Outcome, refused: bool, now: Mono) -> StateChanges {
        let mut changes = StateChanges::default();
        if outcome.is_failure() {
            self.backend.failures.fetch_add(1, Ordering::Relaxed);
        }
        if outcome == Outcome::Success {
            self.backend.record_success();
        }
        if refused {
            changes.ejected = self.backend.eject(now);
        }
        if let Some((breaker, permit)) = self.permit.take() {
            changes.breaker = breaker.report(permit, outcome, now);
        }
        changes
    }
}

impl Drop for InFlightAttempt {
    fn drop(&mut self) {
        self.backend.in_flight.fetch_sub(1, Ordering::Relaxed);
        if let Some((breaker, permit)) = self.permit.take() {
            breaker.report(permit, Outcome::Abandoned, self.started);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn backend() -> Arc<Backend> {
        let policy = Arc::new(breaker::Policy::failure_ratio());
        Arc::new(Backend::new(SocketAddr::from(([127, 0, 0, 1], 1)), &policy))
    }

    fn fail() -> Result<(), (CheckResult, String)> {
        Err((CheckResult::Fail, "refused".to_owned()))
    }

    #[test]
    fn first_check_sets_health_and_later_checks_need_thresholds() {
        let (fast, b) = (probe::Policy::fast(), backend());
        assert_eq!(b.record_check(&fast, Err((CheckResult::Unknown, String::new()))), None);
        assert_eq!(b.health(), Health::Unchecked);
        assert_eq!(b.record_check(&fast, Ok(())), Some(HealthChange::Up));
        assert_eq!([b.record_check(&fast, fail()), b.record_check(&fast, fail())], [None, None]);
        assert_eq!(b.record_check(&fast, fail()), Some(HealthChange::Down));
        assert_eq!(b.last_error().as_deref(), Some("refused"));
        assert_eq!(
            [b.record_check(&fast, Ok(())), b.record_check(&fast, Ok(()))],
            [None, Some(HealthChange::Up)]
        );
    }

    #[test]
    fn inconclusive_checks_keep_health_state() {
        let (fast, b) = (probe::Policy::fast(), backend());
        b.record_check(&fast, Ok(()));
        for _ in 0..100 {
            b.record_check(&fast, Err((CheckResult::Unknown, "no route from here".to_owned())));
        }
        assert_eq!((b.health(), b.last_error()), (Health::Up, None));
    }

    #[test]
    fn ejection_doubles_from_one_to_thirty_seconds() {
        let b = backend();
        let mut now = Mono(SECOND);
        let mut durations = Vec::new();
        for _ in 0..7 {
            let duration = b.begin(None, now).end(Outcome::Unreachable, true, now).ejected.unwrap();
            assert!(b.ejected_until(now).is_some());
            // Other connections refused at the same time do not extend the ejection.
            assert_eq!(b.begin(None, now).end(Outcome::Unreachable, true, now).ejected, None);
            durations.push(duration.as_secs());
            now = now + duration;
            assert_eq!(b.ejected_until(now), None);
        }
        assert_eq!(durations, [1, 2, 4, 8, 16, 30, 30]);
        b.begin(None, now).end(Outcome::Success, false, now);
        assert_eq!(b.begin(None, now).end(Outcome::Unreachable, true, now).ejected, Some(EJECTION_BASE));
        assert_eq!(b.record_check(&probe::Policy::fast(), Ok(())), Some(HealthChange::Up));
        assert_eq!(b.ejected_until(now), None, "a passing check ends the ejection");
    }

    #[test]
    fn breaker_opens_on_failure_ratio_and_closes_after_probes() {
        let b = backend();
        let mut now = Mono(SECOND);
        let attempt = |now| b.admit(now).map(|permit| b.begin(Some(permit), now));
        for i in 0..20 {
            let outcome = if i % 2 == 0 { Outcome::Success } else { Outcome::Failed };
            attempt(now).unwrap().end(outcome, false, now);
        }
        assert_eq!(b.breaker_state(now).as_str(), "open");
        assert!(attempt(now).is_none());
        now = now + Duration::from_secs(30);
        let probes: Vec<InFlightAttempt> = (0..5).map(|_| attempt(now).unwrap()).collect();
        assert!(attempt(now).is_none(), "all five probe slots are in use");
        drop(probes);
        assert_eq!(b.in_flight(), 0);
        for _ in 0..3 {
            attempt(now).unwrap().end(Outcome::Success, false, now);
        }
        assert_eq!(b.breaker_state(now).as_str(), "closed");
    }

    #[test]
    fn breaker_resets_only_when_policy_changes() {
        let b = backend();
        let now = Mono(SECOND);
        for _ in 0..20 {
            b.begin(b.admit(now), now).end(Outcome::Failed, false, now);
        }
        b.set_breaker(&Arc::new(breaker::Policy::failure_ratio()));
        assert_eq!(b.breaker_state(now).as_str(), "open");
        b.set_breaker(&Arc::new(breaker::Policy::ratio_or_consecutive()));
        assert_eq!(b.breaker_state(now).as_str(), "closed");
    }
}
