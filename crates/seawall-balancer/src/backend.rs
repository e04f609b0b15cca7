//! Per-backend state: in-flight count, health, ejection and circuit breaker.
//!
//! A backend is identified by its address and its named pool; routes that list it themselves share one state.
//! That state survives configuration changes: a new table points to the same value, so a reload loses neither
//! breaker state nor in-flight counts.
//!
//! ## Three failure signals
//!
//! | signal | source | meaning |
//! |---|---|---|
//! | [`Health`] | health checks, once a second | the backend is up and ready |
//! | ejection | a refused connection, or five broken in a row | the port is closed or useless right now |
//! | breaker | request outcomes | the port is open, but requests fail |
//!
//! An ejection lasts 1 s, doubles each time the next connection is refused too, and ends at the first passing
//! health check. It covers the seconds that health checks need to detect the failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use seawall_policy::breaker::{self, Breaker, Permit, Transition};
use seawall_policy::probe::{self, CheckResult, HealthChange};
use seawall_policy::retry::Class;
use seawall_policy::{Mono, Outcome};
use seawall_proxy::{Abort, Address};
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use crate::latency::Latency;
use crate::probe_connection::ProbeConnection;
use crate::traffic::BackendTraffic;

/// Duration of the first ejection after a refused connection.
pub const EJECTION_BASE: Duration = Duration::from_secs(1);
/// Cap on the doubling; equal to the breaker's initial open period.
pub const EJECTION_MAX: Duration = Duration::from_secs(30);

/// Broken attempts in a row that eject a backend. The breaker needs half of its window to open, and by then one
/// such backend of two has used up the pool's retry budget.
const BROKEN_MAX: u32 = 5;

/// How long a success shows that a backend is alive. Below the default `connect_timeout`, so that a host which went
/// silent before an attempt no longer looks alive when that attempt times out.
const RESPONSIVE_FOR: Duration = Duration::from_millis(750);
/// The precision of that time, which saves a write to shared memory for each request.
const RESPONSIVE_STEP: Duration = Duration::from_millis(50);

const NO_OVERRIDE: u32 = u32::MAX;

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

/// How an attempt occupies its backend.
#[derive(Clone, Copy)]
pub(crate) enum Stage {
    /// A request, or a layer 4 flow.
    Active,
    /// A tunnel or a streamed response, which may be idle for hours.
    Stream,
    /// Not at all: it is queued, or the rest of its response is buffered.
    Detached,
}

/// One backend's state; see the module documentation.
pub struct Backend {
    address: Address,
    /// The attempts in each [`Stage`].
    stages: [AtomicUsize; 3],
    requests: AtomicU64,
    failures: AtomicU64,
    /// Attempts whose connection broke since the last success.
    broken: AtomicU32,
    health: AtomicU8,
    /// Monotonic nanoseconds; in the past when not ejected.
    ejected_until: AtomicU64,
    /// When it last came up, in monotonic nanoseconds.
    up_since: AtomicU64,
    /// When its next health check is due, likewise.
    check_due: AtomicU64,
    is_drained: AtomicBool,
    is_removed: AtomicBool,
    /// The weight that an operator has set, or [`NO_OVERRIDE`].
    weight_override: AtomicU32,
    /// Whether a request has succeeded since the last check that got no response.
    has_responded: AtomicBool,
    /// [`RESPONSIVE_FOR`] after the last success, in monotonic nanoseconds.
    responsive_until: AtomicU64,
    pub(crate) abort: Arc<Abort>,
    closing: Arc<Notify>,
    pub(crate) latency: Latency,
    pub(crate) traffic: BackendTraffic,
    pub(crate) probe_connection: ProbeConnection,
    breaker: ArcSwap<Breaker>,
    cold: Mutex<ColdState>,
}

/// State that changes only on health checks and ejections, so it can sit behind a mutex.
#[derive(Default)]
struct ColdState {
    /// `None` until the first check completes.
    checks: Option<probe::Core>,
    /// The thresholds of `checks`: rise and fall.
    thresholds: (u32, u32),
    /// The error of the last check, if it failed.
    last_error: Option<String>,
    /// Ejections since a request last succeeded or a check passed.
    ejections: u32,
    /// Checks in a row that got no response, with no successful request between them.
    silent_checks: u32,
    /// When the last check that passed had started.
    passed_at: Mono,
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
    pub fn new(address: Address, policy: &Arc<breaker::Policy>) -> Backend {
        Backend {
            address,
            stages: Default::default(),
            requests: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            broken: AtomicU32::new(0),
            health: AtomicU8::new(Health::Unchecked as u8),
            ejected_until: AtomicU64::new(0),
            up_since: AtomicU64::new(0),
            check_due: AtomicU64::new(0),
            is_drained: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            weight_override: AtomicU32::new(NO_OVERRIDE),
            has_responded: AtomicBool::new(false),
            responsive_until: AtomicU64::new(0),
            abort: Arc::default(),
            closing: Arc::default(),
            latency: Latency::default(),
            traffic: BackendTraffic::default(),
            probe_connection: ProbeConnection::default(),
            breaker: ArcSwap::from_pointee(Breaker::new(policy.clone())),
            cold: Mutex::default(),
        }
    }

    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// A drained backend finishes its requests and gets no new ones.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::Relaxed)
    }

    pub fn set_drained(&self, is_drained: bool) {
        self.is_drained.store(is_drained, Ordering::Relaxed);
    }

    /// Whether the current table no longer has it.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_removed(&self, is_removed: bool) {
        self.is_removed.store(is_removed, Ordering::Relaxed);
    }

    /// The weight that replaces the configured or registered one.
    #[must_use]
    pub fn weight_override(&self) -> Option<u32> {
        Some(self.weight_override.load(Ordering::Relaxed)).filter(|weight| *weight != NO_OVERRIDE)
    }

    pub fn set_weight_override(&self, weight: Option<u32>) {
        self.weight_override.store(weight.unwrap_or(NO_OVERRIDE), Ordering::Relaxed);
    }

    pub(crate) fn up_since(&self) -> Mono {
        Mono(self.up_since.load(Ordering::Relaxed))
    }

    /// Restarts slow start.
    pub(crate) fn set_up_since(&self, now: Mono) {
        self.up_since.store(now.0, Ordering::Relaxed);
    }

    pub(crate) fn check_due(&self) -> Mono {
        Mono(self.check_due.load(Ordering::Relaxed))
    }

    pub(crate) fn set_check_due(&self, at: Mono) {
        self.check_due.store(at.0, Ordering::Relaxed);
    }

    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.count(Stage::Active) + self.count(Stage::Stream)
    }

    pub(crate) fn count(&self, stage: Stage) -> usize {
        self.stages[stage as usize].load(Ordering::Acquire)
    }

    /// Ends its requests and connections, in a pool with `close_on_down`.
    pub(crate) fn close_sessions(&self) {
        self.closing.notify_waiters();
        self.abort.abort_all();
    }

    /// Resolves at the next [`Backend::close_sessions`], even if it is first polled later.
    pub(crate) fn sessions_closed(&self) -> OwnedNotified {
        self.closing.clone().notified_owned()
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

    /// Records that another backend has served a request to which this one responded with 502, 503 or 504. So the
    /// request was not at fault, and a breaker that ignores statuses counts the application as unreachable.
    pub(crate) fn confirm_failure(&self, now: Mono) -> Option<Transition> {
        if self.breaker.load().policy().count.contains(&Class::Failed) {
            return None;
        }
        let (breaker, permit) = self.admit(now)?;
        breaker.report(permit, Outcome::Unreachable, now)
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
        let thresholds = (policy.rise, policy.fall);
        if std::mem::replace(&mut cold.thresholds, thresholds) != thresholds {
            cold.checks = cold.checks.as_ref().map(|core| probe::Core::new(policy, core.is_up()));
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
        let was_down = self.health.swap(health as u8, Ordering::Relaxed) == Health::Down as u8;
        if was_down && health == Health::Up {
            // What opened the breaker belongs to the outage that has just ended.
            self.breaker.store(Arc::new(Breaker::new(self.breaker.load().policy().clone())));
        }
        Some(changed)
    }

    pub(crate) fn passed_at(&self) -> Mono {
        self.cold().passed_at
    }

    pub(crate) fn set_passed_at(&self, at: Mono) {
        self.cold().passed_at = at;
    }

    /// Records whether a check got no response. After `fall` of them, with no successful request between them, aborts
    /// the requests in flight.
    pub(crate) fn record_silence(&self, is_silent: bool, fall: u32) {
        let mut cold = self.cold();
        if !is_silent || self.has_responded.swap(false, Ordering::Relaxed) {
            cold.silent_checks = 0;
        }
        cold.silent_checks = cold.silent_checks.saturating_add(is_silent.into());
        if cold.silent_checks >= fall {
            self.abort.abort_all();
        }
    }

    /// Starts an attempt. `permit` is `None` when the breaker is bypassed; the outcome is then not reported
    /// to it.
    pub(crate) fn begin(
        self: &Arc<Self>,
        permit: Option<(Arc<Breaker>, Permit)>,
        now: Mono,
    ) -> InFlightAttempt {
        self.stages[Stage::Active as usize].fetch_add(1, Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        InFlightAttempt { backend: self.clone(), permit, started: now, outcome: None, stage: Stage::Active }
    }

    /// Stands in for an attempt that is queued.
    pub(crate) fn detached(self: &Arc<Self>, now: Mono) -> InFlightAttempt {
        self.stages[Stage::Detached as usize].fetch_add(1, Ordering::Relaxed);
        InFlightAttempt {
            backend: self.clone(),
            permit: None,
            started: now,
            outcome: None,
            stage: Stage::Detached,
        }
    }

    /// Until when its last success shows that it is alive.
    pub(crate) fn responsive_until(&self) -> Mono {
        Mono(self.responsive_until.load(Ordering::Relaxed))
    }

    fn record_success(&self, now: Mono) {
        let until = now + RESPONSIVE_FOR;
        if until > self.responsive_until() + RESPONSIVE_STEP {
            self.responsive_until.store(until.0, Ordering::Relaxed);
        }
        if !self.has_responded.load(Ordering::Relaxed) {
            self.has_responded.store(true, Ordering::Relaxed);
        }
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
        self.cold.lock()
    }
}

/// An attempt in flight. Dropping it decrements the in-flight count and releases a half-open probe slot.
pub(crate) struct InFlightAttempt {
    backend: Arc<Backend>,
    permit: Option<(Arc<Breaker>, Permit)>,
    started: Mono,
    /// The last one reported.
    outcome: Option<Outcome>,
    stage: Stage,
}

impl InFlightAttempt {
    pub(crate) fn started(&self) -> Mono {
        self.started
    }

    /// Moves on to `stage`. A detached attempt stays detached.
    pub(crate) fn set_stage(&mut self, stage: Stage) {
        if matches!(self.stage, Stage::Detached) {
            return;
        }
        // In this order, so that a drain never sees a busy backend as idle.
        self.backend.stages[stage as usize].fetch_add(1, Ordering::Relaxed);
        self.backend.stages[self.stage as usize].fetch_sub(1, Ordering::Release);
        self.stage = stage;
    }

    #[cfg(test)]
    pub(crate) fn end(mut self, outcome: Outcome, refused: bool, now: Mono) -> StateChanges {
        self.report(outcome, refused, now)
    }

    /// Records the outcome. `refused` means that no connection could be established. A stream reports twice:
    /// when it starts, so that it does not hold a half-open breaker's slot, and again if it breaks.
    pub(crate) fn report(&mut self, outcome: Outcome, refused: bool, now: Mono) -> StateChanges {
        if self.outcome.is_some() {
            if !outcome.is_failure() {
                return StateChanges::default();
            }
            self.permit = self.backend.admit(now);
        }
        self.outcome = Some(outcome);
        let mut changes = StateChanges::default();
        if outcome.is_failure() {
            self.backend.failures.fetch_add(1, Ordering::Relaxed);
        }
        if outcome == Outcome::Success {
            self.backend.record_success(now);
        }
        let is_broken = outcome == Outcome::Unreachable && !refused;
        if refused || (is_broken && self.backend.broken.fetch_add(1, Ordering::Relaxed) >= BROKEN_MAX - 1) {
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
        self.backend.stages[self.stage as usize].fetch_sub(1, Ordering::Relaxed);
        // Only now, since a stream that starts well may still break.
        if self.outcome == Some(Outcome::Success) && self.backend.broken.load(Ordering::Relaxed) != 0 {
            self.backend.broken.store(0, Ordering::Relaxed);
        }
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
        Arc::new(Backend::new(Address::Unix("backend".into()), &policy))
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
    fn streams_that_start_and_then_break_eject() {
        let (b, now) = (backend(), Mono(SECOND));
        let broken = [(); 5].map(|()| {
            let mut stream = b.begin(None, now);
            stream.report(Outcome::Success, false, now);
            stream.end(Outcome::Unreachable, false, now).ejected.is_some()
        });
        assert_eq!(broken, [false, false, false, false, true]);
    }

    #[test]
    fn five_broken_connections_in_a_row_eject() {
        let (b, now) = (backend(), Mono(SECOND));
        let end = |outcome| b.begin(None, now).end(outcome, false, now).ejected;
        assert_eq!([Outcome::Unreachable; 4].map(end), [None; 4]);
        end(Outcome::Success);
        assert_eq!([Outcome::Unreachable; 5].map(end), [None, None, None, None, Some(EJECTION_BASE)]);
        b.record_check(&probe::Policy::fast(), Ok(()));
        assert_eq!(
            end(Outcome::Unreachable),
            Some(EJECTION_BASE),
            "only a request's success resets the count"
        );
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
    fn breaker_closes_when_the_backend_comes_back_up() {
        let (fast, b, now) = (probe::Policy::fast(), backend(), Mono(SECOND));
        b.record_check(&fast, Ok(()));
        for _ in 0..20 {
            b.begin(b.admit(now), now).end(Outcome::Failed, false, now);
        }
        let states = [Ok(()), fail(), fail(), fail(), Ok(()), Ok(())].map(|result| {
            b.record_check(&fast, result);
            b.breaker_state(now).as_str()
        });
        assert_eq!(states, ["open", "open", "open", "open", "open", "closed"]);
    }

    #[test]
    fn breaker_resets_when_policy_changes() {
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
